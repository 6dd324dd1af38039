//! Image builds in Docker's classic protocol: the request is the context, and the response is JSON lines.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};
use http::header::UPGRADE;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use skep_docker::DockerFields;
use skep_proto::image::familiar;
use skep_proto::wire;
use skep_proto::wire::build_progress::Event;

use crate::error::{Error, Result};
use crate::filters::Filters;
use crate::models::{BuildCache, Pruned};
use crate::progress::{self, output};
use crate::request::{self, Call};
use crate::response::{JSON, Reply, ok, streamed};
use crate::rpc;
use crate::time::rfc3339;
use crate::upload::{DISCARD_TIMEOUT, Upload};

/// Parameters that are refused if they have a value. Clients send most of them empty or as zero.
const UNSUPPORTED: [&str; 5] = [
    "remote",
    "outputs",
    "session",
    "cgroupparent",
    "securityopt",
];

/// The error for the requests of a BuildKit client.
pub fn no_buildkit() -> Error {
    Error::unsupported(
        "BuildKit's protocol is not supported; set DOCKER_BUILDKIT=0 for the classic one, or use: skep build",
    )
}

/// Holds a BuildKit session open while its build is refused. If this request failed, the client would show only its status.
pub async fn session(mut call: Call) -> Reply {
    let protocol = call
        .http
        .headers_mut()
        .remove(UPGRADE)
        .ok_or_else(no_buildkit)?;
    let upgrade = hyper::upgrade::on(&mut call.http);
    tokio::spawn(tokio::time::timeout(DISCARD_TIMEOUT, async {
        let mut connection = TokioIo::new(upgrade.await.ok()?);
        tokio::io::copy(&mut connection, &mut tokio::io::sink())
            .await
            .ok()
    }));
    let mut response = crate::exec::switching_protocols("application/octet-stream")?;
    response.headers_mut().insert(UPGRADE, protocol);
    Ok(response)
}

/// Reads a parameter that is a JSON object of strings. A null value is left out.
fn texts(call: &Call, name: &str) -> Result<BTreeMap<String, String>> {
    let read = serde_json::from_str::<Option<BTreeMap<String, Option<String>>>>;
    let texts = read(call.param(name).unwrap_or("null"));
    let texts = texts.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    let texts = texts.into_iter().flatten();
    Ok(texts.filter_map(|(key, it)| Some((key, it?))).collect())
}

/// Reads a parameter that is a JSON array.
fn array(call: &Call, name: &str) -> Result<Vec<Value>> {
    let items = serde_json::from_str::<Option<Vec<Value>>>(call.param(name).unwrap_or("null"));
    let items = items.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    Ok(items.unwrap_or_default())
}

fn limits(call: &Call) -> Result<wire::BuildLimits> {
    let signed = |name: &str| {
        let number = call.param(name).unwrap_or("0").parse::<i64>();
        number.map_err(|_| Error::invalid(format!("{name}: expected a number")))
    };
    // -1 is no limit.
    let number = |name| signed(name).map(|it| u64::try_from(it).unwrap_or(0));
    let ulimit = |it: &Value| {
        Some(wire::Ulimit {
            name: it["Name"].as_str()?.to_owned(),
            soft: it["Soft"].as_i64()?,
            hard: it["Hard"].as_i64()?,
        })
    };
    let ulimits: Option<Vec<_>> = array(call, "ulimits")?.iter().map(ulimit).collect();
    Ok(wire::BuildLimits {
        memory: number("memory")?,
        memory_swap: signed("memswap")?,
        cpu_shares: number("cpushares")?,
        cpu_period: number("cpuperiod")?,
        cpu_quota: number("cpuquota")?,
        cpuset_cpus: call.text("cpusetcpus"),
        cpuset_mems: call.text("cpusetmems"),
        shm_size: number("shmsize")?,
        ulimits: ulimits
            .ok_or_else(|| Error::invalid("ulimits: each needs Name, Soft and Hard"))?,
    })
}

/// Reads the `X-Registry-Config` header.
fn logins(call: &Call) -> Result<BTreeMap<String, wire::RegistryAuth>> {
    let mut logins = BTreeMap::new();
    let all = call.json_header("X-Registry-Config")?;
    let all = serde_json::from_value::<Option<BTreeMap<String, Value>>>(all);
    let all = all.map_err(|_| Error::invalid("X-Registry-Config: expected JSON in base64"))?;
    for (address, login) in all.into_iter().flatten() {
        let login = request::login(&mut DockerFields::new(login))?;
        logins.extend(login.map(|login| (request::registry(&address), login)));
    }
    Ok(logins)
}

fn options(call: &Call) -> Result<wire::BuildOptions> {
    // Version 2 is served as well if the context is the body. Its session then only offers logins, as the header does.
    let is_buildkit = call.param("version") == Some("2");
    if is_buildkit
        && matches!(
            call.param("remote"),
            Some("client-session" | "upload-request")
        )
    {
        return Err(no_buildkit());
    }
    let is_set = |name: &&str| {
        call.flag(name)
            && !matches!(call.param(name), Some("null" | "[]"))
            && !(is_buildkit && *name == "session")
    };
    if let Some(name) = UNSUPPORTED.into_iter().find(is_set) {
        return Err(Error::invalid(format!(
            "{name} is not supported for builds"
        )));
    }
    let list = |name| call.params(name).map(str::to_owned).collect();
    let sources = array(call, "cachefrom")?;
    let cache_from = Vec::from_iter(sources.iter().filter_map(Value::as_str).map(str::to_owned));
    Ok(wire::BuildOptions {
        tags: list("t"),
        dockerfile: call.text("dockerfile"),
        target: call.text("target"),
        args: texts(call, "buildargs")?,
        labels: texts(call, "labels")?,
        logins: logins(call)?,
        no_cache: call.flag("nocache"),
        pull: call.flag("pull"),
        network: call.text("networkmode"),
        platform: call.text("platform"),
        hosts: list("extrahosts"),
        limits: Some(limits(call)?),
        squash: call.flag("squash"),
        cache_from_only: !cache_from.is_empty(),
        cache_from,
        ..Default::default()
    })
}

/// Writes progress in the words that Docker's clients look for.
struct Transcript {
    quiet: bool,
    /// The client has asked for version 2, and looks for the image under BuildKit's key.
    is_buildkit: bool,
    tags: BTreeSet<String>,
    /// The first command that failed.
    exited: Option<wire::BuildStepExited>,
}

impl Transcript {
    fn failure(&self, message: String) -> Vec<u8> {
        let Some(wire::BuildStepExited { command, code, .. }) = &self.exited else {
            return progress::failure(message, None);
        };
        let command = command.join(" ");
        let message =
            format!("The command '{command}' returned a non-zero code: {code} ({message})");
        progress::failure(message, Some(*code))
    }

    fn lines(&mut self, event: Option<Event>) -> Result<Vec<u8>> {
        Ok(match event {
            Some(Event::Image(image)) => {
                let id = wire::digest(&image.digest, "digest")?;
                let mut out = progress::built(id.to_string(), self.is_buildkit);
                if self.quiet {
                    return Ok([out, output(format!("{id}\n"))].concat());
                }
                out.extend(output(format!("Successfully built {:.12}\n", id.hex())));
                for tag in &self.tags {
                    out.extend(output(format!("Successfully tagged {tag}\n")));
                }
                out
            }
            Some(Event::Exited(exited)) => {
                self.exited.get_or_insert(exited);
                Vec::new()
            }
            _ if self.quiet => Vec::new(),
            Some(Event::Started(it)) => output(format!(
                "Step {}/{} : {}\n",
                it.number, it.total, it.instruction
            )),
            Some(Event::Output(it)) if it.stderr => output(format!("\x1b[91m{}\x1b[0m", it.text)),
            Some(Event::Output(it)) => output(it.text),
            Some(Event::Finished(it)) if it.cached => output(" ---> Using cache\n".to_owned()),
            Some(Event::Warning(text)) => output(format!("[Warning] {text}\n")),
            Some(Event::Finished(_)) | None => Vec::new(),
        })
    }
}

/// Builds an image. The context is streamed to disk, so the limit on request bodies does not apply.
pub async fn build(call: Call) -> Reply {
    let (options, quiet) = (options(&call), call.flag("q"));
    let is_buildkit = call.param("version") == Some("2");
    let upload = Upload(Some(call.http.into_body()));
    let options = options?;
    let mut transcript = Transcript {
        exited: None,
        quiet,
        is_buildkit,
        tags: options.tags.iter().map(|tag| familiar(tag)).collect(),
    };
    let first = wire::BuildInput {
        options: Some(options),
        ..Default::default()
    };
    // If the upload breaks, no message has `end`.
    let chunks = stream::unfold(Some(upload), |body| async move {
        let (mut body, mut input) = (body?, wire::BuildInput::default());
        match body.0.as_mut()?.frame().await {
            Some(frame) => input.context = frame.ok()?.into_data().unwrap_or_default(),
            None => input.end = true,
        }
        let rest = (!input.end).then_some(body);
        Some((input, rest))
    });
    let inputs = stream::iter([first]).chain(chunks).boxed();
    let mut responses = call.backend.exchange(rpc::BUILD, inputs).await?;
    // An invalid Dockerfile is an error status; a later failure is a message in the stream.
    let mut next = Ok(responses.next().await?);
    streamed(JSON, |sink| async move {
        while let Ok(Some(message)) = next {
            sink.send(transcript.lines(message.event)?).await;
            next = responses.next().await;
        }
        if let Err(Error { message, .. }) = next {
            sink.send(transcript.failure(message)).await;
        }
        Ok(())
    })
}

fn cache_type(entry: &wire::BuildCacheEntry) -> &'static str {
    if entry.is_mount {
        "exec.cachemount"
    } else {
        "regular"
    }
}

/// Returns the time before which the filters `id` and `type` select every entry, since a prune selects only by age.
fn selected_before_ms(filters: &Filters, entries: &[wire::BuildCacheEntry]) -> Result<u64> {
    let (selected, kept): (Vec<&wire::BuildCacheEntry>, Vec<_>) =
        entries.iter().partition(|entry| {
            filters.part("id", &entry.id) && filters.exact("type", cache_type(entry))
        });
    let Some(newest) = selected.iter().map(|entry| entry.used_ms).max() else {
        return Ok(0);
    };

    // The time of an entry is rounded down.
    let cutoff = newest.saturating_add(1);
    if kept.iter().any(|entry| entry.used_ms <= cutoff) {
        return Err(Error::invalid(
            "the build cache is pruned by age, and has older entries than those that id and type select; use until",
        ));
    }
    Ok(cutoff)
}

/// Returns the bytes of the cache that a prune may keep, if the request sets a limit.
async fn bytes_to_keep(call: &Call, entries: &[wire::BuildCacheEntry]) -> Result<Option<u64>> {
    let bytes = |name: &str| {
        call.number::<u64>(name)
            .map(|bytes| bytes.filter(|bytes| *bytes > 0))
    };
    let reserved = bytes("keep-storage")?.max(bytes("reserved-space")?);
    let mut limit = bytes("max-used-space")?;

    if let Some(wanted) = bytes("min-free-space")? {
        let root = call.backend.query(rpc::DESCRIBE).await?.data_root;
        let free = crate::kernel::free_bytes(&root).map_err(Error::internal)?;
        let own = entries.iter().filter(|entry| !entry.shared);
        let used: u64 = own.map(|entry| entry.bytes).sum();
        let fitting = used.saturating_sub(wanted.saturating_sub(free));
        limit = Some(limit.map_or(fitting, |limit| limit.min(fitting)));
    }

    // As in BuildKit, the reserve counts before the limits.
    Ok(limit.max(reserved))
}

pub async fn prune(call: Call) -> Reply {
    // `docker system prune` passes its label filters on. The cache has no labels, and Docker ignores them too.
    let filters = call.filters(&["until", "unused-for", "id", "type", "label", "label!"])?;
    let mut cutoffs = Vec::from_iter(filters.until_ms()?.or(filters.time_ms("unused-for")?));

    let limits = [
        "keep-storage",
        "reserved-space",
        "max-used-space",
        "min-free-space",
    ];
    let selects = !filters.values("id").is_empty() || !filters.values("type").is_empty();
    if selects || limits.iter().any(|name| call.flag(name)) {
        let entries = call.backend.query(rpc::STORED).await?.build_cache_entries;
        if selects {
            cutoffs.push(selected_before_ms(&filters, &entries)?);
        }
        if let Some(keep) = bytes_to_keep(&call, &entries).await? {
            cutoffs.push(skep_docker::build_cache_cutoff_ms(entries, keep));
        }
    }

    let before_ms = cutoffs.into_iter().min();
    let request = wire::PruneBuildsRequest {
        all: call.flag("all"),
        before_ms,
    };
    let response = call.backend.call(rpc::PRUNE_BUILDS, &request).await?;
    ok(&Pruned {
        caches: Some(()),
        reclaimed: Some(response.reclaimed),
        ..Pruned::default()
    })
}

/// Returns the build cache as `GET /system/df` shows it.
pub fn cache(stored: &wire::StoredAnswer) -> Vec<BuildCache> {
    let shown = stored.build_cache_entries.iter().map(|it| BuildCache {
        id: it.id.clone(),
        kind: cache_type(it),
        in_use: false,
        shared: it.shared,
        size: it.bytes,
        created: rfc3339(it.used_ms),
        used: rfc3339(it.used_ms),
    });
    shown.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prune_removes_no_entry_that_its_filters_leave_out() {
        let entries = [("a", 10, true), ("b", 20, false)].map(|(id, used_ms, is_mount)| {
            wire::BuildCacheEntry {
                id: id.to_owned(),
                used_ms,
                is_mount,
                ..Default::default()
            }
        });
        for (text, expected) in [
            (r#"{"id":["c"]}"#, Some(0)),
            (r#"{"id":["a","b"]}"#, Some(21)),
            (r#"{"type":["exec.cachemount"]}"#, Some(11)),
            (r#"{"type":["regular"]}"#, None),
        ] {
            let filters = Filters::parse(text, &["id", "type"]).unwrap();
            assert_eq!(
                selected_before_ms(&filters, &entries).ok(),
                expected,
                "{text}"
            );
        }
    }
}

//! Image builds in Docker's classic protocol: the request is the context, and the response is JSON lines.

use std::collections::{BTreeMap, BTreeSet};

use data_encoding::BASE64URL_NOPAD;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use serde_json::{Value, json};
use skep_docker::DockerFields;
use skep_proto::image::{familiar, normal_registry};
use skep_proto::wire::v1::build_progress::Event;
use skep_proto::wire::{self, v1};

use crate::error::{Error, Result};
use crate::request::{self, Call};
use crate::response::{JSON, Reply, line, ok, streamed};
use crate::rpc;

/// Parameters that are refused if they have a value. Clients send most of them empty or as zero.
const UNSUPPORTED: [&str; 16] = [
    "remote",
    "cachefrom",
    "squash",
    "outputs",
    "session",
    "memory",
    "memswap",
    "cpushares",
    "cpusetcpus",
    "cpusetmems",
    "cpuperiod",
    "cpuquota",
    "shmsize",
    "ulimits",
    "cgroupparent",
    "securityopt",
];

/// The error for the requests of a BuildKit client.
pub fn no_buildkit() -> Error {
    Error::unsupported(
        "BuildKit's protocol is not supported; set DOCKER_BUILDKIT=0 for the classic one, or use: skep build",
    )
}

/// Reads a parameter that is a JSON object of strings. A null value is left out.
fn texts(call: &Call, name: &str) -> Result<BTreeMap<String, String>> {
    let read = serde_json::from_str::<Option<BTreeMap<String, Option<String>>>>;
    let texts = read(call.param(name).unwrap_or("null"));
    let texts = texts.map_err(|error| Error::invalid(format!("{name}: {error}")))?;
    let texts = texts.into_iter().flatten();
    Ok(texts.filter_map(|(key, it)| Some((key, it?))).collect())
}

/// Reads the `X-Registry-Config` header.
fn logins(call: &Call) -> Result<BTreeMap<String, v1::RegistryAuth>> {
    let mut logins = BTreeMap::new();
    let header = call.http.headers().get("x-registry-config");
    let Some(header) = header.filter(|it| !it.is_empty()) else {
        return Ok(logins);
    };
    let text = String::from_utf8_lossy(header.as_bytes()).replace('+', "-");
    let text = text.trim_end_matches('=').replace('/', "_");
    let bytes = BASE64URL_NOPAD.decode(text.as_bytes()).unwrap_or_default();
    let all = serde_json::from_slice::<Option<BTreeMap<String, Value>>>(&bytes);
    let all = all.map_err(|_| Error::invalid("X-Registry-Config: expected JSON in base64"))?;
    for (address, login) in all.into_iter().flatten() {
        let address = address.split_once("://").map_or(&*address, |it| it.1);
        let registry = normal_registry(address.split('/').next().unwrap_or_default());
        let login = request::login(&mut DockerFields::new(login))?;
        logins.extend(login.map(|login| (registry.to_owned(), login)));
    }
    Ok(logins)
}

fn options(call: &Call) -> Result<v1::BuildOptions> {
    if call.param("version") == Some("2") {
        return Err(no_buildkit());
    }
    let is_set = |name: &&str| call.flag(name) && !matches!(call.param(name), Some("null" | "[]"));
    if let Some(name) = UNSUPPORTED.into_iter().find(is_set) {
        return Err(Error::invalid(format!(
            "{name} is not supported for builds"
        )));
    }
    let text = |name| call.param(name).unwrap_or_default().to_owned();
    let list = |name| call.params(name).map(str::to_owned).collect();
    Ok(v1::BuildOptions {
        tags: list("t"),
        dockerfile: text("dockerfile"),
        target: text("target"),
        args: texts(call, "buildargs")?,
        labels: texts(call, "labels")?,
        logins: logins(call)?,
        no_cache: call.flag("nocache"),
        pull: call.flag("pull"),
        network: text("networkmode"),
        platform: text("platform"),
        hosts: list("extrahosts"),
        ..Default::default()
    })
}

/// Writes progress in the words that Docker's clients look for.
struct Transcript {
    quiet: bool,
    tags: BTreeSet<String>,
}

impl Transcript {
    fn lines(&self, event: Option<Event>) -> Result<Vec<u8>> {
        let stream = |text: String| line(&json!({ "stream": text }));
        Ok(match event {
            Some(Event::Image(image)) => {
                let id = wire::digest(&image.digest, "digest")?;
                let mut out = line(&json!({ "aux": { "ID": id.to_string() } }));
                if self.quiet {
                    return Ok([out, stream(format!("{id}\n"))].concat());
                }
                out.extend(stream(format!("Successfully built {:.12}\n", id.hex())));
                for tag in &self.tags {
                    out.extend(stream(format!("Successfully tagged {tag}\n")));
                }
                out
            }
            _ if self.quiet => Vec::new(),
            Some(Event::Started(it)) => stream(format!(
                "Step {}/{} : {}\n",
                it.number, it.total, it.instruction
            )),
            Some(Event::Output(output)) => stream(output.text),
            Some(Event::Finished(it)) if it.cached => stream(" ---> Using cache\n".to_owned()),
            Some(Event::Warning(text)) => stream(format!("[Warning] {text}\n")),
            Some(Event::Finished(_)) | None => Vec::new(),
        })
    }
}

/// Builds an image. The context is streamed to disk, so the limit on request bodies does not apply.
pub async fn build(call: Call) -> Reply {
    let options = options(&call)?;
    let transcript = Transcript {
        quiet: call.flag("q"),
        tags: options.tags.iter().map(|tag| familiar(tag)).collect(),
    };
    let first = v1::BuildInput {
        options: Some(options),
        ..Default::default()
    };
    // If the upload breaks, no message has `end`.
    let chunks = stream::unfold(Some(call.http.into_body()), |body| async move {
        let (mut body, mut input) = (body?, v1::BuildInput::default());
        match body.frame().await {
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
            let failure = json!({ "error": message, "errorDetail": { "message": message } });
            sink.send(line(&failure)).await;
        }
        Ok(())
    })
}

pub async fn prune(call: Call) -> Reply {
    let limits = [
        "keep-storage",
        "reserved-space",
        "max-used-space",
        "min-free-space",
    ];
    if let Some(name) = limits.into_iter().find(|name| call.flag(name)) {
        let hint = "filter by age with until instead";
        return Err(Error::invalid(format!("{name} is not supported; {hint}")));
    }
    let request = v1::PruneBuildsRequest {
        all: call.flag("all"),
        before_ms: call.filters(&["until"])?.until_ms()?,
    };
    let response = call.backend.call(rpc::PRUNE_BUILDS, &request).await?;
    ok(&json!({ "CachesDeleted": null, "SpaceReclaimed": response.reclaimed }))
}

//! The images of this node.

mod platforms;
pub mod push;
pub mod registry;

use std::cmp::{Ordering, Reverse};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, StreamExt};
use http::StatusCode;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use jiff::Timestamp;
use serde_json::Value;
use skep_docker::model::given;
use skep_docker::read::ApiVersion;
use skep_proto::glob;
use skep_proto::image::{Image, familiar};
use skep_proto::wire;
use skep_proto::wire::RemoveImageAnswer;

use crate::error::{Error, Result};
use crate::events::record_image;
use crate::models::{self, Deletion, ImageSummary, Pruned};
use crate::phrases::Phrase;
use crate::progress::{self, failure, status};
use crate::request::Call;
use crate::response::{JSON, Reply, add_warnings, empty, list_or_null, ok, streamed, with_body};
use crate::rpc;
use crate::upload::Upload;

/// How long a pull waits for the leader, which it needs only for a warning.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

fn seconds(rfc3339: &str) -> i64 {
    rfc3339.parse().map_or(0, Timestamp::as_second)
}

fn repository(name: &str) -> &str {
    name.rsplit_once(':')
        .map_or(name, |(repository, _)| repository)
}

/// An image as lists show it.
pub fn summary(image: &wire::NodeImage) -> Result<ImageSummary> {
    let digest = wire::digest(&image.digest, "digest")?;
    let pushed = wire::digest(image.pushed.as_ref().unwrap_or(&image.digest), "pushed")?;
    let mut digests: Vec<String> = image
        .names
        .iter()
        .map(|it| format!("{}@{pushed}", repository(it)))
        .collect();
    digests.dedup();
    Ok(ImageSummary {
        id: digest.to_string(),
        parent: "",
        tags: image.names.clone(),
        digests,
        created: seconds(&image.created),
        size: image.size,
        virtual_size: image.size,
        shared_size: -1,
        containers: -1,
        labels: given(image.labels.clone()),
    })
}

/// Sorts as Docker does. Clean-up scripts keep the first lines of a list and remove the rest.
fn newest_first(images: &mut [wire::NodeImage]) {
    images.sort_by_cached_key(|image| Reverse(image.created.parse::<Timestamp>().ok()));
}

pub async fn list(mut call: Call) -> Reply {
    let filters = call.filters(&["reference", "dangling", "label", "until", "before", "since"])?;
    let mut images = call.backend.query(rpc::LIST_IMAGES).await?.images;
    for (key, order) in [("before", Ordering::Less), ("since", Ordering::Greater)] {
        for reference in filters.values(key) {
            call.name.clone_from(reference);
            let time = |text: &str| text.parse::<Timestamp>().unwrap_or_default();
            let created = time(
                details(&call).await?["Created"]
                    .as_str()
                    .unwrap_or_default(),
            );
            images.retain(|it| time(&it.created).cmp(&created) == order);
        }
    }
    let mut patterns = filters.values("reference").to_vec();
    if call.version < ApiVersion(1, 41) {
        patterns.extend(call.param("filter").map(str::to_owned));
    }
    let until = filters
        .until_ms()?
        .and_then(|it| i64::try_from(it / 1000).ok());
    let dangling = filters.flag("dangling")?;
    newest_first(&mut images);
    let mut summaries = Vec::new();
    for mut image in images {
        let untagged = image.names.is_empty();
        image.names.retain(|name| {
            patterns.is_empty()
                || patterns.iter().any(|it| {
                    glob::matches_path(it, name) || glob::matches_path(it, repository(name))
                })
        });
        let named = !image.names.is_empty() || patterns.is_empty();
        let is_old = until.is_none_or(|it| seconds(&image.created) < it);
        if named
            && is_old
            && dangling.is_none_or(|it| it == untagged)
            && filters.labels("label", &image.labels)
        {
            summaries.push(summary(&image)?);
        }
    }
    ok(&summaries)
}

fn named(call: &Call) -> wire::ImageRequest {
    wire::ImageRequest {
        reference: call.name.clone(),
    }
}

async fn details(call: &Call) -> Result<Value> {
    match call.backend.call(rpc::INSPECT_IMAGE, &named(call)).await {
        Ok(response) => {
            let mut shown: Value = serde_json::from_str(&response.json).map_err(Error::internal)?;
            shown["VirtualSize"] = shown["Size"].clone();
            let wanted = call.params("platform").chain(call.params("platforms"));
            platforms::check(&call.name, &shown, wanted)?;
            Ok(shown)
        }
        // Clients recognise these words.
        Err(error) if error.is_refusal() => Err(Error::not_found(format!(
            "No such image: {}: {error}",
            call.name
        ))),
        Err(error) => Err(error),
    }
}

pub async fn inspect(call: Call) -> Reply {
    let mut image = details(&call).await?;
    // Docker shows these keys even if the image does not set them.
    if let Some(config) = image["Config"].as_object_mut() {
        for key in ["Cmd", "Entrypoint", "Env", "Labels", "OnBuild", "Volumes"] {
            config.entry(key).or_insert(Value::Null);
        }
        for key in ["User", "WorkingDir"] {
            config.entry(key).or_insert("".into());
        }
    }
    ok(&image)
}

pub async fn history(call: Call) -> Reply {
    let image = details(&call).await?;
    let steps = call
        .backend
        .call(rpc::IMAGE_HISTORY, &named(&call))
        .await?
        .steps;
    let shown = steps.into_iter().enumerate().map(|(index, step)| {
        let id = image["Id"].as_str().filter(|_| index == 0);
        models::HistoryStep {
            id: id.unwrap_or("<missing>").to_owned(),
            tags: (index == 0).then(|| image["RepoTags"].clone()),
            created: seconds(&step.created),
            created_by: step.created_by,
            comment: step.comment,
            size: step.size,
        }
    });
    ok(&Vec::from_iter(shown))
}

/// Joins the parameter `key` and `tag`, which may be a digest.
pub fn with_tag(call: &Call, key: &str) -> Result<String> {
    let name = call
        .param(key)
        .ok_or_else(|| Error::invalid(format!("{key}: an image name is required")))?;
    Ok(match call.param("tag") {
        None => name.to_owned(),
        Some(digest) if digest.contains(':') => format!("{}@{digest}", repository(&familiar(name))),
        Some(tag) => format!("{}:{tag}", repository(&familiar(name))),
    })
}

pub async fn tag(call: Call) -> Reply {
    let image = details(&call).await?;
    let request = wire::TagImageRequest {
        name: with_tag(&call, "repo")?,
        reference: call.name.clone(),
    };
    let warnings = add_name(&call, &request).await?;
    let id = image["Id"].as_str().unwrap_or_default();
    record_image(&call.backend, id, "tag", &request.name).await;

    let mut response = empty(StatusCode::CREATED)?;
    add_warnings(&mut response, &warnings);
    Ok(response)
}

/// Names an image, and returns a warning if the cluster does not take the name.
pub async fn add_name(call: &Call, request: &wire::TagImageRequest) -> Result<Vec<String>> {
    Ok(call.backend.call(rpc::TAG_IMAGE, request).await?.warnings)
}

/// Lists what was removed, and adds its events.
async fn deletions(call: &Call, removals: &[RemoveImageAnswer]) -> Result<Vec<Deletion>> {
    let item = |untagged, deleted| Deletion { untagged, deleted };
    let mut items = Vec::new();
    for removal in removals {
        let names = removal.untagged.iter();
        items.extend(names.map(|name| item(Some(name.clone()), None)));
        if let Some(digest) = &removal.deleted {
            let digest = wire::digest(digest, "deleted")?;
            items.push(item(None, Some(digest.to_string())));
        }
    }
    for it in &items {
        for (action, name) in [("untag", &it.untagged), ("delete", &it.deleted)] {
            if let Some(name) = name {
                record_image(&call.backend, name, action, name).await;
            }
        }
    }
    Ok(items)
}

pub async fn remove(call: Call) -> Reply {
    // A damaged image cannot be inspected, and can be removed. Its platform is not known.
    let image = match details(&call).await {
        Err(error) if call.param("platforms").or(call.param("platform")).is_some() => {
            return Err(error);
        }
        image => image,
    };
    let names = image
        .as_ref()
        .ok()
        .and_then(|it| it["RepoTags"].as_array().cloned())
        .unwrap_or_default();
    // In Docker, `force` with one of several names removes only that name.
    let only_untags =
        names.len() > 1 && !call.name.contains('@') && names.contains(&familiar(&call.name).into());
    let request = wire::RemoveImageRequest {
        reference: call.name.clone(),
        force: call.flag("force") && !only_untags,
    };
    let error = match call.backend.call(rpc::REMOVE_IMAGE, &request).await {
        Ok(removal) => {
            let mut response = ok(&deletions(&call, std::slice::from_ref(&removal)).await?)?;
            add_warnings(&mut response, &removal.warnings);
            return Ok(response);
        }
        Err(error) => error.refused_as(StatusCode::CONFLICT),
    };

    if is_used(&call, &image?["Id"]).await {
        return Err(Phrase::image_in_use(&call.name).start(error));
    }
    Err(error)
}

/// Whether a container has the image with this ID.
async fn is_used(call: &Call, id: &Value) -> bool {
    let listed = call.backend.query(rpc::LIST_IMAGES).await;
    listed.unwrap_or_default().images.iter().any(|image| {
        image.used
            && wire::digest(&image.digest, "digest")
                .is_ok_and(|digest| id.as_str() == Some(&digest.to_string()))
    })
}

pub async fn prune(call: Call) -> Reply {
    let filters = call.filters(&["dangling", "until", "label", "label!"])?;
    let images = call.backend.query(rpc::LIST_IMAGES).await?.images;
    let images = images.into_iter().filter(|it| filters.prunes(&it.labels));
    let request = wire::PruneImagesRequest {
        only: Some(wire::ImageSelection {
            digests: images.map(|it| it.digest).collect(),
        }),
        all: filters.flag("dangling")? == Some(false),
        before_ms: filters.until_ms()?,
    };
    let pruned = call.backend.call(rpc::PRUNE_IMAGES, &request).await?;
    let mut response = ok(&Pruned {
        images: Some(list_or_null(&deletions(&call, &pruned.removed).await?)),
        reclaimed: Some(pruned.reclaimed),
        ..Pruned::default()
    })?;
    add_warnings(&mut response, &pruned.warnings);
    Ok(response)
}

fn lines(message: wire::PullProgress) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    for layer in &message.layers {
        let counted = Some((layer.fetched, layer.size));
        let (status, bytes) = match layer.phase() {
            wire::LayerPhase::Fetching => ("Downloading", counted),
            wire::LayerPhase::Unpacking => ("Extracting", counted),
            wire::LayerPhase::Done => ("Pull complete", None),
            wire::LayerPhase::Present => ("Already exists", None),
            _ => ("Waiting", None),
        };
        out.extend(progress::layer(&layer.digest, status, bytes)?);
    }
    if let Some(image) = wire::optional::<_, Image>(message.image, "image")? {
        let outcome = if message.present {
            "Image is up to date"
        } else {
            "Downloaded newer image"
        };
        out.extend(status(format!("Digest: {}", image.digest)));
        out.extend(status(format!("Status: {outcome} for {}", image.name)));
    }
    Ok(out)
}

fn platform(call: &Call) -> String {
    platforms::text(call.param("platform").unwrap_or_default())
}

/// Says so if services will not get the image that a manager has pulled. `docker run` pulls in the same way, so the first pull
/// of a name leaves the cluster's image in place.
async fn precedence_warning(call: &Call, pulled: &wire::Image) -> Option<String> {
    let is_by_digest = with_tag(call, "fromImage").ok()?.contains('@');
    if is_by_digest || !rpc::is_manager(&call.backend.status().await.ok()?) {
        return None;
    }

    let listed = call.backend.query(rpc::LIST_CLUSTER_IMAGES);
    let listed = tokio::time::timeout(LEADER_TIMEOUT, listed)
        .await
        .ok()?
        .ok()?;
    let name = &pulled.name;
    let mut images = listed.images.into_iter().filter_map(|entry| entry.image);
    let preferred = images.find(|image| image.name == *name && image.named_by.is_none())?;
    (preferred.digest != pulled.digest).then(|| {
        format!(
            "Warning: services keep getting the image that was named {name} on a manager; to give them the registry's, \
             run: skep pull {name}"
        )
    })
}

pub async fn pull(call: Call) -> Reply {
    if call.param("fromSrc").is_some() {
        return import(call).await;
    }
    let request = wire::PullRequest {
        name: with_tag(&call, "fromImage")?,
        auth: call.registry_auth()?,
        platform: platform(&call),
        prefer_cluster: false,
    };
    let mut responses = call.backend.stream(rpc::PULL_IMAGE, &request).await?;
    // An image that cannot be resolved is an error status; a later failure is a message in the stream.
    let mut next = Ok(responses
        .next()
        .await
        .map_err(|it| it.refused_as(StatusCode::NOT_FOUND))?);
    streamed(JSON, |sink| async move {
        while let Ok(Some(message)) = next {
            if let Some(image) = &message.image {
                record_image(&call.backend, &image.name, "pull", repository(&image.name)).await;
                let fallback = image.named_by.is_some().then(|| {
                    format!(
                        "Warning: {} is from another node instead of its registry, and may be older than the last build or push",
                        image.name
                    )
                });
                if let Some(warning) = fallback.or(precedence_warning(&call, image).await) {
                    sink.send(status(warning)).await;
                }
            }
            sink.send(lines(message)?).await;
            next = responses.next().await;
        }
        if let Err(error) = next {
            sink.send(failure(error.message, None)).await;
        }
        Ok(())
    })
}

/// Streams an archive into the store, so the limit on request bodies does not apply.
fn chunks(body: Incoming) -> BoxStream<'static, wire::ImageChunk> {
    let chunks = stream::unfold(Some(Upload(Some(body))), |body| async move {
        let (mut body, mut chunk) = (body?, wire::ImageChunk::default());
        match body.0.as_mut()?.frame().await? {
            Ok(frame) => chunk.bytes = frame.into_data().unwrap_or_default(),
            Err(error) => chunk.failure = error.to_string(),
        }
        let rest = chunk.failure.is_empty().then_some(body);
        Some((chunk, rest))
    });
    chunks.boxed()
}

async fn import(call: Call) -> Reply {
    if call.param("fromSrc") != Some("-") {
        return Err(Error::unsupported(
            "importing from a URL is not supported: send the archive, with fromSrc=-",
        ));
    }
    let first = wire::ImageChunk {
        name: call
            .param("repo")
            .map(|_| with_tag(&call, "repo"))
            .transpose()?
            .unwrap_or_default(),
        settings: Some(wire::ImportSettings {
            platform: platform(&call),
            message: call.text("message"),
            changes: call.params("changes").map(str::to_owned).collect(),
            ..Default::default()
        }),
        ..Default::default()
    };
    let all = stream::iter([first]).chain(chunks(call.http.into_body()));
    let mut imported = call.backend.upload(rpc::IMPORT_IMAGE, all.boxed()).await?;
    let image: Image = wire::message(imported.images.pop(), "image")?;
    let id = image.digest.to_string();
    record_image(&call.backend, &id, "import", &id).await;

    // Scripts take the whole output for the ID.
    let mut response = at_once(status(id))?;
    add_warnings(&mut response, &imported.warnings);
    Ok(response)
}

/// Responds with progress that is complete already.
fn at_once(lines: Vec<u8>) -> Reply {
    Ok(with_body(StatusCode::OK, JSON, lines.into()))
}

pub async fn load(call: Call) -> Reply {
    if call.param("platform").is_some() {
        let machine = call.backend.query(rpc::DESCRIBE).await?;
        let own = format!("linux/{}", crate::host::architecture(&machine));
        let is_own = |wanted: &str| platforms::fits(&own, &platforms::text(wanted));
        if !call.params("platform").all(is_own) {
            return Err(Error::invalid(format!(
                "platform: of a multi-platform archive, this node loads only {own}"
            )));
        }
    }
    let chunks = chunks(call.http.into_body());
    let loaded = async {
        let loaded = call.backend.upload(rpc::LOAD_IMAGE, chunks).await?;
        Ok::<_, Error>((loaded.images, loaded.warnings))
    };
    // Clients expect a bad archive to be reported in the stream.
    let (images, warnings) = match loaded.await {
        Err(error) if error.is_refusal() => return at_once(failure(error.message, None)),
        other => other?,
    };
    let mut lines = Vec::new();
    for warning in warnings {
        lines.extend(progress::output(format!("Warning: {warning}\n")));
    }
    for image in images {
        let id = wire::digest(&image.digest, "digest")?.to_string();
        record_image(&call.backend, &id, "load", &id).await;
        let text = match image.name.as_str() {
            "" => format!("Loaded image ID: {id}\n"),
            name => format!("Loaded image: {name}\n"),
        };
        lines.extend(progress::output(text));
    }
    at_once(lines)
}

pub async fn save(call: Call) -> Reply {
    if call.params("platform").nth(1).is_some() {
        return Err(Error::invalid("platform: an archive can have only one"));
    }
    let names = call
        .params("names")
        .chain(Some(call.name.as_str()).filter(|it| !it.is_empty()));
    let request = wire::SaveImagesRequest {
        references: names.map(str::to_owned).collect(),
        platform: platform(&call),
    };
    let responses = call.backend.stream(rpc::SAVE_IMAGES, &request).await;
    let missing = Phrase::missing_image(&request.references.join(", "));
    let mut responses =
        responses.map_err(|error| missing.start(error.refused_as(StatusCode::NOT_FOUND)))?;
    streamed("application/x-tar", |sink| async move {
        while let Some(chunk) = responses.next().await? {
            sink.send(chunk.bytes.into()).await;
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::{glob, newest_first, wire};

    #[test]
    fn images_are_listed_newest_first() {
        let sorted = [
            "2025-01-01T10:00:00.5Z",
            "2025-01-01T10:00:00Z",
            "2025-01-01T11:00:00+02:00",
            "",
        ];
        let mut images = [2, 3, 0, 1].map(|index| wire::NodeImage {
            created: sorted[index].to_owned(),
            ..Default::default()
        });
        newest_first(&mut images);
        assert_eq!(images.map(|image| image.created), sorted);
    }

    #[test]
    fn a_star_stays_within_one_path_segment() {
        for (pattern, expected) in [
            ("me/app:1", true),
            ("me/app", false),
            ("*/a*p:*", true),
            ("*:1", false),
            ("me/app:1*1", false),
        ] {
            assert_eq!(
                glob::matches_path(pattern, "me/app:1"),
                expected,
                "{pattern}"
            );
        }
    }
}

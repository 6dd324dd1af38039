//! Secrets and configs.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use futures_util::{FutureExt, TryFutureExt};
use http::StatusCode;
use skep_docker::DockerFields;
use skep_docker::model::{self, Model, given};
use skep_docker::read::named;
use skep_proto::file::{File, FileId, FileKind, FileSpec, Rotation};
use skep_proto::wire;

use crate::cluster;
use crate::error::{Error, Result};
use crate::models::CreatedInSwarm;
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{Reply, created, empty, ok};
use crate::rpc::{self, Backend};

fn wire_kind(kind: FileKind) -> i32 {
    wire::FileKind::from(kind).into()
}

async fn get(
    backend: &Backend,
    kind: FileKind,
    reference: &str,
) -> Result<(File, wire::FileEntry)> {
    let request = wire::GetFileRequest {
        kind: wire_kind(kind),
        reference: reference.to_owned(),
    };
    let missing = Phrase::missing(&kind.to_string(), reference);
    let entry = backend.call(rpc::GET_FILE, &request).await;
    let mut entry = entry.map_err(|error| missing.start(error))?;
    Ok((wire::message(entry.file.take(), "file")?, entry))
}

fn decode(text: &str) -> Result<Vec<u8>> {
    BASE64.decode(text.as_bytes()).map_err(|error| {
        // Docker names the first wrong byte also if the length is wrong.
        let is_wrong = |byte: u8| !byte.is_ascii_alphanumeric() && !b"+/=".contains(&byte);
        let at = text.bytes().position(is_wrong).unwrap_or(error.position);
        Error::invalid(format!(
            "illegal base64 data at input byte {at}: Data must be in base64"
        ))
    })
}

/// Reads a spec and its content.
fn read(fields: DockerFields) -> Result<(FileSpec, Option<Vec<u8>>)> {
    let it = model::FileSpec::read_strictly(fields)?;
    let content = it.data.and_then(given).as_deref().map(decode).transpose()?;
    let templating = it.templating.unwrap_or_default().name;
    let spec = FileSpec {
        name: it.name,
        labels: it.labels,
        template: named("Name", &templating, &[("", false), ("golang", true)])?,
    };
    Ok((spec, content))
}

pub async fn list(call: Call, kind: FileKind) -> Reply {
    let filters = call.filters(&["id", "name", "names", "label"])?;
    let is_wanted = |file: &File| {
        filters.prefix("id", &file.id.to_string())
            && filters.prefix("name", &file.spec.name)
            && filters.exact("names", &file.spec.name)
            && filters.labels("label", &file.spec.labels)
    };
    ok(&listed(&call.backend, kind, is_wanted).await?)
}

async fn listed(
    backend: &Backend,
    kind: FileKind,
    is_wanted: impl Fn(&File) -> bool,
) -> Result<Vec<serde_json::Value>> {
    let request = wire::ListFilesRequest {
        kind: wire_kind(kind),
        stale: false,
        with_content: true,
    };
    let mut files = Vec::new();
    for mut entry in backend.call(rpc::LIST_FILES, &request).await?.files {
        let file: File = wire::message(entry.file.take(), "file")?;
        if !is_wanted(&file) {
            continue;
        }
        // Docker lists configs with their content, which may not have fitted.
        if kind == FileKind::Config && entry.content.is_none() {
            entry = match get(backend, kind, &file.id.to_string()).await {
                Err(error) if error.status == StatusCode::NOT_FOUND => continue,
                found => found?.1,
            };
        }
        files.push(skep_docker::file(&file, &entry));
    }
    Ok(files)
}

pub async fn inspect(call: Call, kind: FileKind) -> Reply {
    let (file, entry) = get(&call.backend, kind, &call.name).await?;
    ok(&skep_docker::file(&file, &entry))
}

pub async fn create(mut call: Call, kind: FileKind) -> Reply {
    let (spec, content) = read(call.fields().await?)?;
    let request = wire::CreateFileRequest {
        kind: wire_kind(kind),
        spec: Some((&spec).into()),
        content: content.unwrap_or_default(),
        ..Default::default()
    };
    let taken = Phrase::taken(&kind.to_string(), &spec.name);
    let response = call.backend.call(rpc::CREATE_FILE, &request).await;
    let response = response.map_err(|error| taken.replace(error))?;
    let id: FileId = wire::message(response.id, "id")?;
    created(&CreatedInSwarm {
        id: id.to_string(),
        warnings: None,
    })
}

/// A rotation to the content that the file already has changes only its labels.
fn rotation(
    file: &File,
    content: Vec<u8>,
    labels: Option<BTreeMap<String, String>>,
) -> wire::RotateFileRequest {
    wire::RotateFileRequest {
        kind: wire_kind(file.id.kind()),
        reference: file.id.to_string(),
        content,
        rotation: Some(Rotation::InPlace { signal: None }.into()),
        only_try: labels.is_none(),
        labels: labels.map(|labels| wire::FileLabels { labels }),
        ..Default::default()
    }
}

/// Changes the labels. As in Docker, nothing else may differ.
pub async fn update(mut call: Call, kind: FileKind) -> Reply {
    let (spec, content) = read(call.fields().await?)?;
    let (file, entry) = get(&call.backend, kind, &call.name).await?;
    if call.object_version()? != file.version {
        return Err(Error::out_of_sequence());
    }
    let mut same = spec.name == file.spec.name && spec.template == file.spec.template;
    if let Some(content) = content.clone().filter(|_| same) {
        let trial = rotation(&file, content, None);
        same = call.backend.call(rpc::ROTATE_FILE, &trial).await?.unchanged;
    }
    if !same {
        // Clients compare the whole message.
        return Err(Error::invalid(
            "rpc error: code = InvalidArgument desc = only updates to Labels are allowed",
        ));
    }
    if spec.labels != file.spec.labels {
        // Without content, the manager keeps the current one.
        let content = content.or(entry.content).unwrap_or_default();
        let request = rotation(&file, content, Some(spec.labels));
        call.backend.call(rpc::ROTATE_FILE, &request).await?;
    }
    empty(StatusCode::OK)
}

pub async fn remove(call: Call, kind: FileKind) -> Reply {
    let (file, entry) = get(&call.backend, kind, &call.name).await?;
    let remove = || {
        let request = wire::RemoveFileRequest {
            // Docker has no flag for it.
            force: true,
            kind: wire_kind(kind),
            reference: file.id.to_string(),
            ..Default::default()
        };
        call.backend
            .call(rpc::REMOVE_FILE, &request)
            .map_ok(drop)
            .boxed()
    };
    let phrase = Phrase::file_in_use(&kind.to_string(), &file.spec.name, &entry.services);
    let removed = cluster::remove_when_released(&call.backend, &entry.services, &remove).await;
    removed.map_err(|error| phrase.start(error))?;
    empty(StatusCode::NO_CONTENT)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::body::Body;
    use bytes::{BufMut, Bytes};
    use http::{Extensions, HeaderMap, HeaderName, HeaderValue};
    use http_body_util::{BodyExt, Full};
    use prost::Message;
    use skep_proto::ids::ConfigId;

    use super::*;

    /// Responds to any call as a manager with ten configs does to `ListFiles`.
    fn respond(request: &[u8]) -> Body {
        let request = wire::ListFilesRequest::decode(&request[5..]).unwrap();
        let file = wire::StoredFile {
            id: Some(FileId::Config(ConfigId::new(1)).into()),
            spec: Some(wire::FileSpec::default()),
            ..Default::default()
        };
        let entry = wire::FileEntry {
            file: Some(file),
            content: request.with_content.then(|| b"text".to_vec()),
            ..Default::default()
        };
        let files = vec![entry; 10];
        let message = wire::ListFilesAnswer { files }.encode_to_vec();

        let mut frame = vec![0];
        frame.put_u32(message.len().try_into().unwrap());
        frame.extend(message);
        let status = (HeaderName::from_static("grpc-status"), HeaderValue::from(0));
        let trailers = std::future::ready(Some(Ok(HeaderMap::from_iter([status]))));
        Body::new(Full::new(Bytes::from(frame)).with_trailers(trailers))
    }

    #[tokio::test]
    async fn configs_are_listed_with_their_content_in_one_call() {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&calls);
        let router = axum::Router::new().fallback(move |request: Bytes| {
            counted.fetch_add(1, Ordering::Relaxed);
            std::future::ready(respond(&request))
        });
        let backend = Backend::new(router.into(), Extensions::new());

        let configs = listed(&backend, FileKind::Config, |_| true).await.unwrap();
        assert_eq!(configs.len(), 10);
        assert_eq!(configs[9]["Spec"]["Data"], BASE64.encode(b"text"));
        assert_eq!(calls.load(Ordering::Relaxed), 1);
    }
}

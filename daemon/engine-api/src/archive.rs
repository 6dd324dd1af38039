//! The files of containers: copying, exporting and listing changes.

use std::path::Path;

use futures_util::{StreamExt, stream};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt;
use skep_docker::model::to_json;
use skep_proto::wire;

use crate::error::{Error, Result};
use crate::models::{Change, PathStat};
use crate::phrases::Phrase;
use crate::request::Call;
use crate::response::{Reply, empty, ok, streamed};
use crate::standalone::{conflict, id};
use crate::upload::Upload;
use crate::{events, rpc};

const STAT_HEADER: &str = "x-docker-container-path-stat";

async fn path(call: &Call) -> Result<wire::ContainerPath> {
    let path = call
        .param("path")
        .ok_or_else(|| Error::invalid("path is required"))?;
    Ok(wire::ContainerPath {
        path: path.to_owned(),
        reference: id(call).await?,
    })
}

/// The name of a path in its archive, which Docker's client relies on.
fn name(path: &str) -> &str {
    if path.trim_start_matches('/').is_empty() {
        return "/";
    }
    let name = Path::new(path).file_name().and_then(|it| it.to_str());
    name.filter(|_| !path.ends_with("/.")).unwrap_or(".")
}

/// Converts a mode of stat(2) to Go's `FileMode`.
fn go_mode(mode: u32) -> u32 {
    let kind: u32 = match mode >> 12 {
        0o04 => 1 << 31,
        0o12 => 1 << 27,
        0o06 => 1 << 26,
        0o02 => (1 << 26) | (1 << 21),
        0o01 => 1 << 25,
        0o14 => 1 << 24,
        _ => 0,
    };
    let special = [(0o4000, 23), (0o2000, 22), (0o1000, 20)].into_iter();
    let special = special.filter(|(bit, _)| mode & bit != 0);
    special.fold(kind | (mode & 0o777), |all, (_, shift)| all | (1 << shift))
}

async fn stat_header(call: &Call, path: &wire::ContainerPath) -> Result<HeaderValue> {
    let info = call
        .backend
        .call(rpc::STAT_PATH, path)
        .await
        .map_err(|error| Phrase::missing_file(&path.path, &call.name).start(conflict(error)))?;
    let modified = jiff::Timestamp::from_second(info.modified_s).unwrap_or_default();
    let stat = to_json(&PathStat {
        name: name(&path.path).to_owned(),
        size: info.size,
        mode: go_mode(info.mode),
        modified: modified.to_string(),
        link_target: info.link_target,
    });
    let encoded = data_encoding::BASE64.encode(stat.to_string().as_bytes());
    HeaderValue::try_from(encoded).map_err(Error::internal)
}

pub async fn stat(call: Call) -> Reply {
    let header = stat_header(&call, &path(&call).await?).await?;
    let mut response = empty(StatusCode::OK)?;
    response.headers_mut().insert(STAT_HEADER, header);
    Ok(response)
}

async fn send(call: &Call, request: &wire::ReadPathRequest, action: &str) -> Reply {
    let mut responses = call.backend.stream(rpc::READ_PATH, request).await?;
    // Before the headers, so that an early failure has its status.
    let mut next = responses.next().await.map_err(conflict)?;
    if let Some(source) = &request.source {
        events::record(&call.backend, &source.reference, action, &[]).await;
    }
    streamed("application/x-tar", |sink| async move {
        while let Some(chunk) = next {
            sink.send(chunk.bytes.into()).await;
            next = responses.next().await?;
        }
        Ok(())
    })
}

pub async fn read(call: Call) -> Reply {
    let source = path(&call).await?;
    let header = stat_header(&call, &source).await?;
    let request = wire::ReadPathRequest {
        name: name(&source.path).to_owned(),
        source: Some(source),
        without_mounts: false,
    };
    let mut response = send(&call, &request, "archive-path").await?;
    response.headers_mut().insert(STAT_HEADER, header);
    Ok(response)
}

pub async fn export(call: Call) -> Reply {
    let source = wire::ContainerPath {
        reference: id(&call).await?,
        path: "/".to_owned(),
    };
    let request = wire::ReadPathRequest {
        source: Some(source),
        name: String::new(),
        without_mounts: true,
    };
    send(&call, &request, "export").await
}

pub async fn write(call: Call) -> Reply {
    let owners = match call.flag("copyUIDGID") {
        true => wire::FileOwners::ContainerUser,
        false => wire::FileOwners::Unspecified,
    };
    let directory = path(&call).await;
    let upload = Upload(Some(call.http.into_body()));
    let first = wire::WritePathRequest {
        directory: Some(directory?),
        owners: owners.into(),
        bytes: Vec::new(),
    };
    // If the upload breaks inside a file, that file is not written.
    let chunks = stream::unfold(upload, |mut body| async move {
        let frame = body.0.as_mut()?.frame().await?.ok()?;
        let bytes = frame.into_data().unwrap_or_default();
        let chunk = wire::WritePathRequest {
            bytes: bytes.into(),
            ..Default::default()
        };
        Some((chunk, body))
    });
    let requests = stream::iter([first]).chain(chunks).boxed();
    call.backend
        .upload(rpc::WRITE_PATH, requests)
        .await
        .map_err(conflict)?;
    events::record(&call.backend, &call.name, "extract-to-dir", &[]).await;
    empty(StatusCode::OK)
}

pub async fn changes(call: Call) -> Reply {
    let request = wire::InspectContainerRequest {
        reference: id(&call).await?,
    };
    let responses = call.backend.stream(rpc::LIST_CHANGES, &request).await;
    let (mut responses, mut all) = (responses.map_err(conflict)?, Vec::new());
    while let Some(response) = responses.next().await? {
        let changes = response.changes.into_iter();
        all.extend(changes.map(|it| Change {
            path: it.path,
            kind: it.kind,
        }));
    }
    ok(&all)
}

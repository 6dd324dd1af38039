//! `POST /images/{name}/push`.

use skep_proto::image::familiar;
use skep_proto::wire;

use super::{platform, repository};
use crate::error::{Error, Result};
use crate::progress::{self, failure, status};
use crate::request::Call;
use crate::response::{JSON, Reply, streamed};
use crate::rpc;

/// Pushes the tag in the parameter or in the name, and all tags if there is neither.
pub async fn push(call: Call) -> Reply {
    let short = familiar(&call.name);
    let name = match call.param("tag") {
        Some(tag) => format!("{}:{tag}", repository(&short)),
        None => call.name.clone(),
    };
    let request = wire::PushRequest {
        all_tags: !name.rsplit('/').next().is_some_and(|it| it.contains(':')),
        name,
        auth: call.registry_auth()?,
        platform: platform(&call),
    };
    let mut responses = call.backend.stream(rpc::PUSH_IMAGE, &request).await?;
    let heading = format!("The push refers to repository [{}]", repository(&short));
    streamed(JSON, |sink| async move {
        sink.send(status(heading)).await;
        let error = loop {
            match responses.next().await {
                Ok(Some(message)) if message.complete => return Ok(()),
                Ok(Some(message)) => sink.send(lines(message)?).await,
                Ok(None) => break Error::internal("the push ended before it was complete"),
                Err(error) => break error,
            }
        };
        sink.send(failure(error.message, None)).await;
        Ok(())
    })
}

fn lines(message: wire::PushProgress) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    for layer in &message.layers {
        let mounted = format!("Mounted from {}", layer.mounted_from);
        let (status, bytes) = match layer.phase() {
            wire::UploadPhase::Uploading => ("Pushing", Some((layer.sent, layer.size))),
            wire::UploadPhase::Retrying => ("Retrying", None),
            wire::UploadPhase::Uploaded => ("Pushed", None),
            wire::UploadPhase::Present => ("Layer already exists", None),
            wire::UploadPhase::Mounted => (mounted.as_str(), None),
            wire::UploadPhase::Waiting | wire::UploadPhase::Unspecified => ("Preparing", None),
        };
        out.extend(progress::layer(&layer.digest, status, bytes)?);
    }
    if let Some(pushed) = message.pushed {
        let (tag, size) = (pushed.tag, pushed.size);
        let digest = wire::digest(&pushed.digest, "digest")?.to_string();
        if !pushed.warning.is_empty() {
            out.extend(status(format!("Warning: {}", pushed.warning)));
        }
        out.extend(status(format!("{tag}: digest: {digest} size: {size}")));
        out.extend(progress::pushed(tag, digest, size));
    }
    Ok(out)
}

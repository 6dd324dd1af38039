//! `POST /images/{name}/push`.

use serde_json::json;
use skep_proto::image::familiar;
use skep_proto::wire::{self, v1};

use super::{failure, platform, repository};
use crate::error::{Error, Result};
use crate::request::Call;
use crate::response::{JSON, Reply, line, streamed};
use crate::rpc;

/// Pushes the tag in the parameter or in the name, and all tags if there is neither.
pub async fn push(call: Call) -> Reply {
    let short = familiar(&call.name);
    let name = match call.param("tag") {
        Some(tag) => format!("{}:{tag}", repository(&short)),
        None => call.name.clone(),
    };
    let request = v1::PushRequest {
        all_tags: !name.rsplit('/').next().is_some_and(|it| it.contains(':')),
        name,
        auth: call.registry_auth()?,
        platform: platform(&call),
    };
    let mut responses = call.backend.stream(rpc::PUSH_IMAGE, &request).await?;
    let heading = format!("The push refers to repository [{}]", repository(&short));
    streamed(JSON, |sink| async move {
        sink.send(line(&json!({ "status": heading }))).await;
        let error = loop {
            match responses.next().await {
                Ok(Some(message)) if message.complete => return Ok(()),
                Ok(Some(message)) => sink.send(progress(&message)?).await,
                Ok(None) => break Error::internal("the push ended before it was complete"),
                Err(error) => break error,
            }
        };
        sink.send(failure(&error)).await;
        Ok(())
    })
}

fn progress(message: &v1::PushProgress) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    for layer in &message.layers {
        let mounted = format!("Mounted from {}", layer.mounted_from);
        let (status, detail) = match layer.phase() {
            v1::UploadPhase::Uploading => (
                "Pushing",
                json!({ "current": layer.sent, "total": layer.size }),
            ),
            v1::UploadPhase::Retrying => ("Retrying", json!({})),
            v1::UploadPhase::Uploaded => ("Pushed", json!({})),
            v1::UploadPhase::Present => ("Layer already exists", json!({})),
            v1::UploadPhase::Mounted => (mounted.as_str(), json!({})),
            v1::UploadPhase::Waiting | v1::UploadPhase::Unspecified => ("Preparing", json!({})),
        };
        let id = format!("{:.12}", wire::digest(&layer.digest, "digest")?.hex());
        out.extend(line(
            &json!({ "id": id, "status": status, "progressDetail": detail }),
        ));
    }
    if let Some(v1::PushedTag {
        tag,
        digest,
        size,
        warning,
    }) = &message.pushed
    {
        let digest = wire::digest(digest, "digest")?.to_string();
        if !warning.is_empty() {
            out.extend(line(&json!({ "status": format!("Warning: {warning}") })));
        }
        out.extend(line(
            &json!({ "status": format!("{tag}: digest: {digest} size: {size}") }),
        ));
        let result = json!({ "Tag": tag, "Digest": digest, "Size": size });
        out.extend(line(&json!({ "progressDetail": {}, "aux": result })));
    }
    Ok(out)
}

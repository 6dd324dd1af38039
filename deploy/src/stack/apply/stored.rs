//! The secret and config calls of a stack.

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_proto::file::{File, FileId, FileKind};
use skep_proto::wire;

use super::call::rejected;

/// All secrets and configs.
pub async fn all(client: &Client) -> anyhow::Result<Vec<File>> {
    let mut found = Vec::new();
    for kind in FileKind::ALL {
        let message = wire::ListFilesRequest {
            kind: wire::FileKind::from(kind).into(),
            stale: false,
            with_content: false,
        };
        let response = client
            .call(rpc::LIST_FILES, &message)
            .await
            .map_err(rejected)?;
        for entry in response.files {
            found.push(File::try_from(
                entry.file.context("the response has no secret or config")?,
            )?);
        }
    }
    Ok(found)
}

/// Removes a secret or config.
pub async fn remove(client: &Client, id: FileId) -> anyhow::Result<()> {
    let message = wire::RemoveFileRequest {
        kind: wire::FileKind::from(id.kind()).into(),
        reference: id.to_string(),
        force: true,
        ..Default::default()
    };
    client
        .call(rpc::REMOVE_FILE, &message)
        .await
        .map_err(rejected)?;
    Ok(())
}

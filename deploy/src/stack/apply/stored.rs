//! The secret and config calls of a stack.

use anyhow::Context;
use skep_client::{Client, rpc};
use skep_proto::file::{File, FileId, FileKind, FileSpec, Rotation};
use skep_proto::ids::ServiceId;
use skep_proto::wire::{self, WireId};

use super::call::rejected;
use crate::stack::desired::DesiredFile;
use crate::stack::plan::FileStep;

/// All secrets and configs.
pub async fn all(client: &Client) -> anyhow::Result<Vec<File>> {
    let mut found = Vec::new();
    for kind in FileKind::ALL {
        let message = wire::ListFilesRequest {
            kind: wire::FileKind::from(kind).into(),
            stale: false,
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

/// Creates a secret or config.
pub async fn create(
    client: &Client,
    kind: FileKind,
    wanted: &DesiredFile,
) -> anyhow::Result<FileId> {
    let spec = FileSpec {
        name: wanted.name.clone(),
        labels: wanted.labels.clone(),
        template: wanted.template,
    };
    let message = wire::CreateFileRequest {
        kind: wire::FileKind::from(kind).into(),
        spec: Some((&spec).into()),
        content: wanted.content.clone().unwrap_or_default(),
        ..Default::default()
    };
    let response = client
        .call(rpc::CREATE_FILE, &message)
        .await
        .map_err(rejected)?;
    Ok(FileId::try_from(
        response.id.context("the response has no ID")?,
    )?)
}

/// Returns whether the stored content, or the revision that services use, differs from the desired content. The
/// services in `changing` are about to be updated and get it then.
pub async fn differs(
    client: &Client,
    step: &FileStep,
    changing: &[ServiceId],
) -> anyhow::Result<bool> {
    let response = rotate(client, step, changing, Extent::Compare).await?;
    Ok(!response.unchanged)
}

/// Stores the desired content of an existing secret or config, and returns the names of the services that use it. None is
/// updated yet, so that each gets all new contents at once. Those in `changing` need not fit the content.
pub async fn renew(
    client: &Client,
    step: &FileStep,
    changing: &[ServiceId],
) -> anyhow::Result<Vec<String>> {
    Ok(rotate(client, step, changing, Extent::Store)
        .await?
        .services)
}

/// Updates any service that still lacks the new content, and returns whether there was one. It may be outside
/// the files of this deploy.
pub async fn update_outdated(client: &Client, renewed: &[FileStep]) -> anyhow::Result<bool> {
    let mut updated = false;
    for step in renewed {
        updated |= !rotate(client, step, &[], Extent::RollOut).await?.unchanged;
    }
    Ok(updated)
}

/// How much of a rotation is done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Compare,
    Store,
    RollOut,
}

async fn rotate(
    client: &Client,
    step: &FileStep,
    changing: &[ServiceId],
    extent: Extent,
) -> anyhow::Result<wire::RotateFileAnswer> {
    let message = wire::RotateFileRequest {
        kind: wire::FileKind::from(step.kind).into(),
        reference: step.wanted.name.clone(),
        content: step.wanted.content.clone().unwrap_or_default(),
        rotation: Some(Rotation::Rolling.into()),
        labels: Some(wire::FileLabels {
            labels: step.wanted.labels.clone(),
        }),
        only_try: extent == Extent::Compare,
        only_store: extent == Extent::Store,
        changing: changing.iter().map(|id| id.to_bytes()).collect(),
        ..Default::default()
    };
    client
        .call(rpc::ROTATE_FILE, &message)
        .await
        .map_err(rejected)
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

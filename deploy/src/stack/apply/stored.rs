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
    let response = rotate(client, step, changing, DryRun::Only).await?;
    Ok(!response.unchanged)
}

/// Rotates an existing secret or config to the desired content. Updates the services that use it, except those in
/// `changing`, which get it with their own update.
pub async fn renew(
    client: &Client,
    step: &FileStep,
    changing: &[ServiceId],
) -> anyhow::Result<Vec<String>> {
    Ok(rotate(client, step, changing, DryRun::No).await?.services)
}

/// Updates any service that still lacks the new content, and returns whether there was one. A concurrent deploy may
/// have made the rotation skip it.
pub async fn update_outdated(client: &Client, renewed: &[FileStep]) -> anyhow::Result<bool> {
    let mut updated = false;
    for step in renewed {
        updated |= !rotate(client, step, &[], DryRun::No).await?.unchanged;
    }
    Ok(updated)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum DryRun {
    Only,
    No,
}

async fn rotate(
    client: &Client,
    step: &FileStep,
    changing: &[ServiceId],
    run: DryRun,
) -> anyhow::Result<wire::RotateFileAnswer> {
    let message = wire::RotateFileRequest {
        kind: wire::FileKind::from(step.kind).into(),
        reference: step.wanted.name.clone(),
        content: step.wanted.content.clone().unwrap_or_default(),
        rotation: Some(Rotation::Rolling.into()),
        labels: Some(wire::FileLabels {
            labels: step.wanted.labels.clone(),
        }),
        only_try: run == DryRun::Only,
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
        ..Default::default()
    };
    client
        .call(rpc::REMOVE_FILE, &message)
        .await
        .map_err(rejected)?;
    Ok(())
}

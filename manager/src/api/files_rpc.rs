//! RPC handlers for secrets and configs. They never return a secret's content.

use std::collections::BTreeMap;

use skep_proto::file::{Content, File, FileKind, FileSpec, Rotation};
use skep_proto::wire;
use tonic::Status;

use super::Control;
use super::files::{RotateOptions, users};
use super::run_mode::RunMode;
use crate::access::Access;
use crate::rpc::errors;
use crate::state::{State, uses};

/// Half of what a gRPC client accepts by default.
const MAX_LISTED_CONTENT: usize = 2 << 20;

impl Control {
    pub(super) async fn handle_create_file(
        &self,
        message: wire::CreateFileRequest,
    ) -> Result<wire::CreateFileAnswer, Status> {
        let kind = kind(message.kind)?;
        let spec: FileSpec = known(wire::message(message.spec, "spec"))?;
        let request = known(wire::request_id(&message.request))?;
        let content = Content::new(message.content);
        let id = self.create_stored(request, kind, spec, content).await?;
        Ok(wire::CreateFileAnswer {
            id: Some(id.into()),
        })
    }

    pub(super) async fn handle_list_files(
        &self,
        message: wire::ListFilesRequest,
    ) -> Result<wire::ListFilesAnswer, Status> {
        let kind = kind(message.kind)?;
        let state = self.read_as(message.stale).await?;
        let access = Access::current(&state)?;
        let files = state
            .files()
            .filter(|file| file.id.kind() == kind && access.sees_file(file));
        let with_content = message.with_content && kind == FileKind::Config;
        let mut room = MAX_LISTED_CONTENT;
        let files = files.map(|file| {
            let content = (state.content(file.id, file.newest()))
                .filter(|content| with_content && content.bytes().len() <= room)
                .map(|content| content.bytes().to_vec());
            room = room.saturating_sub(content.as_ref().map_or(0, Vec::len));
            wire::FileEntry {
                content,
                ..entry(&state, access, file)
            }
        });
        Ok(wire::ListFilesAnswer {
            files: files.collect(),
        })
    }

    pub(super) async fn handle_get_file(
        &self,
        message: wire::GetFileRequest,
    ) -> Result<wire::FileEntry, Status> {
        let kind = kind(message.kind)?;
        let state = self.read().await?;
        let access = Access::current(&state)?;
        let file = access.file(kind, &message.reference)?;
        let content = match kind {
            FileKind::Secret => None,
            FileKind::Config => state.content(file.id, file.newest()),
        };
        let kept = state.contents_of(file.id).map(|(revision, _)| {
            let tasks = state.tasks_with(file.id, revision);
            wire::FileRevisionUse {
                revision,
                tasks: u32::try_from(tasks).unwrap_or(u32::MAX),
            }
        });
        Ok(wire::FileEntry {
            content: content.map(|content| content.bytes().to_vec()),
            kept: kept.collect(),
            ..entry(&state, access, &file)
        })
    }

    pub(super) async fn handle_remove_file(
        &self,
        message: wire::RemoveFileRequest,
    ) -> Result<wire::RemoveFileAnswer, Status> {
        let kind = kind(message.kind)?;
        let request = known(wire::request_id(&message.request))?;
        let id = self
            .remove_stored(request, kind, &message.reference, message.force)
            .await?;
        Ok(wire::RemoveFileAnswer {
            id: Some(id.into()),
        })
    }

    pub(super) async fn handle_rotate_file(
        &self,
        message: wire::RotateFileRequest,
    ) -> Result<wire::RotateFileAnswer, Status> {
        let rotation: Rotation = known(wire::message(message.rotation, "rotation"))?;
        let request = RotateOptions {
            request: known(wire::request_id(&message.request))?,
            kind: kind(message.kind)?,
            reference: message.reference,
            content: Content::new(message.content),
            rotation: sendable(rotation)?,
            run: match message.only_try {
                true => RunMode::Try,
                false => RunMode::Change,
            },
            labels: message.labels.map(|it| BTreeMap::from_iter(it.labels)),
            changing: Vec::new(),
        };
        let rotated = self.rotate(request).await?;
        Ok(wire::RotateFileAnswer {
            id: Some(rotated.file.id.into()),
            revision: rotated.file.newest(),
            unchanged: rotated.unchanged,
            services: rotated.services,
            behind: behind(&self.store.stale(), &rotated.file),
        })
    }
}

fn known<T>(read: Result<T, wire::WireError>) -> Result<T, Status> {
    read.map_err(|error| errors::malformed(&error))
}

fn kind(number: i32) -> Result<FileKind, Status> {
    known(wire::enumeration::<wire::FileKind, _>(number, "kind"))
}

/// Rejects an invalid signal number.
fn sendable(rotation: Rotation) -> Result<Rotation, Status> {
    match rotation {
        Rotation::InPlace {
            signal: Some(signal),
        } if !(1..=64).contains(&signal) => Err(Status::invalid_argument(format!(
            "--signal: {signal} is not a valid signal number; the range is 1 to 64"
        ))),
        _ => Ok(rotation),
    }
}

/// Builds a list entry. It omits the usage per revision, which takes a scan of the tasks and is returned only for a
/// single file.
fn entry(state: &State, access: Access<'_>, file: &File) -> wire::FileEntry {
    let mut services = users(state, file);
    services.retain(|name| !access.is_limited() || access.service(name).is_ok());
    wire::FileEntry {
        file: Some(file.into()),
        content: None,
        services,
        kept: Vec::new(),
    }
}

/// Returns the names of the services whose current spec does not resolve to the newest content.
fn behind(state: &State, file: &File) -> Vec<String> {
    let older = |(id, pinned)| id == file.id && state.resolved(id, pinned) < Some(file.newest());
    let users = state.users_of_file(file.id);
    let behind = users.filter(|service| uses(&service.spec.task).any(older));
    behind.map(|service| service.spec.name.clone()).collect()
}

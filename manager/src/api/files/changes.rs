//! Builds the changes of secrets and configs that a dry run applies too.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::file::{Content, File, FileId, FileSpec, Rotation};
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::validate;
use tonic::Status;

use super::{RotateOptions, check_no_held_update, fits, readable, renewed, revision};
use crate::access::Access;
use crate::api::rollout::RunMode;
use crate::api::{Control, routes};
use crate::raft_store::wall_time;
use crate::rpc::errors;
use crate::state::{Change, State};

impl Control {
    /// Validates a new secret or config, and returns the change that creates it.
    pub(in crate::api) fn file_creation(
        &self,
        state: &State,
        id: FileId,
        spec: FileSpec,
        content: Content,
    ) -> Result<Change, Status> {
        let kind = id.kind();
        validate::file(&spec).map_err(|error| errors::invalid(&error))?;
        Access::current(state)?.check_new(&spec.name, &spec.labels)?;
        fits(kind, &spec.name, &content)?;
        if spec.template {
            readable(kind, &spec.name, &content)?;
        }
        if state.file_named(kind, &spec.name).is_some() {
            return Err(Status::already_exists(format!(
                "a {kind} named \"{0}\" exists already; choose another name, or replace its content with: skep \
                 {kind} rotate {0} FILE",
                spec.name
            )));
        }
        let now = wall_time();
        let first = Rotation::InPlace { signal: None };
        let file = File {
            id,
            version: 0,
            created: now,
            updated: now,
            spec,
            revisions: vec![revision(1, &content, first)],
        };
        Ok(Change::PutFile {
            file: Arc::new(file),
            content: Some(content),
        })
    }
}

/// Returns the change with which a deploy rotates `file`, if no update of a service stands against it.
pub(in crate::api) fn rolling_renewal(
    state: &State,
    file: &File,
    spec: FileSpec,
    content: Content,
    changing: Vec<ServiceId>,
) -> Result<Change, Status> {
    Access::current(state)?.check_owner(&spec.name, &file.spec.labels)?;
    fits(file.id.kind(), &file.spec.name, &content)?;
    let same = state.content(file.id, file.newest()) == Some(&content);
    let request = RotateOptions {
        request: RequestId::new(0),
        kind: file.id.kind(),
        reference: spec.name,
        content,
        rotation: Rotation::Rolling,
        labels: Some(spec.labels),
        run: RunMode::Try,
        changing,
        only_stores: true,
    };
    check_no_held_update(state, file.id, &request)?;
    Ok(renewed(state, file, &request, same))
}

/// Returns the sorted names of the services that a change of `file` affects.
pub(in crate::api) fn users(state: &State, file: &File) -> Vec<String> {
    let routed = routes::secrets::users(state, file).map(|(service, _)| service);
    let users = state.users_of_file(file.id).chain(routed);
    Vec::from_iter(BTreeSet::from_iter(users.map(|it| it.spec.name.clone())))
}

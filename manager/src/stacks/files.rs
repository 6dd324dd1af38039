//! Gives the secrets and configs of a failed release their earlier contents, and deletes those and the networks that it has
//! added. Pure.
//!
//! A service names the revision that its tasks get, but a route and a job read the newest one.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::file::{Content, File, FileId, FileKind, FileRevision, Rotation};
use skep_proto::service::{AUTO_ROLLBACK_AUTHOR, Service};
use skep_proto::spec::STACK_LABEL;
use skep_proto::time::WallTime;

use super::Batch;
use crate::state::stacks::Release;
use crate::state::{Change, State};

/// Returns the newest revision of each secret and config of a stack.
pub(super) fn revisions(state: &State, stack: &str) -> BTreeMap<(FileKind, String), u64> {
    let own = state.files().filter(|file| {
        file.spec
            .labels
            .get(STACK_LABEL)
            .is_some_and(|label| label == stack)
    });
    own.map(|file| ((file.id.kind(), file.spec.name.clone()), file.newest()))
        .collect()
}

/// Returns the files that a release has changed, each with its earlier content. A user's rotation since has revoked that.
fn changed<'a>(
    state: &'a State,
    release: &'a Release,
) -> impl Iterator<Item = (&'a Arc<File>, &'a Content)> {
    release
        .files_before
        .iter()
        .filter_map(|((kind, name), revision)| {
            let file = state
                .file_named(*kind, name)
                .filter(|file| file.restorable(*revision))?;
            Some((file, state.content(file.id, *revision)?))
        })
}

pub(super) fn have_changed(state: &State, release: &Release) -> bool {
    changed(state, release).next().is_some()
}

pub(super) fn is_changed(state: &State, release: &Release, id: FileId) -> bool {
    state.file(id).is_some_and(|file| {
        let before = release
            .files_before
            .get(&(id.kind(), file.spec.name.clone()));
        before.is_some_and(|revision| {
            file.restorable(*revision) && state.content(id, *revision).is_some()
        })
    })
}

/// Returns the changes that restore the next files, as many as fit into an entry.
pub(super) fn restore_next(state: &State, release: &Release, at: WallTime) -> Vec<Change> {
    let left = changed(state, release)
        .filter(|(file, content)| state.content(file.id, file.newest()) != Some(*content));
    let mut batch = Batch::default();
    for (file, content) in left {
        if !batch.add(state, restoration(file, content, at)) {
            break;
        }
    }
    batch.changes
}

fn restoration(old: &File, content: &Content, at: WallTime) -> Change {
    let mut file = File {
        updated: at,
        ..File::clone(old)
    };
    file.revisions.push(FileRevision {
        number: old.newest().saturating_add(1),
        at,
        by: AUTO_ROLLBACK_AUTHOR.to_owned(),
        size: u64::try_from(content.bytes().len()).unwrap_or(u64::MAX),
        rotation: Rotation::Rolling,
        keeps_previous: true,
    });
    Change::PutFile {
        file: Arc::new(file),
        content: Some(content.clone()),
    }
}

/// Returns the deletions of the secrets, configs and networks that a release has created, and that no service uses.
pub(super) fn deletions_of_added(state: &State, release: &Release) -> Vec<Change> {
    let is_added = |labels: &BTreeMap<String, String>, created: WallTime| {
        labels.get(STACK_LABEL) == Some(&release.spec.stack) && created > release.spec.created
    };
    let files = state.files().filter(|file| {
        is_added(&file.spec.labels, file.created)
            && !release
                .files_before
                .contains_key(&(file.id.kind(), file.spec.name.clone()))
            && state.users_of_file(file.id).next().is_none()
    });
    let networks = state.networks().filter(|network| {
        let has_it = |service: &Arc<Service>| {
            service.removed.is_none()
                && service
                    .spec
                    .task
                    .networks
                    .iter()
                    .any(|used| used.network == network.id)
        };
        is_added(&network.spec.labels, network.created)
            && !state.services_on(network.id).any(has_it)
    });

    let files = files.map(|file| Change::DeleteFile {
        file: file.id,
        version: file.version,
    });
    let networks = networks.map(|network| Change::DeleteNetwork {
        network: network.id,
        version: network.version,
    });
    files.chain(networks).collect()
}

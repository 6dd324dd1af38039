//! Gives the secrets and configs of a failed release their earlier contents. Pure.
//!
//! A service names the revision that its tasks get, but a route and a job read the newest one.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::file::{Content, File, FileId, FileKind, FileRevision, Rotation};
use skep_proto::service::AUTO_ROLLBACK_AUTHOR;
use skep_proto::spec::STACK_LABEL;
use skep_proto::time::WallTime;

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
    changed(state, release).any(|(file, _)| file.id == id)
}

/// Returns the change that restores the next file, if one is left.
pub(super) fn restore_next(state: &State, release: &Release, at: WallTime) -> Option<Change> {
    let (old, content) = changed(state, release)
        .find(|(file, content)| state.content(file.id, file.newest()) != Some(*content))?;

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
    Some(Change::PutFile {
        file: Arc::new(file),
        content: Some(content.clone()),
    })
}

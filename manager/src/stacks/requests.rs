//! What the client of a release can ask for. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::time::ClusterTime;

use super::{files, history, put};
use crate::plan::MAX_ENTRY_BYTES;
use crate::state::stacks::{Phase, Release, ReleaseSpec, StackRecord, Staged};
use crate::state::{Change, State};

/// A lease is written at most this often.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

const STOPPED: &str = "its client stopped before it had updated all services";

/// The rest of an entry is for the change of a service that goes with the record, and for its error.
const MAX_RECORD_BYTES: usize = MAX_ENTRY_BYTES - (128 << 10);
/// The most bytes that a name takes in a record besides its text: tags, lengths, an ID and a revision.
const NAME_OVERHEAD: usize = 26;
/// The same for a dependency: a tag, a length and its position in two lists.
const DEPENDENCY_OVERHEAD: usize = 7;

#[derive(Debug, thiserror::Error)]
#[error(
    "the record of this release would have {0} bytes, and the limit is {MAX_RECORD_BYTES}; split the stack, or leave out \
     dependencies that follow from others"
)]
pub(crate) struct TooLarge(usize);

/// Checks that every later entry of a release can be written. One that cannot would keep the turn for ever.
pub(crate) fn check_size(state: &State, spec: &ReleaseSpec) -> Result<(), TooLarge> {
    let dependencies = spec.members.iter().flat_map(|member| &member.depends_on);
    let dependencies: usize = dependencies
        .map(|needed| needed.name.len() + DEPENDENCY_OVERHEAD)
        .sum();

    let existing = state
        .stack_services(&spec.stack)
        .map(|service| &service.spec.name);
    let names = BTreeSet::from_iter(existing.chain(spec.members.iter().map(|member| &member.name)));
    let names: usize = names.iter().map(|name| name.len() + NAME_OVERHEAD).sum();
    let members: usize = spec
        .members
        .iter()
        .map(|member| member.name.len() + NAME_OVERHEAD)
        .sum();
    let files = files::revisions(state, &spec.stack);
    let files: usize = files
        .keys()
        .map(|(_, name)| name.len() + NAME_OVERHEAD)
        .sum();

    // The first entry of a stack has two records. A name may be in the versions before, those after, and those restored.
    let bytes = 2 * (members + dependencies) + 3 * names + files;
    if bytes > MAX_RECORD_BYTES {
        return Err(TooLarge(bytes));
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(crate) enum ClientStep<'a> {
    Renew,
    /// Starts the removal of a stack, with its [`Release::volumes`].
    Remove(&'a BTreeSet<String>),
    /// With the reason if the deploy has failed.
    Finish(&'a str),
}

/// Returns the changes that queue a release.
pub(crate) fn queue(
    state: &State,
    id: RequestId,
    spec: ReleaseSpec,
    now: ClusterTime,
) -> Vec<Change> {
    let mut changes = history::forget_removed(state, now);
    changes.push(put(Release::queued(id, spec, now)));
    changes
}

/// Returns the change that stores the service which a release changes at `position`.
pub(crate) fn stage(release: RequestId, position: u32, staged: Staged) -> Change {
    StackRecord::Staged((release, position), Arc::new(staged)).into_change()
}

/// Returns the change that goes with each entry of a submission, so that none is applied after the turn has ended.
/// `staged` is the number of its services, if the entry is its last.
pub(crate) fn submit(
    state: &State,
    release: &Release,
    staged: Option<u32>,
    now: ClusterTime,
) -> Option<Change> {
    if release.phase != Phase::Applying || release.submitted {
        return None;
    }
    let mut new = Release {
        renewed: now,
        ..release.clone()
    };
    if let Some(staged) = staged {
        (new.submitted, new.staged) = (true, staged);
        new.services = history::versions(state, release);
    }
    Some(put(new))
}

/// Returns the change for a step, unless the release is past it.
pub(crate) fn advance(
    state: &State,
    release: &Release,
    step: ClientStep<'_>,
    now: ClusterTime,
) -> Option<Change> {
    let new = match (release.phase, step) {
        (Phase::Queued, ClientStep::Finish(_)) => Release {
            phase: Phase::Unchanged,
            ..release.clone()
        },
        (Phase::Applying, ClientStep::Finish(error)) => finished(state, release, error),
        (Phase::Applying, ClientStep::Remove(volumes)) if release.is_removal() => {
            let removal = Release {
                volumes: volumes.clone(),
                ..release.clone()
            };
            return submit(state, &removal, Some(0), now);
        }
        (Phase::Queued | Phase::Applying, _) if now.since(release.renewed) >= RENEWAL_INTERVAL => {
            release.clone()
        }
        _ => return None,
    };
    Some(put(Release {
        renewed: now,
        ..new
    }))
}

/// Returns a release whose client has lost its lease. One that is submitted goes on.
pub(super) fn unattended(state: &State, release: &Release) -> Release {
    let mut new = release.clone();
    new.phase = Phase::Verifying;
    if !release.submitted {
        new.services = history::versions(state, release);
        STOPPED.clone_into(&mut new.error);
    }
    new
}

/// Returns a release whose client has left on purpose. That stops a deploy which has not reached all services.
fn finished(state: &State, release: &Release, error: &str) -> Release {
    let mut new = unattended(state, release);
    if !error.is_empty() {
        error.clone_into(&mut new.error);
    } else if !release.is_applied() {
        STOPPED.clone_into(&mut new.error);
    }
    new
}

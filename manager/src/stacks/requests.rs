//! What the client of a release can ask for. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::time::ClusterTime;

use super::{files, history, put};
use crate::plan::MAX_ENTRY_BYTES;
use crate::state::stacks::{Phase, Release, ReleaseSpec, Versions};
use crate::state::{Operation, State};

/// A lease is written at most this often.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The rest of an entry is for the change of a service that goes with the record, and for its error.
const MAX_RECORD_BYTES: usize = MAX_ENTRY_BYTES - (128 << 10);
/// The most bytes that a name takes in a record besides its text: tags, lengths, an ID and a revision.
const NAME_OVERHEAD: usize = 26;

#[derive(Debug, thiserror::Error)]
#[error(
    "the record of this release would have {0} bytes, and the limit is {MAX_RECORD_BYTES}; split the stack, or leave out \
     dependencies that follow from others"
)]
pub(crate) struct TooLarge(usize);

/// Checks that every later entry of a release can be written. One that cannot would keep the turn for ever.
pub(crate) fn check_size(state: &State, spec: &ReleaseSpec) -> Result<(), TooLarge> {
    let dependencies = spec.members.iter().flat_map(|member| &member.depends_on);
    let dependencies: usize = dependencies.map(|name| name.len() + 3).sum();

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
    /// All changes have been made.
    Submit,
    /// With the reason if the deploy has failed.
    Finish(&'a str),
}

/// Returns the operations that queue a release.
pub(crate) fn queue(
    state: &State,
    id: RequestId,
    spec: ReleaseSpec,
    now: ClusterTime,
) -> Vec<Operation> {
    let mut operations = history::forget_removed(state, now);
    operations.push(put(Release {
        id,
        version: 0,
        spec,
        number: 0,
        phase: Phase::Queued,
        requested: now,
        renewed: now,
        submitted: false,
        before: Versions::new(),
        files_before: BTreeMap::new(),
        services: Versions::new(),
        restored: BTreeMap::new(),
        removed: Vec::new(),
        kept: Vec::new(),
        error: String::new(),
    }));
    operations
}

/// Returns the operation for a step, unless the release is past it.
pub(crate) fn advance(
    state: &State,
    release: &Release,
    step: ClientStep<'_>,
    now: ClusterTime,
) -> Option<Operation> {
    let new = match (release.phase, step) {
        (Phase::Queued, ClientStep::Finish(_)) => Release {
            phase: Phase::Unchanged,
            ..release.clone()
        },
        (Phase::Applying, ClientStep::Finish(error)) => finished(state, release, error),
        (Phase::Applying, ClientStep::Submit) if !release.submitted => Release {
            submitted: true,
            services: requested(state, release),
            ..release.clone()
        },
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

/// Returns the release as the leader takes it over.
pub(super) fn finished(state: &State, release: &Release, error: &str) -> Release {
    let mut new = release.clone();
    new.phase = Phase::Verifying;
    if new.error.is_empty() {
        error.clone_into(&mut new.error);
    }
    if !release.submitted {
        new.services = requested(state, release);
        if new.error.is_empty() {
            "its client stopped before it had updated all services".clone_into(&mut new.error);
        }
    }
    new
}

/// Returns the versions that a deploy has asked for. A service may have rolled back by itself already.
fn requested(state: &State, release: &Release) -> Versions {
    let mut versions = history::versions(state, release);
    for (name, version) in &mut versions {
        let before = release
            .before
            .get(name)
            .filter(|before| before.id == version.id);
        if let Some(service) = state.service(version.id) {
            version.revision = service
                .asked_for_last()
                .max(before.map_or(0, |before| before.revision));
        }
    }
    versions
}

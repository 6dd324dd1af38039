//! What the client of a release can ask for. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::time::ClusterTime;

use super::{history, put};
use crate::state::stacks::{Phase, Release, ReleaseSpec, Versions};
use crate::state::{Operation, State};

/// A lease is written at most this often.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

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

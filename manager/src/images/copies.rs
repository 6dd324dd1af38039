//! Decides which nodes fetch the images that a failover needs, until each is on two of them. Pure.

use std::sync::Arc;
use std::time::Duration;

use super::placement::{Attempt, Placement, cluster_only, for_failover};
use crate::decision::{Call, CallId, Decisions, Observations, RecentCopies};
use crate::state::State;

/// How long an image that no service uses is copied after the last request.
pub(super) const REQUEST_TTL: Duration = Duration::from_secs(10);
/// How long a node that could not fetch an image is passed over.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// The result of the last scan, and the requests and failures that it knew of.
#[derive(Default)]
pub(crate) struct Memory {
    copies: Vec<Call>,
    recent: Arc<RecentCopies>,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    memory: &mut Memory,
    decisions: &mut Decisions,
) {
    // A user waits for a requested copy, and for the next node after a failure.
    let recent = &observed.image_copies;
    if may_scan || !Arc::ptr_eq(&memory.recent, recent) {
        memory.copies = wanted_copies(state, observed);
        memory.recent = recent.clone();
    }
    for call in &memory.copies {
        decisions.run(call.clone());
    }

    let expiries = recent.requests.values().map(|at| at.after(REQUEST_TTL));
    let retries = recent
        .failures
        .values()
        .map(|failure| failure.at.after(RETRY_AFTER));
    if let Some(at) = expiries
        .chain(retries)
        .filter(|at| *at > observed.now)
        .min()
    {
        decisions.wake(at);
    }
}

fn wanted_copies(state: &State, observed: &Observations) -> Vec<Call> {
    let recent = &observed.image_copies;
    let own = cluster_only(state);
    let mut images = for_failover(state);
    for image in recent.requests.keys() {
        images.entry(*image).or_default();
    }

    let mut wanted = Vec::new();
    for (&image, services) in &images {
        let placement = Placement {
            state,
            seen: &observed.liveness,
            image,
            services,
        };
        let is_running = |node| {
            observed
                .calls
                .get(&CallId::CopyImage(image, node))
                .is_some()
        };
        let has_registry = !own.contains_key(&image) && !recent.requests.contains_key(&image);
        let is_useless = |node| {
            has_registry
                && !state
                    .node(node)
                    .is_some_and(|node| placement.is_useful_on(node))
        };
        let attempt = |node| match recent.failures.get(&(image, node)) {
            _ if is_useless(node) => Some(Attempt::Failed),
            Some(failure) if observed.now.since(failure.at) < RETRY_AFTER => Some(Attempt::Failed),
            _ if is_running(node) => Some(Attempt::Running),
            failure => failure.map(|_| Attempt::Due),
        };

        let mut targets = placement.targets(&attempt);
        // After an election, a node that has not reported yet may have the second copy.
        if !targets.is_empty() && !placement.is_known() {
            targets.retain(|node| attempt(*node) == Some(Attempt::Running));
        }
        wanted.extend(targets.into_iter().map(|node| Call::CopyImage(image, node)));
    }
    wanted
}

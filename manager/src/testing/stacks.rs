//! Lets the simulation act as the client of a stack's releases.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::spec::ServiceSpec;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{ReleaseMember, ReleasePhase};

use crate::record::stacks::{read_member, write_phase};
use crate::stacks::requests::{self, ClientStep};
use crate::stacks::{history, refresh, rollback};
use crate::state::stacks::{ReleaseSpec, Staged};
use crate::state::{Change, State};

/// The client of one release.
#[derive(Clone, Copy, Debug)]
pub struct ReleaseClient {
    /// The name of its stack.
    pub stack: &'static str,
    /// The ID of its release.
    pub id: RequestId,
}

impl ReleaseClient {
    /// Queues a deploy.
    pub fn deploy(
        self,
        state: &State,
        members: Vec<ReleaseMember>,
        atomic: bool,
        now: ClusterTime,
    ) -> Vec<Change> {
        let spec = ReleaseSpec {
            stack: self.stack.to_owned(),
            atomic,
            members: members.into_iter().map(read_member).collect(),
            ..ReleaseSpec::default()
        };
        requests::queue(state, self.id, spec, now)
    }

    /// Queues a rollback, if there is a release to return to.
    pub fn roll_back(self, state: &State, now: ClusterTime) -> Option<Vec<Change>> {
        let target = rollback::target(state, self.stack, 0).ok()?;
        let spec = ReleaseSpec {
            rollback_to: Some(target.number),
            atomic: false,
            refreshes: None,
            ..target.spec.clone()
        };
        Some(requests::queue(state, self.id, spec, now))
    }

    /// Queues the release that follows when `service` has got the data of another, if the stack has a release in force.
    pub fn refresh(self, state: &State, service: &str, now: ClusterTime) -> Option<Vec<Change>> {
        refresh::in_force(state, self.stack)?;
        let spec = ReleaseSpec {
            stack: self.stack.to_owned(),
            refreshes: Some(service.to_owned()),
            ..ReleaseSpec::default()
        };
        Some(requests::queue(state, self.id, spec, now))
    }

    /// Renews the lease, if that is due.
    pub fn renew(self, state: &State, now: ClusterTime) -> Option<Change> {
        self.step(state, ClientStep::Renew, now)
    }

    /// Hands new specs of existing services to the leader, if the release has its turn and has not done so yet. Each may be
    /// tried again `retries` times, if it is a migration.
    pub fn submit(
        self,
        state: &State,
        specs: Vec<ServiceSpec>,
        retries: u32,
        now: ClusterTime,
    ) -> Option<Vec<Change>> {
        let release = state.release_with(self.stack, self.id)?;
        let last = requests::submit(state, release, u32::try_from(specs.len()).ok(), now)?;

        let mut changes = Vec::new();
        for (position, spec) in (0..).zip(specs) {
            let old = state.service_named(&spec.name)?;
            let staged = Staged {
                id: old.id,
                base: Some(old.revision),
                spec: Arc::new(spec),
                login: None,
                why: String::new(),
                retries,
                retry_delay: Duration::from_secs(1),
            };
            changes.push(requests::stage(self.id, position, staged));
        }
        changes.push(last);
        Some(changes)
    }

    /// Leaves, as after SIGINT.
    pub fn cancel(self, state: &State, now: ClusterTime) -> Option<Change> {
        self.step(state, ClientStep::Finish(""), now)
    }

    /// Returns the phase of the release, if it is recorded.
    pub fn phase(self, state: &State) -> Option<ReleasePhase> {
        Some(write_phase(state.release_with(self.stack, self.id)?.phase))
    }

    /// Returns the numbers in the history of its stack.
    pub fn history(self, state: &State) -> Vec<u64> {
        history::of(state, self.stack)
            .iter()
            .map(|release| release.number)
            .collect()
    }

    fn step(self, state: &State, step: ClientStep<'_>, now: ClusterTime) -> Option<Change> {
        requests::advance(state, state.release_with(self.stack, self.id)?, step, now)
    }
}

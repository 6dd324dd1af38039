//! Lets the simulation act as the client of a stack's releases.

use skep_proto::ids::RequestId;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{ReleaseMember, ReleasePhase};

use crate::record::stacks::{read_member, write_phase};
use crate::stacks::requests::{self, ClientStep};
use crate::stacks::{history, rollback};
use crate::state::stacks::ReleaseSpec;
use crate::state::{Operation, State};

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
    ) -> Vec<Operation> {
        let spec = ReleaseSpec {
            stack: self.stack.to_owned(),
            atomic,
            members: members.into_iter().map(read_member).collect(),
            ..ReleaseSpec::default()
        };
        requests::queue(state, self.id, spec, now)
    }

    /// Queues a rollback, if there is a release to return to.
    pub fn roll_back(self, state: &State, now: ClusterTime) -> Option<Vec<Operation>> {
        let target = rollback::target(state, self.stack, 0).ok()?;
        let spec = ReleaseSpec {
            rollback_to: Some(target.number),
            atomic: false,
            ..target.spec.clone()
        };
        Some(requests::queue(state, self.id, spec, now))
    }

    /// Renews the lease, if that is due.
    pub fn renew(self, state: &State, now: ClusterTime) -> Option<Operation> {
        self.step(state, ClientStep::Renew, now)
    }

    /// Says that all changes have been made, and then that the client has finished.
    pub fn finish(self, state: &State, now: ClusterTime) -> Option<Operation> {
        let is_submitted = state.release_with(self.stack, self.id)?.submitted;
        self.step(
            state,
            if is_submitted {
                ClientStep::Finish("")
            } else {
                ClientStep::Submit
            },
            now,
        )
    }

    /// Says that the deploy has failed.
    pub fn fail(self, state: &State, now: ClusterTime) -> Option<Operation> {
        self.step(state, ClientStep::Finish("a dependency failed"), now)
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

    fn step(self, state: &State, step: ClientStep<'_>, now: ClusterTime) -> Option<Operation> {
        requests::advance(state, state.release_with(self.stack, self.id)?, step, now)
    }
}

//! The simulation's runner: it commits the leader's proposals, and has simulated nodes and a simulated CA serve its calls.

use std::collections::BTreeMap;

use skep_manager::record::{decode_entry, encode_entry};
use skep_manager::state::Change;
use skep_manager::testing::{Call, CallError, CallId, ErrorKind, Output, Proposal};
use skep_proto::ids::NodeId;

use super::World;
use super::leader::{Kind, Leader};
use super::links::Host;

/// How a call ends, or `None` while it goes on.
pub(super) type Response = Option<Result<Output, CallError>>;

/// The calls that a leader has started and not cancelled.
pub(super) type RunningCalls = BTreeMap<CallId, Call>;

pub(super) fn failure(kind: ErrorKind, message: &str) -> Response {
    Some(Err(CallError::new(kind, message)))
}

impl World {
    /// Takes each running call one tick further.
    pub(super) fn serve_calls(&mut self, number: u64, leader: &mut Leader) {
        for (id, call) in leader.calls.clone() {
            let response = match &call {
                Call::Pull(pull) => self.pull(number, *pull),
                Call::Volumes(node, request) => self.serve_volumes(number, *node, request),
                Call::Move(record, step) => self.serve_move(number, leader, record, *step),
                Call::Standby(id, step) => self.serve_standby(number, *id, *step),
                Call::BuildProxyTable
                | Call::CheckRenewals
                | Call::CleanChallenges
                | Call::ResolveHosts(_) => None,
                Call::SyncRecords(_, target) => self.sync_records(number, target),
                Call::MoveAddress { holder, .. } => self.move_address(number, *holder),
                Call::FindImageVolumes(_) => Some(Ok(Output::ImageVolumes(false))),
                Call::SyncProxy(node) => self.sync_proxy(number, leader, *node),
                Call::Certificate(..) => self.issue_certificate(number),
                Call::Backup { call, .. } => self.serve_backup(number, call),
                Call::CopyImage(..)
                | Call::DeleteCopies(..)
                | Call::SampleCpu
                | Call::PlanRebalance
                | Call::Notify(..)
                | Call::Ping(..) => failure(ErrorKind::Other, "no world has this feature"),
            };
            if let Some(result) = response {
                leader.calls.remove(&id);
                leader.decider.call_ended(&id, result, self.time(number).0);
                leader.look = true;
            }
        }
    }

    /// Whether a machine answers a manager's call now.
    pub(super) fn reaches(&self, number: u64, node: NodeId) -> bool {
        let runs = self
            .machines
            .get(&node)
            .is_some_and(|machine| machine.runs(self.now));
        runs && self
            .links
            .converse(Host::Manager(number), Host::Machine(node))
    }

    pub(super) fn commit_proposal(&mut self, number: u64, leader: &mut Leader, proposal: Proposal) {
        let (time, wall) = self.time(number);
        for mut entry in proposal.entries {
            (entry.time, entry.wall) = (time, wall);
            self.plant_scheduling_bug(&mut entry);
            self.plant_routing_bug(&mut entry);

            let stored = decode_entry(&encode_entry(&entry)).unwrap();
            entry.changes.sort_by_key(Change::applies_last);
            assert_eq!(stored, entry);
            self.propose(
                number,
                leader,
                entry,
                Kind::Decision(proposal.source.clone()),
            );
        }
    }
}

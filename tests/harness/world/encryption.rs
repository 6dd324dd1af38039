//! Worlds in which the user turns the encryption of all traffic on and off while everything fails, and invariant 32.
//!
//! A machine is in the stage that the cluster had at the index of its assignment, because the policy goes ahead of that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::state::{Change, Entry, State};
use skep_manager::testing::{encryption_policy, request_encryption};
use skep_proto::encryption::{EncryptionPolicy, EncryptionStage};
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};

use super::World;
use super::leader::{Kind, Leader};
use crate::check::{Check, InvariantViolation};

/// Ticks after the world has settled in which the last change must end.
const LAST_CHANGE: u64 = 100;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EncryptionBug {
    /// The leader takes a stage as confirmed by a node that has not got it.
    ConfirmsEarly,
}

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EncryptionSummary {
    /// How often the cluster reached the stage `On`.
    pub turned_on: u64,
    /// How often it returned to `Off`.
    pub turned_off: u64,
    /// Ticks in which two nodes that were up were in different stages.
    pub mixed: u64,
}

#[derive(Default)]
pub(super) struct Oracle {
    bug: Option<EncryptionBug>,
    /// The stages that were committed, by the index of their entry.
    stages: BTreeMap<u64, EncryptionStage>,
    /// The nodes that have been up ever since they had the newest stage.
    in_step: BTreeSet<NodeId>,
    summary: EncryptionSummary,
}

/// Simulates one such world.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_encryption(
    seed: u64,
    bug: Option<EncryptionBug>,
) -> Result<EncryptionSummary, Vec<InvariantViolation>> {
    let mut world = World::with_encryption(seed, bug);
    world.simulate()?;

    for _ in 0..LAST_CHANGE {
        world.tick();
        world.verdict()?;
    }
    let ended = world.last_change_has_ended();
    world.note(32, ended);
    world.verdict()?;
    Ok(world.encryption.unwrap_or_default().summary)
}

impl Oracle {
    /// Follows a committed entry.
    pub(super) fn observe(&mut self, state: &State) {
        let is_up = |node: &Arc<Node>| node.status.state == NodeState::Up;
        self.in_step.retain(|id| state.node(*id).is_some_and(is_up));

        let EncryptionPolicy { version, stage, .. } = encryption_policy(state);
        if stage != self.stage_at(u64::MAX) {
            self.stages.insert(version, stage);
            self.summary.turned_on += u64::from(stage == EncryptionStage::On);
            self.summary.turned_off += u64::from(stage == EncryptionStage::Off);
        }
    }

    fn stage_at(&self, index: u64) -> EncryptionStage {
        let last = self.stages.range(..=index).next_back();
        last.map(|(_, stage)| *stage).unwrap_or_default()
    }
}

/// Returns the changes with which nodes report that they have WireGuard.
fn describe_kernels(state: &State) -> Vec<Change> {
    let lacking = state
        .nodes()
        .filter(|node| !node.description.network.wireguard);
    let changes = lacking.map(|node| {
        let mut node = Node::clone(node);
        node.description.network.wireguard = true;
        Change::PutNode(Arc::new(node))
    });
    changes.collect()
}

impl World {
    pub(super) fn with_encryption(seed: u64, bug: Option<EncryptionBug>) -> Self {
        let mut world = Self::new(seed, None);
        world.encryption = Some(Oracle {
            bug,
            ..Oracle::default()
        });
        world
    }

    /// Passes on what the nodes have confirmed, and perhaps changes the setting, also in the middle of a change.
    pub(super) fn change_encryption(&mut self, number: u64, leader: &mut Leader) {
        let Some(oracle) = &self.encryption else {
            return;
        };
        let state = self.state(number);
        let policy = encryption_policy(&state);
        let is_eager = oracle.bug == Some(EncryptionBug::ConfirmsEarly);
        leader.confirm_encryption(policy.version, is_eager);
        if !self.faults || leader.proposed(Kind::Encryption) {
            return;
        }

        let mut changes = describe_kernels(&state);
        if changes.is_empty() && self.rng.in_thousand(40) {
            let requests = [true, false].map(|enabled| request_encryption(&state, enabled));
            changes.extend(requests.into_iter().flatten());
        }
        if !changes.is_empty() {
            let (time, wall) = self.time(number);
            let entry = Entry {
                time,
                wall,
                changes,
                ..Entry::default()
            };
            self.propose(number, leader, entry, Kind::Encryption);
        }
    }

    /// Checks that each node that stays up accepts what the others send.
    pub(super) fn check_encryption(&mut self) {
        let Some(oracle) = &mut self.encryption else {
            return;
        };
        let newest = oracle.stages.keys().next_back().copied().unwrap_or(0);
        let up = self.newest.nodes();
        let up = up.filter(|node| node.status.state == NodeState::Up);

        let mut stages = Vec::new();
        for machine in up.filter_map(|node| self.machines.get(&node.id)) {
            if machine.assignment_index() >= newest {
                oracle.in_step.insert(machine.node);
            }
            if oracle.in_step.contains(&machine.node) {
                stages.push((machine.node, oracle.stage_at(machine.assignment_index())));
            }
        }
        oracle.summary.mixed += u64::from(stages.windows(2).any(|pair| pair[0].1 != pair[1].1));
        self.note(32, all_accept_each_other(&stages));
    }

    fn last_change_has_ended(&self) -> Check {
        let stage = encryption_policy(&self.newest).stage;
        // Asking for what the nodes do changes nothing only if that is the setting.
        let is_wanted = request_encryption(&self.newest, stage.sends_encrypted()).is_none();
        if stage.accepts_both() || !is_wanted {
            return Err(format!("the cluster stays in the stage {stage:?}"));
        }
        Ok(())
    }
}

fn all_accept_each_other(stages: &[(NodeId, EncryptionStage)]) -> Check {
    for (sender, sends) in stages {
        let drops = |(_, stage): &&(NodeId, EncryptionStage)| {
            !stage.accepts_both() && stage.sends_encrypted() != sends.sends_encrypted()
        };
        if let Some((receiver, stage)) = stages.iter().find(drops) {
            return Err(format!(
                "{receiver} in the stage {stage:?} drops what {sender} sends in the stage {sends:?}"
            ));
        }
    }
    Ok(())
}

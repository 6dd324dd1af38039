//! The maintenance turns. Each node keeps its last one, so that a client can read the result. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use skep_proto::ids::{NodeId, RequestId, ServiceId, TaskId};
use skep_proto::time::ClusterTime;

use super::{Mark, State};

/// How a node is taken out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// Its containers keep running.
    DaemonRestart,
    /// It comes back, and there is time to move tasks first.
    Reboot,
    /// It comes back, but nothing is moved first: a drill, or a shutdown without a turn.
    Outage,
    /// Its tasks leave, and its daemon keeps running.
    Drain,
    /// It is drained, and leaves the cluster.
    Removal,
}

/// In the order in which a turn passes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum TurnPhase {
    Queued,
    Evacuating,
    /// It waits for its client, which may have exited.
    Ready,
    /// Its client waits for the last check.
    Claimed,
    /// The node may stop at any moment, or has.
    Granted,
    /// The work is done, and the node and the services have yet to serve again.
    Recovering,
    Succeeded,
    Failed,
}

/// A node's request to be taken out, and how far it has got.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Turn {
    pub(crate) node: NodeId,
    pub(crate) id: RequestId,
    /// The log index of the last change to the node's record; 0 for its first.
    pub(crate) version: u64,
    pub(crate) stop: Stop,
    pub(crate) force: bool,
    pub(crate) phase: TurnPhase,
    pub(crate) timeout: Duration,
    pub(crate) requested: ClusterTime,
    /// When the phase fails.
    pub(crate) deadline: ClusterTime,
    /// That of the machine when the turn was granted, if its daemon reports one.
    pub(crate) boot_id: Option<String>,
    /// The services on the node whose image declares a volume.
    pub(crate) with_image_volumes: BTreeSet<ServiceId>,
    /// The last task of each service that the evacuation has tried to move.
    pub(crate) moves: BTreeMap<ServiceId, TaskId>,
    /// How many slots of each service served when the turn was granted.
    pub(crate) served: BTreeMap<ServiceId, u32>,
    /// Why it has failed.
    pub(crate) error: String,
}

impl Turn {
    pub(crate) fn is_open(&self) -> bool {
        self.phase < TurnPhase::Succeeded
    }

    /// Only one turn at a time is active.
    pub(crate) fn is_active(&self) -> bool {
        self.is_open() && self.phase != TurnPhase::Queued
    }

    /// Returns the text for its node's status.
    pub(crate) fn status(&self) -> Option<String> {
        self.is_open()
            .then(|| format!("maintenance: {}", self.stage()))
    }

    /// Returns its phase as users see it.
    pub(super) fn stage(&self) -> &'static str {
        match self.phase {
            TurnPhase::Queued => "queued",
            TurnPhase::Evacuating | TurnPhase::Ready | TurnPhase::Claimed => "preparing",
            TurnPhase::Granted => "in progress",
            TurnPhase::Recovering => "recovering",
            TurnPhase::Succeeded => "succeeded",
            TurnPhase::Failed => "ended",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Turns {
    last: OrdMap<NodeId, Arc<Turn>>,
    /// The node whose turn is active.
    pub(super) active: Option<NodeId>,
}

impl State {
    pub(crate) fn turn(&self, node: NodeId) -> Option<&Arc<Turn>> {
        self.turns.last.get(&node)
    }

    pub(crate) fn turns(&self) -> impl Iterator<Item = &Arc<Turn>> {
        self.turns.last.values()
    }

    pub(crate) fn active_turn(&self) -> Option<&Arc<Turn>> {
        self.turn(self.turns.active?)
    }

    /// Returns the node that is being prepared for a reboot, or reboots. New tasks avoid it.
    pub(crate) fn evacuated_node(&self) -> Option<NodeId> {
        let turn = self.active_turn()?;
        (turn.stop == Stop::Reboot && turn.phase <= TurnPhase::Granted).then_some(turn.node)
    }

    /// Returns the node whose tasks may stop at any moment, so that nothing else may count on them.
    pub(crate) fn rebooting_node(&self) -> Option<NodeId> {
        let turn = self.active_turn()?;
        self.evacuated_node()
            .filter(|_| turn.phase >= TurnPhase::Ready)
    }

    /// Returns by when a node that was stopped in its turn is expected back.
    pub(crate) fn expected_back(&self, node: NodeId) -> Option<ClusterTime> {
        let turn = self.active_turn().filter(|turn| turn.node == node)?;
        (turn.phase >= TurnPhase::Granted && turn.stop != Stop::Removal).then_some(turn.deadline)
    }

    pub(super) fn load_turn(&mut self, turn: Arc<Turn>) {
        self.turns.active.take_if(|node| *node == turn.node);
        if turn.is_active() {
            self.turns.active = Some(turn.node);
        }
        self.turns.last.insert(turn.node, turn);
    }

    pub(super) fn forget_turn(&mut self, node: NodeId) {
        self.turns.last.remove(&node);
        if self
            .turns
            .active
            .take_if(|active| *active == node)
            .is_some()
        {
            self.mark(Mark::Cluster);
        }
    }
}

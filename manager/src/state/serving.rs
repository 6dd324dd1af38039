//! Whether a task serves, from the stored evidence about it and its node. Pure.
//!
//! Routing, failover, rollouts, drills and the list of problems all ask [`State::serving`]. The leader gathers the
//! evidence in `leader::serving` and `leader::conditions`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::NodeState;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::State;

/// An impairment has consequences beyond routing and placement only after this long. Peers need 2 s to trust a path again.
const LASTING: Duration = Duration::from_secs(6);

/// The evidence against a node and its tasks, each with the time since when it holds.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeCondition {
    /// Its containers and those of its peers do not reach each other, and the fault is this node's.
    pub(crate) isolated: Option<ClusterTime>,
    /// The same, but the fault may as well be the peer's.
    pub(crate) separated: Option<ClusterTime>,
    /// It keeps disappearing.
    pub(crate) unsteady: Option<ClusterTime>,
    /// Its daemon is silent, and no beacon confirms that its standby process works.
    pub(crate) is_stalled: bool,
    /// The addresses of former backends to which its VIPs and DNS records still lead.
    pub(crate) stale_addresses: BTreeSet<Ipv4Addr>,
    /// The tasks whose exit its silent daemon has not reported.
    pub(crate) exited: BTreeMap<TaskId, ClusterTime>,
    /// The tasks that still route to a backend that is gone, or do not know a new one.
    pub(crate) outdated: BTreeMap<TaskId, ClusterTime>,
    /// The tasks that stop once a replacement runs on another node.
    pub(crate) moving: BTreeSet<TaskId>,
    /// The tasks that keep their connections for a moment when they are replaced. Its silent daemon cannot stop them.
    pub(crate) open: BTreeSet<TaskId>,
}

/// Whether a task serves its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Serving {
    Yes,
    /// It runs, but requests to it may fail.
    Impaired(Impairment),
    No,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Impairment {
    pub(crate) cause: Cause,
    pub(crate) since: ClusterTime,
}

/// See [`NodeCondition`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    Isolated,
    Outdated,
    Separated,
    Unsteady,
    /// Only the list of problems has this one. It changes neither routing nor placement.
    Returning,
}

impl Serving {
    /// Returns the impairment if it has this cause.
    pub(crate) fn impaired_by(self, cause: Cause) -> Option<Impairment> {
        match self {
            Self::Impaired(impairment) if impairment.cause == cause => Some(impairment),
            _ => None,
        }
    }

    /// Returns the impairment if some node cannot reach the task, whichever end is at fault.
    pub(crate) fn cut_off(self) -> Option<Impairment> {
        self.impaired_by(Cause::Isolated)
            .or(self.impaired_by(Cause::Separated))
    }

    /// Whether it runs, and other nodes may reach it.
    pub(crate) fn is_reachable(self) -> bool {
        self != Self::No && self.impaired_by(Cause::Isolated).is_none()
    }
}

impl Impairment {
    /// From when it is more than a short pause.
    pub(crate) fn lasting_at(self) -> ClusterTime {
        self.since.after(LASTING)
    }

    /// Describes it, to follow the name of a task on `host`.
    pub(crate) fn describe(self, host: &str) -> String {
        let fault = match self.cause {
            Cause::Isolated => "whose containers the other nodes cannot reach",
            Cause::Outdated => {
                "which gets no updates, so it does not know the current tasks of its networks"
            }
            Cause::Separated => "whose containers another node cannot reach",
            Cause::Unsteady => "which keeps going down",
            Cause::Returning => "which was down and is not fully back",
        };
        format!("runs on {host}, {fault}")
    }
}

impl State {
    pub(crate) fn serving(&self, task: &Task) -> Serving {
        let Some(node) = task
            .node
            .filter(|_| self.is_backend(task) && self.unreported_exit(task).is_none())
        else {
            return Serving::No;
        };
        self.impairment_on(node, task)
            .map_or(Serving::Yes, Serving::Impaired)
    }

    /// Returns the worst of what impairs a task on a node, or would if it were placed there.
    pub(crate) fn impairment_on(&self, node: NodeId, task: &Task) -> Option<Impairment> {
        let condition = self.conditions.get(&node)?;
        let needs_peers = !task.attachments.is_empty();
        let evidence = [
            (Cause::Isolated, condition.isolated.filter(|_| needs_peers)),
            (Cause::Outdated, condition.outdated.get(&task.id).copied()),
            (
                Cause::Separated,
                condition.separated.filter(|_| needs_peers),
            ),
            (Cause::Unsteady, condition.unsteady),
        ];
        evidence.into_iter().find_map(|(cause, since)| {
            Some(Impairment {
                cause,
                since: since?,
            })
        })
    }

    /// Whether a task is meant to get connections, as far as its node's last report goes.
    ///
    /// A task that was lost with its node serves until its replacement runs: if the node has returned, if peers still reach
    /// it, or if it is down only for a disk fault.
    fn is_backend(&self, task: &Task) -> bool {
        let node = task.node.and_then(|id| self.nodes.get(&id));
        let Some(node) = node.filter(|_| task.status.state == TaskState::Running) else {
            return false;
        };
        if !(TaskState::Running..TaskState::Remove).contains(&task.desired) {
            return false;
        }

        let is_wanted = task.desired == TaskState::Running;
        let stands_in = || {
            let times = self.times(task.id);
            times.lost && !times.drained && !self.has_run_since(task)
        };
        if node.status.state == NodeState::Up {
            return is_wanted || stands_in();
        }

        let is_replica = matches!(task.slot, Slot::Replica(_));
        let answers =
            self.serving.contains_key(&node.id) && (is_wanted || is_replica && stands_in());
        let lacks_only_disk =
            !node.description.disk_fault.is_empty() && is_replica && !self.has_run_since(task);
        task.lease_end.is_none() && (answers || lacks_only_disk)
    }

    /// Returns since when a task on a silent node is known to have exited.
    pub(crate) fn unreported_exit(&self, task: &Task) -> Option<ClusterTime> {
        self.conditions
            .get(&task.node?)?
            .exited
            .get(&task.id)
            .copied()
    }

    /// Whether the daemon of a task has been silent since before `end`, so that the task may not have run until then.
    pub(crate) fn is_unconfirmed_at(&self, task: &Task, end: ClusterTime) -> bool {
        let silent_since = task.node.and_then(|node| self.serving_since(node));
        silent_since.is_some_and(|since| since <= end)
    }

    /// Whether a task is being replaced because it does not serve where it is.
    pub(crate) fn is_evacuated(&self, task: &Task) -> bool {
        let condition = task.node.and_then(|node| self.conditions.get(&node));
        condition.is_some_and(|condition| condition.moving.contains(&task.id))
    }

    pub(crate) fn condition(&self, node: NodeId) -> Option<&NodeCondition> {
        self.conditions.get(&node).map(AsRef::as_ref)
    }

    pub(crate) fn is_isolated(&self, node: NodeId) -> bool {
        self.condition(node)
            .is_some_and(|condition| condition.isolated.is_some())
    }

    pub(crate) fn conditions(&self) -> impl Iterator<Item = (NodeId, &Arc<NodeCondition>)> {
        self.conditions
            .iter()
            .map(|(node, condition)| (*node, condition))
    }

    /// Returns since when a node is known to serve although its daemon is silent.
    pub(crate) fn serving_since(&self, node: NodeId) -> Option<ClusterTime> {
        self.serving.get(&node).copied()
    }

    pub(crate) fn serving_nodes(&self) -> impl Iterator<Item = (NodeId, ClusterTime)> {
        self.serving.iter().map(|(node, since)| (*node, *since))
    }
}

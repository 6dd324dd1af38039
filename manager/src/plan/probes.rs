//! What the leader concludes from the nodes' probes of each other. The reports are never logged. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::TaskState;

use crate::state::State;

/// What the probes of one node have found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ProbeReport {
    pub(crate) unreachable: Vec<NodeId>,
    pub(crate) lossy: Vec<NodeId>,
    /// The nodes that answer only small probes.
    pub(crate) narrow: Vec<NodeId>,
    /// Tasks on other nodes that have never answered.
    pub(crate) silent_tasks: Vec<TaskId>,
    /// Tasks on other nodes whose standby process says that they have exited.
    pub(crate) exited: Vec<TaskId>,
    /// Its probes fail, and nothing arrives from any other node.
    pub(crate) hears_nobody: bool,
    pub(crate) has_slow_disk: bool,
    pub(crate) memory: Option<MemoryPressure>,
}

/// A node's lack of memory, with the container that grew and the one that was killed. Either may be empty.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct MemoryPressure {
    pub(crate) grown: String,
    pub(crate) killed: String,
}

/// The reports that are not empty.
pub(crate) type ProbeReports = BTreeMap<NodeId, ProbeReport>;

impl ProbeReport {
    /// Returns the nodes whose containers should answer, and do not.
    pub(crate) fn unreached<'a>(&'a self, state: &'a State) -> impl Iterator<Item = NodeId> + 'a {
        self.unreachable
            .iter()
            .copied()
            .chain(self.never_reached(state))
    }

    /// Returns those of them that only the leader can tell from nodes whose containers ignore pings.
    pub(crate) fn never_reached<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = NodeId> + 'a {
        self.silent_tasks
            .iter()
            .filter_map(|task| node_if_it_answers(state, *task))
    }
}

/// Returns the node of a running task that cannot ignore pings.
fn node_if_it_answers(state: &State, id: TaskId) -> Option<NodeId> {
    let task = state.task(id)?;
    let container = &state.template(task.service, task.template)?.container;
    let may_ignore = container.privileges.may_configure_network()
        || container
            .sysctls
            .contains_key("net.ipv4.icmp_echo_ignore_all");
    let runs = (task.status.state, task.desired) == (TaskState::Running, TaskState::Running);
    task.node.filter(|_| runs && !may_ignore)
}

/// The pairs of nodes between which probes fail. A probe needs both directions, so it does not say which end is at fault.
#[derive(Default)]
pub(crate) struct FaultyPaths(BTreeMap<NodeId, BTreeSet<NodeId>>);

impl FaultyPaths {
    /// Takes the peers that `blamed` finds in each report, where both ends satisfy `counts`.
    pub(crate) fn of(
        reports: &ProbeReports,
        blamed: &dyn Fn(&ProbeReport) -> Vec<NodeId>,
        counts: &dyn Fn(NodeId) -> bool,
    ) -> Self {
        let mut paths = Self::default();
        for (&node, report) in reports.iter().filter(|(node, _)| counts(**node)) {
            for peer in blamed(report).into_iter().filter(|peer| counts(*peer)) {
                paths.0.entry(node).or_default().insert(peer);
                paths.0.entry(peer).or_default().insert(node);
            }
        }
        paths
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.keys().copied()
    }

    pub(crate) fn peers(&self, node: NodeId) -> impl Iterator<Item = NodeId> {
        self.0.get(&node).into_iter().flatten().copied()
    }

    pub(crate) fn count(&self, node: NodeId) -> usize {
        self.0.get(&node).map_or(0, BTreeSet::len)
    }
}

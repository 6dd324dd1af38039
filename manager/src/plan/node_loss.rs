//! Detects mass node loss. If more than half of the workers go silent at once, the managers' network is the more likely
//! cause, so their tasks are rescheduled one node at a time. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState, Role};
use skep_proto::time::ClusterTime;

use crate::state::State;

/// Time without a heartbeat after which a node is down, if the state has no cluster object.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// The explanation in the status of a node whose tasks wait for their turn.
pub(super) const REASON: &str = "more than half of the workers stopped responding at once, which suggests a network fault: \
    their tasks are replaced one node at a time";

/// Returns how long a node must be silent to be down. This is also the window in which failures count as simultaneous,
/// and the interval between the nodes' turns.
pub(crate) fn period(state: &State) -> Duration {
    state
        .cluster()
        .map_or(DOWN_AFTER, |cluster| cluster.spec.down_after)
}

/// Returns the nodes that went down in a mass loss, each with the time from which its tasks are rescheduled: the first
/// immediately, each later one a period after the previous. Drained nodes have no tasks to lose and do not count.
pub(super) fn eviction_times(state: &State) -> BTreeMap<NodeId, ClusterTime> {
    let takes_tasks = |node: &&Arc<Node>| !node.spec.availability.drains();
    let mut down: Vec<&Arc<Node>> = state.down_nodes().filter(takes_tasks).collect();
    let mut turns = BTreeMap::new();
    // Usually no node is down, and the others need not be counted.
    if down.is_empty() {
        return turns;
    }
    down.sort_by_key(|node| (node.status.since, node.id));
    let up = state.nodes().filter(takes_tasks);
    let up: Vec<&Arc<Node>> = up
        .filter(|node| node.status.state == NodeState::Up)
        .collect();
    let came_last = up.iter().map(|node| node.status.since).max();
    let (period, working) = (period(state), workers(&up));
    let mut later = down.as_slice();
    while let [first, others @ ..] = later {
        let begin = first.status.since;
        let at_once = later.partition_point(|node| node.status.since.since(begin) <= period);
        let (within, after) = later.split_at(at_once);
        // It stays a mass loss after some nodes have returned, because the others are then about to.
        let was = within.iter().any(|node| node.status.paced);
        if !was && workers(within) <= working.saturating_add(workers(after)) {
            later = others;
            continue;
        }
        let periods =
            |number: usize| period.saturating_mul(u32::try_from(number).unwrap_or(u32::MAX));
        // Postpone all turns while nodes are returning, for at most the time that it would take to reschedule all.
        let calm = came_last
            .filter(|at| *at > begin)
            .map_or(begin, |at| at.after(period));
        let calm = calm.min(begin.after(periods(at_once.saturating_add(working))));
        let numbered = within.iter().enumerate();
        turns.extend(numbered.map(|(number, node)| (node.id, calm.after(periods(number)))));
        later = after;
    }
    turns
}

/// Counts only workers: managers are on the managers' side of any partition.
fn workers(nodes: &[&Arc<Node>]) -> usize {
    nodes
        .iter()
        .filter(|node| node.spec.role == Role::Worker)
        .count()
}

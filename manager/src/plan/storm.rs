//! Tells a storm from the loss of nodes: when more than half of the workers fall silent at once, it is
//! more likely the managers' network. Then their tasks are replaced one node at a time. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::{Node, NodeState, PACED_SUFFIX, Role};
use skep_proto::time::ClusterTime;

use super::level;
use crate::state::State;

/// Silence after which a node is down, for a state that has no cluster object.
const DOWN_AFTER: Duration = Duration::from_secs(3);

/// The explanation in the status of a node whose tasks wait for their turn.
pub(super) fn reason(state: &State) -> &'static str {
    match level::reached(state, Feature::PacedNodes) {
        Ok(()) => {
            "more than half of the workers stopped responding at once, which suggests a network fault: their tasks \
             are replaced one node at a time"
        }
        Err(_) => PACED_SUFFIX,
    }
}

/// How long a node must be silent to be down: also the time within which falling silent is "at once", and
/// from one node's turn to the next.
pub(super) fn period(state: &State) -> Duration {
    state
        .cluster()
        .map_or(DOWN_AFTER, |cluster| cluster.spec.down_after)
}

/// Nodes that fell silent in a storm, with the time from which on their tasks are replaced: the first at
/// once, each later one a period after the one before. A drained node has no tasks to lose and does not count.
pub(super) fn turns(state: &State) -> BTreeMap<NodeId, ClusterTime> {
    let takes_tasks = |node: &&Arc<Node>| !node.spec.availability.drains();
    let mut down: Vec<&Arc<Node>> = state.down_nodes().filter(takes_tasks).collect();
    let mut turns = BTreeMap::new();
    // Nearly always none is down: then the others need not be counted.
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
        // It stays a storm when some are back: that is when the others are about to be.
        let was = within.iter().any(|node| node.status.paced);
        if !was && workers(within) <= working.saturating_add(workers(after)) {
            later = others;
            continue;
        }
        let periods =
            |number: usize| period.saturating_mul(u32::try_from(number).unwrap_or(u32::MAX));
        // Nobody has its turn while nodes come back, for as long as it would take to replace all.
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

/// Managers are on the managers' side of any network.
fn workers(nodes: &[&Arc<Node>]) -> usize {
    nodes
        .iter()
        .filter(|node| node.spec.role == Role::Worker)
        .count()
}

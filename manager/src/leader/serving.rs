//! Decides which silent nodes still serve: their daemon is stopped or frozen, but their containers answer. Pure.
//!
//! The result is stored, because the networks' views follow from the state alone, and so that a new leader continues. The
//! tasks of such a node keep their traffic until a replacement runs, and are replaced only after the grace of a daemon restart.
//! A daemon that has announced its restart needs no peer's report for that time.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;
use skep_proto::task::Task;

use crate::decision::{Decisions, Observations};
use crate::plan::{RESTART_GRACE, SessionState, Unresponsive, node_loss};
use crate::state::{Change, Entry, State};

/// Limits the response to a heartbeat. The nodes beyond it fail over as dead ones do.
const MAX_SILENT_NODES: usize = 256;

/// Returns the nodes that peers are to be asked about.
pub(crate) fn silent_nodes(state: &State, observed: &Observations) -> Vec<NodeId> {
    let recorded = state.serving_nodes().map(|(node, _)| node);
    let others = observed.unresponsive.keys().copied().filter(|node| {
        is_silent(observed, *node) && !state.is_down(*node) && state.serving_since(*node).is_none()
    });
    // Its network may return without its daemon. Peers probe its tasks until those are replaced.
    let down = state.down_nodes().map(|node| node.id).filter(|node| {
        let is_probed = |task: &Arc<Task>| state.endpoint(task).is_some();
        matches!(session(observed, *node), None | Some(SessionState::Silent))
            && state.serving_since(*node).is_none()
            && state.tasks_on(*node).any(is_probed)
    });
    recorded
        .chain(others)
        .chain(down)
        .take(MAX_SILENT_NODES)
        .collect()
}

fn is_silent(observed: &Observations, node: NodeId) -> bool {
    matches!(
        observed.unresponsive.get(&node),
        Some(Unresponsive::Stopped | Unresponsive::Overdue)
    )
}

fn session(observed: &Observations, node: NodeId) -> Option<SessionState> {
    observed.liveness.nodes.get(&node).map(|live| live.session)
}

/// Whether this leader has yet to hear from a node.
fn is_awaited(observed: &Observations, node: NodeId) -> bool {
    session(observed, node) == Some(SessionState::Away)
}

/// Whether a node's daemon has announced a restart, and its time for that is not over.
fn restarts(observed: &Observations, node: NodeId) -> bool {
    observed.unresponsive.get(&node) == Some(&Unresponsive::Stopped) && is_awaited(observed, node)
}

fn has_left(observed: &Observations, node: NodeId) -> bool {
    session(observed, node) == Some(SessionState::Left) || observed.shutting_down.contains(&node)
}

pub(super) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    let asked = silent_nodes(state, observed);
    if asked.is_empty() {
        return;
    }

    let up = state
        .nodes()
        .filter(|node| node.status.state == NodeState::Up && !is_silent(observed, node.id));
    let unreachable: BTreeSet<NodeId> = up
        .flat_map(|node| node.description.network.unreachable.iter().copied())
        .collect();
    // A new leader has yet to hear from the peers.
    let informed_at = observed
        .liveness
        .leading_since
        .after(node_loss::period(state));

    let mut changes = Vec::new();
    for node in asked {
        let since = state.serving_since(node);
        let grace = since.map(|since| since.after(RESTART_GRACE));
        let grace = grace.filter(|end| *end > observed.now);
        if let Some(end) = grace {
            decisions.wake(end);
        }

        let is_away =
            is_silent(observed, node) || state.is_down(node) || is_awaited(observed, node);
        let is_presumed = grace.is_some() || since.is_none() && restarts(observed, node);
        // One peer that reaches it is enough. The others avoid its tasks by themselves.
        let answers =
            observed.reached.contains(&node) || is_presumed && !unreachable.contains(&node);
        let serves = is_away && answers && !has_left(observed, node);
        match (since, serves) {
            (None, true) => changes.push(Change::SetServing(node, Some(observed.now))),
            (Some(_), false) if observed.now < informed_at => decisions.wake(informed_at),
            (Some(_), false) => changes.push(Change::SetServing(node, None)),
            _ => {}
        }
    }
    if !changes.is_empty() {
        decisions.propose("serving nodes", Entry::new(changes));
    }
}

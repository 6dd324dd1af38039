//! Finds the nodes whose daemons respond while their containers are cut off from those of their peers. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;

use super::{Conditions, responds};
use crate::decision::{Decisions, Observations};
use crate::plan::Unresponsive;
use crate::plan::probes::FaultyPaths;
use crate::state::{Serving, State};

/// Nothing probes a node that has lost all its backends, so no report means nothing. It is tried again after this long.
const RETRY_AFTER: Duration = Duration::from_secs(300);
/// Peers distrust a path for 2 s after it has returned, and report that with their next heartbeat.
const SETTLED_AFTER: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(super) struct Memory {
    /// When each isolated node was last blamed.
    blamed: BTreeMap<NodeId, ClusterTime>,
}

impl Memory {
    pub(super) fn examine(
        &mut self,
        state: &State,
        observed: &Observations,
        conditions: &mut Conditions,
        decisions: &mut Decisions,
    ) {
        let now = observed.now;
        let settled_at = |node| {
            state
                .node(node)
                .map(|node| node.status.since.after(SETTLED_AFTER))
        };
        let counts = |node| responds(state, observed, node) && settled_at(node) <= Some(now);
        let paths = FaultyPaths::of(
            &observed.probes,
            &|report| report.unreached(state).collect(),
            &counts,
        );
        if !observed.probes.is_empty()
            && let Some(at) = state
                .nodes()
                .filter_map(|node| settled_at(node.id))
                .filter(|at| *at > now)
                .min()
        {
            decisions.wake(at);
        }

        // The end of a path that has more faulty paths is at fault. Between equals, an earlier verdict stands.
        let isolated_since = |node| {
            state
                .condition(node)
                .and_then(|condition| condition.isolated)
        };
        let suspicion = |node| (paths.count(node), isolated_since(node).is_some());
        let is_at_fault = |node| {
            paths
                .peers(node)
                .all(|peer| suspicion(peer) <= suspicion(node))
                && paths
                    .peers(node)
                    .any(|peer| suspicion(peer) < suspicion(node))
        };
        let at_fault = Vec::from_iter(paths.nodes().filter(|node| is_at_fault(*node)));

        let earlier = std::mem::take(&mut self.blamed);
        self.blamed.extend(at_fault.iter().map(|node| (*node, now)));
        for (node, condition) in state.conditions() {
            let last = earlier.get(&node).copied().unwrap_or(now);
            if condition.isolated.is_some()
                && now.since(last) < RETRY_AFTER
                && (!is_probed(state, node)
                    || paths.count(node) == 0 && has_late_path(state, observed, node))
            {
                self.blamed.entry(node).or_insert(last);
                decisions.wake(last.after(RETRY_AFTER));
            }
        }
        for &node in self.blamed.keys() {
            conditions.entry(node).or_default().isolated = isolated_since(node).or(Some(now));
        }

        let is_blameless = |node: &NodeId| !self.blamed.contains_key(node);
        for node in paths.nodes().filter(is_blameless) {
            if paths.peers(node).any(|peer| is_blameless(&peer)) {
                let since = state
                    .condition(node)
                    .and_then(|condition| condition.separated);
                conditions.entry(node).or_default().separated = since.or(Some(now));
            }
        }
    }
}

/// Whether a faulty path of a node does not count only because a heartbeat is late. That is no repair.
fn has_late_path(state: &State, observed: &Observations, node: NodeId) -> bool {
    let is_late = |end| {
        !state.is_down(end) && observed.unresponsive.get(&end) == Some(&Unresponsive::Overdue)
    };
    let paths = FaultyPaths::of(
        &observed.probes,
        &|report| report.unreached(state).collect(),
        &|end| is_late(end) || responds(state, observed, end),
    );
    paths.peers(node).any(|peer| is_late(peer) || is_late(node))
}

/// Whether probes go to or from a node. All nodes probe the tasks on the ingress network.
fn is_probed(state: &State, node: NodeId) -> bool {
    state.uses_ingress()
        || state
            .tasks_on(node)
            .any(|task| !task.attachments.is_empty() && state.serving(task) != Serving::No)
}

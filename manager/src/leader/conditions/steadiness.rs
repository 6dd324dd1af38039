//! Finds the nodes that keep disappearing. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;

use super::Conditions;
use crate::decision::{Decisions, Observations};
use crate::state::State;

/// A node is unsteady if it disappears again within this time of its return, and until it has stayed for as long.
const STEADY_AFTER: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Memory {
    /// The nodes that have disappeared, with the time of their return if they are back.
    returns: BTreeMap<NodeId, Option<ClusterTime>>,
}

impl Memory {
    pub(super) fn examine(
        &mut self,
        state: &State,
        observed: &Observations,
        conditions: &mut Conditions,
        decisions: &mut Decisions,
    ) {
        // A silent daemon or an orderly shutdown costs no request.
        let is_gone = |node| {
            state.is_down(node)
                && state.serving_since(node).is_none()
                && !observed.shutting_down.contains(&node)
        };
        let unsteady_since = |node| {
            state
                .condition(node)
                .and_then(|condition| condition.unsteady)
        };

        let down = state.down_nodes().map(|node| node.id);
        for node in down.chain(state.conditions().map(|(node, _)| node)) {
            if is_gone(node) || unsteady_since(node).is_some() {
                self.returns.entry(node).or_default();
            }
        }

        self.returns.retain(|&node, returned| {
            let mut since = unsteady_since(node);
            if is_gone(node) {
                since = since.or(returned.take().map(|_| observed.now));
            } else {
                let steady_at = returned.get_or_insert(observed.now).after(STEADY_AFTER);
                if steady_at <= observed.now || state.node(node).is_none() {
                    return false;
                }
                decisions.wake(steady_at);
            }

            if since.is_some() {
                conditions.entry(node).or_default().unsteady = since;
            }
            true
        });
    }
}

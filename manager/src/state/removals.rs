//! The record of removed nodes. Pure.
//!
//! A node that was removed while disconnected is told so when it returns, and stops the tasks that other nodes have
//! taken over. A node that is neither listed here nor a member is merely unknown, and is not told that it was removed:
//! it may have joined after the backup that the cluster was restored from.

use skep_proto::ids::NodeId;

use super::State;

/// Number of removed nodes remembered; the oldest are forgotten first.
const REMOVALS_KEPT: usize = 1024;

impl State {
    /// Whether a node was removed from this cluster.
    pub fn was_removed(&self, id: NodeId) -> bool {
        self.removals.contains_key(&id) && !self.nodes.contains_key(&id)
    }

    /// Whether a node was removed after the entry `index`.
    pub(crate) fn has_removal_after(&self, index: u64) -> bool {
        self.removals.values().any(|removed| *removed > index)
    }

    pub(super) fn note_removal(&mut self, id: NodeId) {
        if !self.rules().records_removals() {
            return;
        }
        self.removals.insert(id, self.meta.index);
        if self.removals.len() > REMOVALS_KEPT {
            let all = self.removals.iter().map(|(id, index)| (*index, *id));
            if let Some((_, first)) = all.min() {
                self.removals.remove(&first);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use skep_proto::level::KNOWN;

    use super::*;
    use crate::builders;
    use crate::state::{Change, Entry};

    fn at_level(feature_level: u32) -> State {
        let cluster = crate::builders::cluster(feature_level);
        let mut state = State::default();
        change(&mut state, Change::PutCluster(Arc::new(cluster)));
        state
    }

    fn change(state: &mut State, change: Change) {
        let entry = Entry {
            changes: vec![change],
            ..Entry::default()
        };
        let index = state.applied().saturating_add(1);
        assert_eq!(state.apply(index, &entry).dropped, []);
    }

    /// A node joins and is removed.
    fn passes(state: &mut State, node: NodeId) {
        change(state, Change::PutNode(Arc::new(builders::node(node))));
        assert!(!state.was_removed(node), "it is there");
        let version = state.applied();
        change(state, Change::DeleteNode { node, version });
    }

    #[test]
    fn a_removed_node_is_distinguished_from_an_unknown_one() {
        let mut state = at_level(KNOWN);
        passes(&mut state, NodeId::new(7));
        assert!(state.was_removed(NodeId::new(7)));
        assert!(!state.was_removed(NodeId::new(8)));
        assert_eq!(State::from_objects(state.objects()), state);
        let mut before = at_level(4);
        passes(&mut before, NodeId::new(7));
        assert!(!before.was_removed(NodeId::new(7)));
    }

    #[test]
    fn recent_removals_are_retained() {
        let mut state = at_level(KNOWN);
        let last = REMOVALS_KEPT as u128 + 3;
        // The highest number goes first: it is the order of the removals that counts.
        for number in (1..=last).rev() {
            passes(&mut state, NodeId::new(number));
        }
        let kept = |number| state.was_removed(NodeId::new(number));
        assert!(kept(1) && kept(last - 3) && !kept(last - 2) && !kept(last));
    }
}

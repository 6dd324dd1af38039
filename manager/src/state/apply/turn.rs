//! Applies a change of a maintenance turn. Pure.

use std::sync::Arc;

use crate::state::{ApplyError, Entry, Mark, State, Turn};

impl State {
    pub(super) fn put_turn(&mut self, turn: &Turn, entry: &Entry) -> Result<(), ApplyError> {
        let object = format!("the maintenance turn of node {}", turn.node);
        if !self.nodes.contains_key(&turn.node) {
            return Err(ApplyError::Missing { object });
        }
        let current = self.turn(turn.node).map_or(0, |old| old.version);
        if current != turn.version {
            return Err(ApplyError::Stale {
                object,
                made_from: turn.version,
                current,
            });
        }
        if turn.is_active() && self.turns.active.is_some_and(|node| node != turn.node) {
            let object = "an active maintenance turn".to_owned();
            return Err(ApplyError::Exists { object });
        }

        self.record_turn_event(turn, entry);
        let was_rebooting = self.rebooting_node();
        self.load_turn(Arc::new(Turn {
            version: self.meta.index,
            ..turn.clone()
        }));
        self.mark(Mark::Node(turn.node));
        // Stops of tasks on any node may have waited for it.
        if self.rebooting_node() != was_rebooting {
            self.mark(Mark::Cluster);
        }
        Ok(())
    }
}

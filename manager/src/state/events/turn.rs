//! Events of maintenance turns. They are updates of the node. Pure.

use skep_proto::event::{Action, EventKind};

use super::{PendingEvent, Recording};
use crate::state::{Entry, State, Turn};

impl State {
    /// Records the event of a turn that is about to replace that of its node.
    pub(in crate::state) fn record_turn_event(&mut self, new: &Turn, entry: &Entry) {
        let is_known = self
            .turn(new.node)
            .is_some_and(|old| old.id == new.id && old.stage() == new.stage());
        if is_known || self.journal.recording == Recording::Off {
            return;
        }
        let Some(node) = self.node(new.node) else {
            return;
        };

        let event = PendingEvent::new(
            EventKind::Node,
            Action::Update,
            node.id,
            &node.description.hostname,
        )
        .labels(&node.spec.labels)
        .attr("maintenance", new.stage())
        .attr(
            "reason",
            Vec::from_iter(new.error.lines().map(str::trim)).join("; "),
        );
        self.keep(event, entry);
    }
}

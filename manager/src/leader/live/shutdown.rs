//! The nodes whose machines are shutting down.

use std::collections::BTreeSet;

use skep_proto::ids::NodeId;

use super::{LiveState, Session};

impl LiveState {
    /// Records whether a session announced a shutdown. That holds until the node's next session.
    pub(crate) fn set_shutting_down(&self, session: &Session, shutting_down: bool) {
        self.in_session(session, |entry| {
            std::mem::replace(&mut entry.shutting_down, shutting_down) != shutting_down
        });
    }

    /// Returns the nodes that announced a shutdown.
    pub(crate) fn shutting_down(&self) -> BTreeSet<NodeId> {
        let inner = self.inner();
        let nodes = inner.nodes.iter().filter(|(_, it)| it.shutting_down);
        nodes.map(|(node, _)| *node).collect()
    }
}

//! The view that is in force on this node.

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::view::View;

/// A view and the id of this node.
#[derive(Clone)]
pub(crate) struct CurrentView {
    pub(crate) me: NodeId,
    /// What is programmed: `assigned` without exited and unreachable backends.
    pub(crate) view: Arc<View>,
    /// The view from the managers.
    pub(crate) assigned: Arc<View>,
}

impl Default for CurrentView {
    fn default() -> Self {
        Self {
            me: NodeId::new(0),
            view: Arc::default(),
            assigned: Arc::default(),
        }
    }
}

//! What the leader knows of the Raft group. Pure.

use std::collections::BTreeSet;

use skep_proto::ids::NodeId;

/// The Raft group as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Voters {
    /// How many managers vote.
    pub count: usize,
    /// The voters that are reachable.
    pub reachable: BTreeSet<NodeId>,
}

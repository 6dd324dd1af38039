//! Finds the nodes that have an image, from the state and the leader's liveness data. Pure.

use std::net::SocketAddr;

use skep_proto::ids::NodeId;
use skep_proto::image::Digest;
use skep_proto::node::NodeState;

use crate::plan::Liveness;
use crate::state::State;

/// A node that has, or may have, an image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Its hostname.
    pub name: String,
    /// The address of its server for other nodes, if known.
    pub address: Option<SocketAddr>,
    /// Its availability.
    pub state: HolderState,
}

/// The availability of a node that may have an image.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HolderState {
    /// The node is up and has the image.
    Up,
    /// The node is down, and had the image when it last reported.
    Down,
    /// The node is down and has never reported its images to this leader.
    Unheard,
}

/// Returns the nodes that have `image`, except the requesting node. One that keeps going down counts as down while
/// another is up.
pub fn holders(state: &State, seen: &Liveness, image: Digest, requester: NodeId) -> Vec<Holder> {
    let is_steady = |id| {
        state
            .condition(id)
            .is_none_or(|condition| condition.unsteady.is_none())
    };
    let has_steady_holder = seen.nodes.iter().any(|(id, heard)| {
        *id != requester && heard.images.contains(&image) && !state.is_down(*id) && is_steady(*id)
    });
    let others = state.nodes().filter(|node| node.id != requester);
    let found = others.filter_map(|node| {
        let heard = seen.nodes.get(&node.id);
        let holds = heard.is_some_and(|heard| heard.images.contains(&image));
        // A node that has reported has at least the built-in image.
        let unheard = heard.is_none_or(|heard| heard.images.is_empty());
        let state = match node.status.state {
            NodeState::Down if holds => HolderState::Down,
            NodeState::Down if unheard => HolderState::Unheard,
            _ if holds && has_steady_holder && !is_steady(node.id) => HolderState::Down,
            _ if holds => HolderState::Up,
            _ => return None,
        };
        Some(Holder {
            name: node.description.hostname.clone(),
            address: node.listen_addr(),
            state,
        })
    });
    found.collect()
}

#[cfg(test)]
mod tests;

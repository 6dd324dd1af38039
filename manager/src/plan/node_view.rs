//! A node as its peers on overlay networks see it. Pure.

use skep_proto::node::Node;
use skep_proto::view::NodeView;

use crate::state::State;

/// Returns a node's identity on overlay networks, without its keys.
pub(crate) fn node_view(state: &State, node: &Node) -> NodeView {
    NodeView {
        id: node.id,
        address: node.data_path_addr(),
        number: node.number,
        ingress: state.gateway(node.id),
        keys: Vec::new(),
    }
}

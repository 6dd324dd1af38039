//! Keeps what nodes say of themselves.

use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeDescription, Roots};

use super::Dispatch;
use crate::state::{Change, Entry};

/// Tries to commit what a node says of itself, against others who change it at the same time.
const DESCRIPTIONS: usize = 5;

/// Commits what a node says of itself, where it is not known yet. `false` if it could not be. What volumes it has it
/// says later, in a report. `moved` is where it is now, if its machine got another address since it joined.
pub async fn describe(
    dispatch: &Dispatch,
    node: NodeId,
    description: NodeDescription,
    moved: Option<IpAddr>,
) -> bool {
    let said = |known: &Node| Node {
        description: NodeDescription {
            volumes: known.description.volumes.clone(),
            ..description.clone()
        },
        // Managers know each other by the address that each of them joined with.
        address: moved
            .filter(|_| known.manager.is_none())
            .unwrap_or(known.address),
        ..known.clone()
    };
    rewrite(dispatch, node, said).await
}

/// Commits which volumes a node has.
pub async fn keep_volumes(dispatch: &Dispatch, node: NodeId, volumes: &[String]) -> bool {
    // Nodes create no volumes past the limit, but an operator can copy some in. The node's task reports must go on.
    if let Err(error) = skep_proto::validate::node_volumes(volumes) {
        tracing::warn!(node.id = %node, %error, "keeping the previous volume list of a node");
        return true;
    }
    let said = |known: &NodeDescription| NodeDescription {
        volumes: volumes.to_vec(),
        ..known.clone()
    };
    redescribe(dispatch, node, said).await
}

/// Commits what a node's identity leads to.
pub async fn keep_roots(dispatch: &Dispatch, node: NodeId, roots: Roots) -> bool {
    let said = |known: &NodeDescription| NodeDescription {
        roots: Some(roots),
        ..known.clone()
    };
    redescribe(dispatch, node, said).await
}

async fn redescribe(
    dispatch: &Dispatch,
    node: NodeId,
    said: impl Fn(&NodeDescription) -> NodeDescription,
) -> bool {
    let new = move |known: &Node| Node {
        description: said(&known.description),
        ..known.clone()
    };
    rewrite(dispatch, node, new).await
}

async fn rewrite(dispatch: &Dispatch, node: NodeId, said: impl Fn(&Node) -> Node) -> bool {
    for _ in 0..DESCRIPTIONS {
        let Some(known) = dispatch.ring.stale().node(node).cloned() else {
            return false;
        };
        let new = said(&known);
        if *known == new {
            return true;
        }
        let entry = Entry {
            changes: vec![Change::PutNode(Arc::new(new))],
            ..Entry::default()
        };
        match dispatch.ring.propose(entry).await {
            Ok(outcome) if outcome.fits() => return true,
            // Somebody changed the node meanwhile: once more, with what it is now.
            Ok(_) => {}
            Err(_) => return false,
        }
    }
    false
}

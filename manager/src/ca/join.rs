//! Decides whether a node may join, and in which role. Pure: the caller generates secrets and ids.

use std::sync::Arc;
use std::time::SystemTime;

use skep_proto::channel::{JoinToken, Peer, csr, validity, was_signed_by};
use skep_proto::cluster::{Cluster, JoinSecrets};
use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState, Role};
use subtle::{Choice, ConstantTimeEq};

use crate::state::State;

/// Why a node may not join.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JoinRefused {
    /// Its join token is outdated or wrong.
    #[error(
        "the join token is not valid any more; get the current one with \"skep swarm join-token worker\" (or \
         \"manager\") on a manager"
    )]
    Secret,
    /// Its certificate and key do not prove that it is a member of the cluster.
    #[error(
        "this node's certificate does not prove that it was a member of this cluster; to join as a new node: skep \
         swarm leave --force, then skep swarm join"
    )]
    Proof,
    /// It was removed from the cluster.
    #[error(
        "node {0} was removed from the cluster; to join as a new node: skep swarm leave --force, then skep swarm join"
    )]
    Removed(NodeId),
    /// Its certificate is still valid, so it does not need to rejoin.
    #[error(
        "by this manager's clock, this node's certificate has not expired; compare the clocks of both machines"
    )]
    Holds,
    /// A machine with this node id is already up.
    #[error(
        "node {0} is up: another machine may be a copy of it. If it has only just gone down, try again in a moment"
    )]
    Up(NodeId),
    /// The token is for the other role.
    #[error(
        "this node is a {0} of the cluster, so it must rejoin with the {0} token: skep swarm join-token {0}"
    )]
    Role(Role),
}

/// Returns the role that `secret` grants. The comparison takes constant time.
fn role_of(secrets: &JoinSecrets, secret: &[u8]) -> Option<Role> {
    let manager: Choice = secrets.manager.ct_eq(secret);
    let worker: Choice = secrets.worker.ct_eq(secret);
    if bool::from(manager) {
        Some(Role::Manager)
    } else if bool::from(worker) {
        Some(Role::Worker)
    } else {
        None
    }
}

/// Returns the identity that this secret grants in `cluster`; `node` is a new, unused id.
///
/// # Errors
/// Fails if the secret is not one of the cluster's.
pub fn grant(cluster: &Cluster, secret: &[u8], node: NodeId) -> Result<Peer, JoinRefused> {
    let role = role_of(&cluster.tokens, secret).ok_or(JoinRefused::Secret)?;
    Ok(Peer {
        node,
        role,
        cluster: cluster.id,
    })
}

/// Returns the node in `state` that rejoins at `now` after its certificate `former` expired. The secret for its role
/// authorizes it. Its identity is proven by `csr`, which must be for the key of that certificate and signed with it;
/// the signer verifies that signature.
///
/// # Errors
/// Fails if any of these checks fails.
pub(crate) fn authorize_rejoin(
    state: &State,
    cluster: &Cluster,
    (secret, former, csr): (&[u8], &[u8], &[u8]),
    now: SystemTime,
) -> Result<Arc<Node>, JoinRefused> {
    let granted = role_of(&cluster.tokens, secret).ok_or(JoinRefused::Secret)?;
    let peer = former_peer(cluster, former).ok_or(JoinRefused::Proof)?;
    if !csr::is_for_key_of(csr, former) {
        return Err(JoinRefused::Proof);
    }
    // Otherwise any key that a node ever had would work for as long as the token is valid. A certificate that is not
    // valid yet was signed by a clock that was ahead, and counts as expired.
    if !validity(former).is_ok_and(|(begins, ends)| ends <= now || now < begins) {
        return Err(JoinRefused::Holds);
    }
    let node = state.node(peer.node).cloned();
    let node = node.ok_or(JoinRefused::Removed(peer.node))?;
    if node.spec.role != granted {
        return Err(JoinRefused::Role(node.spec.role));
    }
    if node.status.state == NodeState::Up {
        return Err(JoinRefused::Up(node.id));
    }
    Ok(node)
}

/// Returns the peer to which `cluster` issued `former`, a DER certificate that may have expired. Returns `None` if it
/// is from another cluster or predates a root rotation.
pub(super) fn former_peer(cluster: &Cluster, former: &[u8]) -> Option<Peer> {
    let mut roots = [&cluster.authority, cluster.issuer()].into_iter();
    let ours = roots.any(|root| was_signed_by(former, &root.certificate));
    let peer = Peer::of_certificate(former).ok().filter(|_| ours)?;
    (peer.cluster == cluster.id).then_some(peer)
}

/// Returns the token for joining `cluster` in `role`.
pub fn token(cluster: &Cluster, role: Role) -> JoinToken {
    let secret = match role {
        Role::Worker => cluster.tokens.worker,
        Role::Manager => cluster.tokens.manager,
    };
    JoinToken::new(&cluster.authority.certificate, secret)
}

/// Creates the join secrets from 32 random bytes.
pub fn new_secrets(random: [u8; 32]) -> JoinSecrets {
    let mut secrets = JoinSecrets {
        worker: [0; 16],
        manager: [0; 16],
    };
    let (worker, manager) = random.split_at(16);
    secrets.worker.copy_from_slice(worker);
    secrets.manager.copy_from_slice(manager);
    secrets
}

//! Caller identity and role checks for RPC handlers.

use tonic::{Request, Status};

use super::accept::Connection;
use super::peer::Peer;
use crate::node::Role;

/// Returns the caller's identity from its certificate; `None` without a certificate, and on the unix socket.
pub fn peer_of<T>(request: &Request<T>) -> Option<Peer> {
    request
        .extensions()
        .get::<Connection>()
        .and_then(|connection| connection.peer)
}

/// Returns the calling node, whatever its role.
///
/// # Errors
/// `Unauthenticated` for a caller without a certificate.
pub fn caller<T>(request: &Request<T>) -> Result<Peer, Status> {
    peer_of(request).ok_or_else(|| {
        Status::unauthenticated(
            "this call needs a node's certificate; join the cluster first with \"skep swarm join\"",
        )
    })
}

/// Returns the calling node if its certificate has `role`. The handler must also check in the state that the node still
/// has that role.
///
/// # Errors
/// `Unauthenticated` without a certificate, `PermissionDenied` for another role.
pub fn required<T>(request: &Request<T>, role: Role) -> Result<Peer, Status> {
    let peer = caller(request)?;
    if peer.role == role {
        Ok(peer)
    } else {
        Err(Status::permission_denied(format!(
            "this call is for a {role}, but node {} is a {}",
            peer.node, peer.role
        )))
    }
}

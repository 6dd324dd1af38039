//! Errors of this node's identity.

use std::io;
use std::net::SocketAddr;

use skep_proto::channel::{ConnectError, IdentityError, csr};
use skep_proto::wire::WireError;

/// An error in loading, obtaining or renewing this node's identity.
#[derive(Debug, thiserror::Error)]
pub enum IdentityFault {
    /// An operation on the identity file failed.
    #[error("cannot {act} this node's identity in {root}: {source}")]
    File {
        /// The operation.
        act: &'static str,
        /// The data root.
        root: String,
        /// The cause.
        source: io::Error,
    },
    /// The file's content is invalid.
    #[error(
        "this node's key and certificate in {root}/identity cannot be read ({reason}): restore the file. If there \
         is no copy: move membership.json and membership.json.bak out of {root}, start the daemon, run \
         skep swarm leave --force, and join the cluster again"
    )]
    Unreadable {
        /// The data root.
        root: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The key or the certificate request could not be generated.
    #[error(transparent)]
    Request(#[from] csr::RequestError),
    /// The connection failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The manager rejected the request.
    #[error("{}", .0.message())]
    Refused(#[from] tonic::Status),
    /// The manager did not respond.
    #[error("{0} does not answer: is it a manager, and is it up?")]
    Silent(SocketAddr),
    /// No manager is known.
    #[error("no manager is known to this node")]
    Alone,
    /// The manager's response is invalid.
    #[error("invalid response from the manager: {0}")]
    Wire(#[from] WireError),
    /// The issued credentials are unusable.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The issued certificate is not valid by this machine's clock.
    #[error(
        "the certificate issued by {0} is not valid at this machine's time, so this node keeps its current one for \
         now: compare the clocks of this machine and the leader"
    )]
    Clock(SocketAddr),
}

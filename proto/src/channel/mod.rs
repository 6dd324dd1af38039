//! Connections between the nodes of a cluster: mutual TLS 1.3 under the cluster's own root.
//!
//! Both sides authenticate with a node certificate: CN is the node id, OU the role, O the cluster. Only joining nodes
//! and remote clients have none; they verify the server by the digest in their token. A certificate can be replaced at
//! run time and applies to all later connections. Authorization is not decided here: a peer's role is only a claim
//! until the cluster state confirms it.

mod accept;
mod access;
mod anonymous;
mod authorize;
mod connect;
pub mod csr;
mod identity;
mod peer;
mod remote;
mod retry;
mod stamp;
mod token;
mod verify;

#[cfg(test)]
mod tests;

pub use accept::{Accepted, Connection, Incoming, accept, server};
pub use access::{AccessError, AccessToken};
pub use anonymous::limit_key;
pub use authorize::{caller, peer_of, required};
pub use connect::{
    ConnectError, connect, connect_lazy, connect_pinned, connect_unix, endpoint, has_address,
    innermost,
};
pub use identity::{
    BACKDATED, Credentials, Identity, IdentityError, renewal, validity, was_signed_by,
};
pub use peer::{Peer, PeerError};
pub use remote::{Managers, NoManager, RemoteChannel, connect_remote};
pub use retry::{repeats, retry, retrying_until};
pub use stamp::Stamp;
pub use token::{JoinToken, TokenError, root_digest};
pub(crate) use token::{read_base36, write_base36};

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use rustls::crypto::CryptoProvider;

/// The metadata key in which a follower returns the leader's address, as ADDRESS:PORT.
pub const LEADER: &str = "skep-leader";
/// The metadata key in which a node names the leader that it cannot reach, to have a follower relay its session.
pub const RELAY: &str = "skep-relay";
/// The metadata key that tells a rejected node that it was removed; its value is the cluster's incarnation. A node that
/// is rejected without it may merely be unknown to that manager.
pub const REMOVED: &str = "skep-removed";
/// Interval of keepalive pings on an idle connection.
pub const KEEPALIVE: Duration = Duration::from_secs(1);
/// A connection that does not answer a ping within this time is dead.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for connecting, including the handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Flow-control window per stream, in bytes: a round trip of 8 ms at 1 Gbit/s.
const STREAM_WINDOW: u32 = 1024 * 1024;
/// Flow-control window per connection, in bytes. Each stream that is not read takes its whole window out of it, so it
/// covers more streams than a node forwards.
pub const CONNECTION_WINDOW: u32 = 1024 * STREAM_WINDOW;
/// Maximum HTTP/2 frame size of responses. Each frame is written separately and wakes its reader; at the default 16 KiB
/// that costs a blob transfer more than encryption does.
const MAX_FRAME_SIZE: u32 = 128 * 1024;

/// Returns the crypto provider, chosen explicitly so that another crate's choice cannot make it ambiguous.
fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER
        .get_or_init(|| Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .clone()
}

/// Installs that provider as the process default, for crates that use the default. Call it first in `main`; a second
/// call has no effect.
pub fn install_provider() {
    if rustls::crypto::aws_lc_rs::default_provider()
        .install_default()
        .is_err()
    {
        tracing::debug!("a crypto provider is already installed");
    }
}

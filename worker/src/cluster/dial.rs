//! How this node connects to other nodes of its cluster.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use skep_proto::channel::{self, Identity};
use skep_proto::node::{Role, Roots};
use tonic::transport::Channel;

/// Opens a channel to a node, which must have the role if one is given.
pub type Dial =
    Arc<dyn Fn(SocketAddr, Option<Role>) -> BoxFuture<'static, io::Result<Channel>> + Send + Sync>;

/// Returns the root certificates of this node's identity; `None` while it has no identity.
pub type CurrentRoots = Arc<dyn Fn() -> Option<Roots> + Send + Sync>;

/// Returns a function that reads the roots of `identity` at the time of each call.
pub fn current_roots(identity: Identity) -> CurrentRoots {
    Arc::new(move || Some(identity.roots()))
}

/// Returns a dialer that uses mutual TLS, with the credentials that `identity` holds at the time of each call.
pub fn by_identity(identity: Identity) -> Dial {
    Arc::new(move |address, role| {
        let identity = identity.clone();
        async move {
            let connected = channel::connect(address, role, &identity).await;
            connected.map_err(io::Error::other)
        }
        .boxed()
    })
}

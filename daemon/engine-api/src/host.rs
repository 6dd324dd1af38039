//! What the API needs from its machine besides the gRPC services. The CLI does the same work in its own process.

use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use skep_proto::image::{Digest, RegistryAuth};
use skep_proto::spec::Platform;
use skep_proto::wire::DescribeAnswer;

/// The addresses of a request to create or join a cluster, as the user wrote them.
#[derive(Debug, Default)]
pub struct Addresses {
    /// An address or interface, with an optional port.
    pub advertise: Option<String>,
    /// An address or interface, with an optional port.
    pub listen: Option<String>,
    /// An address or interface.
    pub data_path: Option<String>,
    /// Host names or addresses of managers, each with an optional port.
    pub managers: Vec<String>,
}

/// [`Addresses`], resolved on this machine.
#[derive(Debug)]
pub struct NodeAddresses {
    /// The address for overlay traffic, if one was given.
    pub data_path: Option<std::net::IpAddr>,
    /// `None` lets the daemon choose.
    pub advertise: Option<SocketAddr>,
    /// Where the node listens.
    pub listen: SocketAddr,
    /// Every address of each manager.
    pub managers: Vec<SocketAddr>,
}

/// The machine that the daemon runs on.
pub trait Host: Send + Sync + 'static {
    /// Learns that the client with `identity` was forbidden a request, given as its method and path.
    fn refused(&self, identity: &http::Extensions, request: String) -> BoxFuture<'_, ()>;

    /// Resolves interfaces and host names.
    fn addresses(&self, written: Addresses) -> BoxFuture<'_, anyhow::Result<NodeAddresses>>;

    /// Asks an image's registry for its digest and platforms.
    fn resolve_image(
        &self,
        image: String,
        auth: Option<RegistryAuth>,
    ) -> BoxFuture<'_, anyhow::Result<(Digest, Vec<Platform>)>>;
}

/// Returns the architecture of a machine by its OCI name.
pub fn architecture(machine: &DescribeAnswer) -> &str {
    match machine.arch.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

//! Network specs and network objects.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

#[doc(hidden)]
pub use crate::compat::in_network::*;
use crate::ids::NetworkId;
use crate::time::WallTime;

/// A network as the user described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkSpec {
    /// Unique in the cluster.
    pub name: String,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// No egress through the host.
    pub internal: bool,
    /// Containers that are not tasks may be attached.
    pub attachable: bool,
    /// Whether this is the ingress network. A cluster has one, created at initialization.
    pub ingress: bool,
    /// The subnet; by default a /24 from the cluster's pool.
    pub subnet: Option<Ipv4Net>,
    /// The address reserved for the gateway; by default the first of the subnet.
    pub gateway: Option<Ipv4Addr>,
    /// MTU in bytes; by default 1450, which is 1500 less the 50 bytes of VXLAN overhead.
    pub mtu: Option<u16>,
}

/// The default of [`NetworkSpec::mtu`].
pub const OVERLAY_MTU: u16 = 1450;
/// The name of Docker's driver option for the MTU.
pub const MTU_OPTION: &str = "com.docker.network.driver.mtu";

/// A network as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Network {
    /// A random id.
    pub id: NetworkId,
    /// Log index of the last change to the object itself.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// The user's spec.
    pub spec: NetworkSpec,
    /// Its subnet.
    pub subnet: Ipv4Net,
    /// The address reserved for the gateway.
    pub gateway: Ipv4Addr,
    /// VXLAN network identifier, from 4096.
    pub vni: u32,
    /// The last allocated address. The next search starts after it, so that addresses are reused as late as possible.
    pub last_given: Ipv4Addr,
}

/// Returns why a network name is unsupported, if it is one of Docker's per-host networks. A user who names one does not
/// want an overlay.
#[must_use]
pub fn unsupported_reason(name: &str) -> Option<&'static str> {
    match name {
        "host" => Some(
            "host networking is not offered: each task has its own interfaces; omit the network, and publish ports \
             with mode=host to open them on the task's node",
        ),
        "bridge" => Some(
            "host networking and Docker's bridge network are not supported; omit the network: a service without \
             one still has external access",
        ),
        "none" => Some(
            "host networking and Docker's none network are not supported; to block external access, use a network \
             created with --internal",
        ),
        _ => None,
    }
}

//! The interface between netd and the kernel's network stack.
//!
//! `LinuxKernel` executes steps over netlink; `FakeKernel` keeps the same state in memory for the simulation. Neither
//! makes decisions, and no external program is run.

mod accept_queue;
mod blocking;
mod bpf;
mod conntrack;
pub(crate) mod contacted;
mod contacts;
mod describe;
mod fake;
pub mod firewall;
mod gro;
mod handle;
mod ipv6;
mod link;
mod linux;
mod neighbour;
mod netns;
mod nft;
pub(crate) mod nft_dump;
mod nft_expr;
pub(crate) mod packet;
mod partition;
mod path;
mod reply_filter;
mod reset;
mod route;
pub(crate) mod socket;
mod sysctl;
mod tunnel_tap;
mod watch;
mod wireguard;

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, ready};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

pub use accept_queue::{abandoned_connections, listening_ports, pending_connections};
pub(crate) use describe::describe;
pub use fake::FakeKernel;
pub use linux::LinuxKernel;
pub use partition::Partition;
pub(crate) use tunnel_tap::Origin;

use crate::names::Ns;
use crate::ruleset::Ruleset;
use crate::step::{ConntrackFilter, NamespaceSnapshot, Step};

/// A failed kernel operation.
#[derive(Debug, thiserror::Error)]
#[error("{act}")]
pub struct KernelError {
    /// The operation and its object, such as "create vxlan0 in namespace net-x".
    pub act: String,
    /// The kernel's error.
    #[source]
    pub source: io::Error,
}

impl KernelError {
    pub(crate) fn new(act: impl Into<String>, source: impl Into<io::Error>) -> Self {
        Self {
            act: act.into(),
            source: source.into(),
        }
    }

    /// Returns whether the object already existed.
    #[must_use]
    pub(crate) fn is_exists(&self) -> bool {
        self.source.raw_os_error() == Some(libc::EEXIST)
    }
}

/// Returns whether this machine's kernel has WireGuard. Loads its module if necessary.
#[must_use]
pub fn has_wireguard() -> bool {
    wireguard::family().is_ok()
}

/// The namespaces whose network state may have changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Notifications were lost, so any namespace may have changed.
    pub all: bool,
    /// The namespaces for which there were notifications.
    pub namespaces: BTreeSet<Ns>,
}

/// The neighbours that containers have talked to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Contacts {
    /// Notifications were lost.
    pub lost: bool,
    /// The addresses whose ARP entries have changed, by namespace.
    pub addresses: BTreeMap<Ns, BTreeSet<Ipv4Addr>>,
}

/// The kernel operations that netd needs.
///
/// Calls are idempotent where possible: removing something that does not exist is not an error.
pub trait Kernel: Send + Sync + 'static {
    /// Creates and pins a namespace, unless it is already pinned. Its loopback is up.
    fn make_namespace(&self, ns: &Ns) -> impl Future<Output = Result<(), KernelError>> + Send;

    /// Pins a namespace that was created elsewhere.
    fn pin_namespace(
        &self,
        ns: &Ns,
        fd: OwnedFd,
    ) -> impl Future<Output = Result<(), KernelError>> + Send;

    /// Unpins a namespace. Its devices are destroyed once its last user is gone.
    fn remove_namespace(&self, ns: &Ns) -> impl Future<Output = Result<(), KernelError>> + Send;

    /// The file names of the pinned namespaces.
    fn namespaces(&self) -> impl Future<Output = Result<BTreeSet<String>, KernelError>> + Send;

    /// The path a namespace is pinned at.
    fn path_of(&self, ns: &Ns) -> PathBuf;

    /// Returns a snapshot of a namespace's network state.
    fn look(&self, ns: &Ns) -> impl Future<Output = Result<NamespaceSnapshot, KernelError>> + Send;

    /// Returns whether the kernel has WireGuard. Loads its module if necessary.
    fn has_wireguard(&self) -> impl Future<Output = bool> + Send {
        ready(false)
    }

    /// Returns the smallest MTU of the node's device that has the address `source`, and of its routes from there to
    /// `peers`. An unspecified `source` lets the routes choose. By default it is unknown.
    fn path_mtu(
        &self,
        _source: IpAddr,
        _peers: &[IpAddr],
    ) -> impl Future<Output = Result<Option<u32>, KernelError>> + Send {
        ready(Ok(None))
    }

    /// Returns the content of netd's nftables tables in a namespace. By default none, so a check rewrites them.
    fn rules(&self, _ns: &Ns) -> impl Future<Output = Result<Ruleset, KernelError>> + Send {
        ready(Ok(Ruleset::default()))
    }

    /// Returns whether the firewall of another program on the node drops the IPv6 packets of containers.
    fn blocks_ipv6_forwarding(&self) -> impl Future<Output = Result<bool, KernelError>> + Send {
        ready(Ok(false))
    }

    /// Reads sysctls below `/proc/sys/net`; `None` for one that does not exist.
    fn settings(
        &self,
        _ns: &Ns,
        keys: Vec<String>,
    ) -> impl Future<Output = Result<Vec<Option<String>>, KernelError>> + Send {
        ready(Ok(vec![None; keys.len()]))
    }

    /// Counts the TCP sockets that keep a namespace alive, including those that are closed but have data to send.
    fn tcp_sockets(&self, _ns: &Ns) -> impl Future<Output = Result<usize, KernelError>> + Send {
        ready(Ok(0))
    }

    /// Waits until a namespace that netd has worked in changes, or for `timeout`. Changes between calls are kept.
    /// By default it waits for ever, so netd runs no checks.
    fn changes(
        &self,
        _timeout: Duration,
    ) -> impl Future<Output = Result<Changes, KernelError>> + Send {
        std::future::pending()
    }

    /// Returns the addresses in a namespace's ARP table, and makes [`Self::contacts`] report later ones. By default it
    /// returns `None`, so every container gets all backends of every VIP.
    fn watch_contacts(
        &self,
        _ns: &Ns,
    ) -> impl Future<Output = Result<Option<BTreeSet<Ipv4Addr>>, KernelError>> + Send {
        ready(Ok(None))
    }

    /// Waits until a watched namespace talks to a neighbour. Contacts between calls are kept.
    fn contacts(&self) -> impl Future<Output = Result<Contacts, KernelError>> + Send {
        std::future::pending()
    }

    /// Returns whether nftables has the egress hook of Linux 5.16. The first call may try it in `ns`.
    fn has_egress_hook(&self, _ns: &Ns) -> impl Future<Output = Result<bool, KernelError>> + Send {
        ready(Ok(true))
    }

    /// Adds the tc filter that replaces that hook on a container's ingress interface. Returns whether it was missing.
    fn add_reply_filter(
        &self,
        _ns: &Ns,
        _device: &str,
    ) -> impl Future<Output = Result<bool, KernelError>> + Send {
        ready(Err(KernelError::new(
            "add a tc filter",
            io::ErrorKind::Unsupported,
        )))
    }

    /// Creates a non-blocking socket in a namespace. Returns `None` if the kernel has no real sockets.
    fn socket(
        &self,
        _ns: &Ns,
        _domain: socket2::Domain,
        _kind: socket2::Type,
    ) -> impl Future<Output = Result<Option<socket2::Socket>, KernelError>> + Send {
        ready(Ok(None))
    }

    /// Opens a non-blocking packet socket for peer probes on the bridge in a network's namespace. Returns `None` if the
    /// kernel has no real sockets.
    fn probe_socket(
        &self,
        _ns: &Ns,
    ) -> impl Future<Output = Result<Option<socket2::Socket>, KernelError>> + Send {
        ready(Ok(None))
    }

    /// Opens a namespace's `/proc/net/dev`, if the kernel has it.
    fn link_counters(&self, _ns: &Ns) -> impl Future<Output = Option<std::fs::File>> + Send {
        ready(None)
    }

    /// Runs steps in their order and stops at the first that fails.
    fn run(
        &self,
        ns: &Ns,
        steps: Vec<Step>,
    ) -> impl Future<Output = Result<(), KernelError>> + Send;

    /// Deletes the matching conntrack entries and returns their number.
    fn forget(
        &self,
        ns: &Ns,
        which: Vec<ConntrackFilter>,
    ) -> impl Future<Output = Result<usize, KernelError>> + Send;

    /// Binds a UDP socket in a namespace. Returns `None` if the kernel has no real sockets.
    fn udp(
        &self,
        ns: &Ns,
        at: SocketAddr,
    ) -> impl Future<Output = Result<Option<UdpSocket>, KernelError>> + Send;

    /// Binds a TCP listener in a namespace. Returns `None` if the kernel has no real sockets.
    fn tcp(
        &self,
        ns: &Ns,
        at: SocketAddr,
    ) -> impl Future<Output = Result<Option<TcpListener>, KernelError>> + Send;

    /// Opens a TCP connection from a namespace. Returns `None` if the kernel has no real sockets.
    fn connect(
        &self,
        ns: &Ns,
        to: SocketAddr,
        timeout: Duration,
    ) -> impl Future<Output = Result<Option<TcpStream>, KernelError>> + Send;
}

/// Number of containers whose rules are changed concurrently; each waits briefly for the kernel.
pub(crate) const CONCURRENCY: usize = 4;

//! The real kernel: runs steps through netlink sockets that it keeps open in each namespace.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;

use super::contacts::{self, ContactWatcher};
use super::describe::describe;
use super::handle::{LastDevice, NetlinkHandle, other_step};
use super::tunnel_tap::{self, TunnelTap};
use super::watch::{self, Watcher};
use super::{
    Changes, Contacts, Kernel, KernelError, conntrack, contacted, gro, ipv6, link, neighbour,
    netns, nft_dump, packet, path, reply_filter, route, sysctl, wireguard,
};
use crate::firewall;
use crate::names::{Ns, wireguard_ns};
use crate::ruleset::Ruleset;
use crate::step::{ConntrackFilter, NamespaceSnapshot, Port, Step};

/// The network stack of this machine, with one namespace acting as the node's host namespace.
pub struct LinuxKernel {
    host: Arc<OwnedFd>,
    dir: PathBuf,
    handles: Mutex<HashMap<Ns, Arc<NetlinkHandle>>>,
    watcher: OnceCell<Watcher>,
    contacts: OnceCell<ContactWatcher>,
    egress_hook: OnceCell<bool>,
    reply_program: OnceCell<OwnedFd>,
}

impl LinuxKernel {
    /// Uses the calling thread's namespace as the host namespace, and pins namespaces in `dir`.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or the namespace cannot be opened.
    pub fn open(dir: &Path) -> Result<Self, KernelError> {
        let host = netns::current()
            .map_err(|error| KernelError::new("open the node's network namespace", error))?;
        Self::in_namespace(host, dir)
    }

    /// Uses `host` as the host namespace.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn in_namespace(host: OwnedFd, dir: &Path) -> Result<Self, KernelError> {
        fs::create_dir_all(dir)
            .map_err(|error| KernelError::new(format!("create {}", dir.display()), error))?;
        Ok(Self {
            host: Arc::new(host),
            dir: dir.to_owned(),
            handles: Mutex::default(),
            watcher: OnceCell::new(),
            contacts: OnceCell::new(),
            egress_hook: OnceCell::new(),
            reply_program: OnceCell::new(),
        })
    }

    /// Acts as on a kernel before 5.16, whose nftables has no egress hook.
    #[must_use]
    pub fn without_egress_hook(mut self) -> Self {
        self.egress_hook = false.into();
        self
    }

    async fn contact_watcher(&self) -> io::Result<&ContactWatcher> {
        let open = || async {
            ContactWatcher::new(netns::inside(Arc::clone(&self.host), contacts::subscribe).await?)
        };
        self.contacts.get_or_try_init(open).await
    }

    fn handles(&self) -> MutexGuard<'_, HashMap<Ns, Arc<NetlinkHandle>>> {
        self.handles.lock()
    }

    /// Stops keeping a namespace alive, in a process that is not told when it is removed.
    pub(crate) fn close_handle(&self, ns: &Ns) {
        self.handles().remove(ns);
    }

    pub(crate) async fn tunnel_tap(
        &self,
        underlay: &Ns,
        port: u16,
        is_ipv6: bool,
    ) -> io::Result<TunnelTap> {
        let ns = match underlay {
            Ns::Host => Arc::clone(&self.host),
            Ns::Named(_) => Arc::new(netns::open(&self.path_of(underlay))?),
        };
        TunnelTap::new(netns::inside(ns, move || tunnel_tap::open(port, is_ipv6)).await?)
    }

    fn handle(&self, ns: &Ns) -> Result<Arc<NetlinkHandle>, KernelError> {
        if let Some(handle) = self.handles().get(ns) {
            return Ok(Arc::clone(handle));
        }
        let fd = match ns {
            Ns::Host => Arc::clone(&self.host),
            Ns::Named(_) => {
                let path = self.path_of(ns);
                if !netns::is_pinned(&path) {
                    let missing = io::Error::from(io::ErrorKind::NotFound);
                    return Err(KernelError::new(format!("open {ns}"), missing));
                }
                let fd = netns::open(&path)
                    .map_err(|error| KernelError::new(format!("open {ns}"), error))?;
                Arc::new(fd)
            }
        };
        let handle = NetlinkHandle::new(fd);
        Ok(Arc::clone(
            self.handles().entry(ns.clone()).or_insert(Arc::new(handle)),
        ))
    }

    async fn step(&self, ns: &Ns, step: &Step, last: &mut LastDevice) -> Result<(), KernelError> {
        let failed =
            |error: io::Error| KernelError::new(format!("{} in {ns}", describe(step)), error);
        let handle = self.handle(ns)?;
        let route = handle.route().await.map_err(failed)?;
        match step {
            Step::AddBridge { name, mac, mtu } => link::add_bridge(route, name, *mac, *mtu)
                .await
                .map_err(failed),
            Step::AddVxlan {
                name,
                bridge,
                underlay,
                tunnel,
                mtu,
            } => {
                let underlay = self.handle(underlay)?;
                let underlay = underlay.route().await.map_err(failed)?;
                let made = async {
                    link::add_vxlan(underlay, handle.ns.as_raw_fd(), name, *tunnel, *mtu).await?;
                    let port = Port::Computed {
                        bridge: bridge.clone(),
                    };
                    link::join_bridge(route, name, &port).await?;
                    link::set_up(route, name).await
                };
                made.await.map_err(failed)
            }
            Step::AddVeth {
                name,
                port,
                mtu,
                mac,
                peer,
            } => {
                let far = self.handle(&peer.ns)?;
                let made = async {
                    let peer = (far.ns.as_raw_fd(), peer.name.as_str(), peer.mac);
                    link::add_veth(route, name, *mac, *mtu, peer).await?;
                    link::omit_link_local(far.route().await?, peer.1).await?;
                    link::join_bridge(route, name, port).await?;
                    link::set_up(route, name).await
                };
                made.await.map_err(failed)
            }
            Step::AddMacvlan { mtu, peer } => {
                let far = self.handle(&peer.ns)?;
                let peer = (far.ns.as_raw_fd(), peer.name.as_str(), peer.mac);
                link::add_macvlan(route, *mtu, peer).await.map_err(failed)?;
                let far = far.route().await.map_err(failed)?;
                link::omit_link_local(far, peer.1).await.map_err(failed)
            }
            Step::AddWireguard { name, mtu, .. } => {
                let host = self.handle(&Ns::Host)?;
                let made = async {
                    link::add_wireguard(host.route().await?, handle.ns.as_raw_fd(), name, *mtu)
                        .await?;
                    handle.configure_wireguard(step).await
                };
                made.await.map_err(failed)?;

                let (ns, device) = (Arc::clone(&handle.ns), name.clone());
                if let Err(error) = netns::inside(ns, move || gro::delay_flush(&device)).await {
                    tracing::warn!(%error, "cannot tune the WireGuard device, so bulk transfers are slower");
                }
                Ok(())
            }
            _ => other_step(&handle, route, step, last).await.map_err(failed),
        }
    }

    async fn next_changes(&self, timeout: Duration) -> io::Result<Changes> {
        let open = || async {
            Watcher::new(netns::inside(Arc::clone(&self.host), watch::subscribe).await?)
        };
        let watcher = self.watcher.get_or_try_init(open).await?;
        let found = watcher.next(timeout).await?;
        let mut changes = Changes {
            all: found.lost,
            ..Changes::default()
        };
        let host = self.handle(&Ns::Host).map_err(|error| error.source)?;
        let handles = self.handles().clone();
        for (ns, handle) in handles {
            let changed = match handle.id.get() {
                Some(id) => {
                    let own = handle.netfilter_port.get().copied();
                    let mut ports = found.sources.range((*id, None)..=(*id, Some(u32::MAX)));
                    handle.has_foreign_entry(found.entries.get(id))
                        || ports.any(|(_, port)| port.is_none() || *port != own)
                }
                // Its earlier changes were not recognised.
                None => {
                    let id = match ns {
                        Ns::Host => None,
                        Ns::Named(_) => {
                            Some(watch::id_of(host.route().await?, handle.ns.as_raw_fd()).await?)
                        }
                    };
                    handle.id.get_or_init(|| id);
                    true
                }
            };
            if ns == Ns::Host && (changed || found.lost) {
                handle.is_index_suspect.store(true, Relaxed);
            }
            if changed {
                changes.namespaces.insert(ns);
            }
        }
        Ok(changes)
    }
}

impl Kernel for LinuxKernel {
    async fn make_namespace(&self, ns: &Ns) -> Result<(), KernelError> {
        let path = self.path_of(ns);
        if !netns::is_pinned(&path) {
            // Our sockets keep a namespace alive if something else unpins it.
            let alive = self.handles().get(ns).map(|handle| handle.ns.try_clone());
            let made = async {
                match alive {
                    Some(fd) => netns::pin(fd?, path).await,
                    None => netns::make(path).await,
                }
            };
            made.await
                .map_err(|error| KernelError::new(format!("create {ns}"), error))?;
        }
        self.run(
            ns,
            vec![Step::SetUp {
                name: "lo".to_owned(),
            }],
        )
        .await
    }

    async fn pin_namespace(&self, ns: &Ns, fd: OwnedFd) -> Result<(), KernelError> {
        let path = self.path_of(ns);
        if !netns::is_pinned(&path) {
            netns::pin(fd, path)
                .await
                .map_err(|error| KernelError::new(format!("pin {ns}"), error))?;
        }
        self.run(
            ns,
            vec![Step::SetUp {
                name: "lo".to_owned(),
            }],
        )
        .await
    }

    async fn remove_namespace(&self, ns: &Ns) -> Result<(), KernelError> {
        self.handles().remove(ns);
        netns::unpin(&self.path_of(ns))
            .map_err(|error| KernelError::new(format!("remove {ns}"), error))
    }

    async fn namespaces(&self) -> Result<BTreeSet<String>, KernelError> {
        let read = || -> io::Result<BTreeSet<String>> {
            let mut found = BTreeSet::new();
            for entry in fs::read_dir(&self.dir)? {
                let entry = entry?;
                if netns::is_pinned(&entry.path()) {
                    found.extend(entry.file_name().into_string());
                }
            }
            Ok(found)
        };
        read().map_err(|error| KernelError::new(format!("list {}", self.dir.display()), error))
    }

    fn path_of(&self, ns: &Ns) -> PathBuf {
        match ns {
            Ns::Host => PathBuf::from("/proc/self/ns/net"),
            Ns::Named(name) => self.dir.join(name),
        }
    }

    async fn look(&self, ns: &Ns) -> Result<NamespaceSnapshot, KernelError> {
        let netlink = self.handle(ns)?;
        let look = async {
            let handle = netlink.route().await?;
            let mut seen = NamespaceSnapshot::default();
            let names = link::list(handle, &mut seen).await?;
            route::list(handle, &names, &mut seen).await?;
            neighbour::list_forwarding(handle, &names, &mut seen).await?;
            seen.addresses = route::list_addresses(handle, &names).await?;
            seen.policies = route::list_policies(handle).await?;
            seen.neighbours = neighbour::list(handle, &names).await?;
            seen.ipv6 = ipv6::list(handle, &names).await?;
            if *ns == wireguard_ns() {
                let read = move || wireguard::add_devices(seen);
                return netns::inside(Arc::clone(&netlink.ns), read).await;
            }
            Ok(seen)
        };
        look.await
            .map_err(|error: io::Error| KernelError::new(format!("inspect {ns}"), error))
    }

    async fn has_wireguard(&self) -> bool {
        netns::inside(Arc::clone(&self.host), wireguard::family)
            .await
            .is_ok()
    }

    async fn path_mtu(&self, source: IpAddr, peers: &[IpAddr]) -> Result<Option<u32>, KernelError> {
        let host = self.handle(&Ns::Host)?;
        let read = async { path::mtu(host.route().await?, source, peers).await };
        read.await
            .map_err(|error| KernelError::new("look up the routes to other nodes", error))
    }

    async fn rules(&self, ns: &Ns) -> Result<Ruleset, KernelError> {
        let read = self.handle(ns)?.netfilter(nft_dump::read).await;
        read.map_err(|error| KernelError::new(format!("read the nftables rules in {ns}"), error))
    }

    async fn blocks_ipv6_forwarding(&self) -> Result<bool, KernelError> {
        let rules = netns::inside(Arc::clone(&self.host), || firewall::read_ipv6(&[])).await;
        let rules = rules.map_err(|error| KernelError::new("read the firewall's rules", error))?;
        Ok(firewall::blocked_forwarding(&rules).is_some())
    }

    async fn settings(
        &self,
        ns: &Ns,
        keys: Vec<String>,
    ) -> Result<Vec<Option<String>>, KernelError> {
        let read = move || keys.iter().map(|key| sysctl::read(key)).collect();
        let read = netns::inside_nonblocking(Arc::clone(&self.handle(ns)?.ns), read).await;
        read.map_err(|error| KernelError::new(format!("read sysctls in {ns}"), error))
    }

    async fn tcp_sockets(&self, ns: &Ns) -> Result<usize, KernelError> {
        let count = netns::inside_nonblocking(Arc::clone(&self.handle(ns)?.ns), netns::tcp_sockets);
        let failed = |error| KernelError::new(format!("count the sockets in {ns}"), error);
        count.await.map_err(failed)
    }

    async fn changes(&self, timeout: Duration) -> Result<Changes, KernelError> {
        let changes = self.next_changes(timeout).await;
        changes.map_err(|error| KernelError::new("receive netlink notifications", error))
    }

    async fn watch_contacts(&self, ns: &Ns) -> Result<Option<BTreeSet<Ipv4Addr>>, KernelError> {
        let (host, handle) = (self.handle(&Ns::Host)?, self.handle(ns)?);
        let read = async {
            let id = watch::id_of(host.route().await?, handle.ns.as_raw_fd()).await?;
            self.contact_watcher().await?.watch(id, ns.clone());
            neighbour::addresses(handle.route().await?).await
        };
        let failed = |error| KernelError::new(format!("watch the ARP table in {ns}"), error);
        read.await.map(Some).map_err(failed)
    }

    async fn contacts(&self) -> Result<Contacts, KernelError> {
        let next = async { self.contact_watcher().await?.next().await };
        next.await
            .map_err(|error| KernelError::new("receive ARP notifications", error))
    }

    async fn has_egress_hook(&self, ns: &Ns) -> Result<bool, KernelError> {
        let probe = || async {
            let tried = self
                .handle(ns)?
                .netfilter(reply_filter::has_egress_hook)
                .await;
            tried.map_err(|error| {
                KernelError::new(format!("try the nftables egress hook in {ns}"), error)
            })
        };
        self.egress_hook.get_or_try_init(probe).await.copied()
    }

    async fn add_reply_filter(&self, ns: &Ns, device: &str) -> Result<bool, KernelError> {
        let handle = self.handle(ns)?;
        let add = async {
            let program = self
                .reply_program
                .get_or_try_init(|| async { reply_filter::load() })
                .await?;
            reply_filter::add(handle.route().await?, device, program).await
        };
        add.await.map_err(|error| {
            KernelError::new(format!("add a tc BPF filter to {device} in {ns}"), error)
        })
    }

    async fn socket(
        &self,
        ns: &Ns,
        domain: socket2::Domain,
        kind: socket2::Type,
    ) -> Result<Option<socket2::Socket>, KernelError> {
        let open = move || socket2::Socket::new(domain, kind.nonblocking(), None).map(Some);
        let opened = netns::inside_nonblocking(Arc::clone(&self.handle(ns)?.ns), open).await;
        opened.map_err(|error| KernelError::new(format!("open a socket in {ns}"), error))
    }

    async fn link_counters(&self, ns: &Ns) -> Option<std::fs::File> {
        let fd = netns::open(&self.path_of(ns)).ok()?;
        let open = || std::fs::File::open("/proc/thread-self/net/dev");
        netns::inside(Arc::new(fd), open).await.ok()
    }

    async fn probe_socket(&self, ns: &Ns) -> Result<Option<socket2::Socket>, KernelError> {
        // A handle would keep the namespace alive if it is removed meanwhile.
        let open = async {
            let fd = netns::open(&self.path_of(ns))?;
            netns::inside(Arc::new(fd), packet::open).await
        };
        let failed = |error| KernelError::new(format!("open a packet socket in {ns}"), error);
        open.await.map(Some).map_err(failed)
    }

    async fn run(&self, ns: &Ns, steps: Vec<Step>) -> Result<(), KernelError> {
        let mut last = LastDevice::default();
        for step in &steps {
            if matches!(step, Step::DeleteLink { .. }) {
                last = LastDevice::default();
            }
            self.step(ns, step, &mut last).await?;
        }
        Ok(())
    }

    async fn forget(&self, ns: &Ns, which: Vec<ConntrackFilter>) -> Result<usize, KernelError> {
        let handle = self.handle(ns)?;
        if handle.is_index_suspect.swap(false, Relaxed) {
            let removed = self
                .run(ns, vec![Step::Rules(contacted::remove_index())])
                .await;
            removed.inspect_err(|_| handle.is_index_suspect.store(true, Relaxed))?;
        }
        let conntrack::Forgotten { count, abandoned } = handle
            .netfilter(move |socket| contacted::forget(socket, &which))
            .await
            .map_err(|error| {
                KernelError::new(format!("delete conntrack entries in {ns}"), error)
            })?;

        if !abandoned.is_empty() {
            let reset = move || super::reset::reset_all(&abandoned);
            if let Err(error) = netns::inside(Arc::clone(&handle.ns), reset).await {
                tracing::warn!(%ns, %error, "cannot reset the connections to a task that is gone; idle clients will not notice");
            }
        }
        Ok(count)
    }

    async fn udp(&self, ns: &Ns, at: SocketAddr) -> Result<Option<UdpSocket>, KernelError> {
        let made = netns::inside_nonblocking(Arc::clone(&self.handle(ns)?.ns), move || {
            let socket = UdpSocket::bind(at)?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        });
        made.await
            .map(Some)
            .map_err(|error| KernelError::new(format!("bind UDP {at} in {ns}"), error))
    }

    async fn tcp(&self, ns: &Ns, at: SocketAddr) -> Result<Option<TcpListener>, KernelError> {
        let made = netns::inside_nonblocking(Arc::clone(&self.handle(ns)?.ns), move || {
            let socket = TcpListener::bind(at)?;
            socket.set_nonblocking(true)?;
            Ok(socket)
        });
        made.await
            .map(Some)
            .map_err(|error| KernelError::new(format!("bind TCP {at} in {ns}"), error))
    }

    async fn connect(
        &self,
        ns: &Ns,
        to: SocketAddr,
        timeout: Duration,
    ) -> Result<Option<TcpStream>, KernelError> {
        let made = netns::inside(Arc::clone(&self.handle(ns)?.ns), move || {
            let stream = TcpStream::connect_timeout(&to, timeout)?;
            stream.set_nonblocking(true)?;
            Ok(stream)
        });
        made.await
            .map(Some)
            .map_err(|error| KernelError::new(format!("connect to {to} from {ns}"), error))
    }
}

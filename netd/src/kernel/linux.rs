//! The real kernel: runs steps through netlink sockets that it keeps open in each namespace.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use netlink_sys::Socket;
use tokio::sync::OnceCell;

use super::{Kernel, KernelError, conntrack, link, neighbour, netns, nft, route, socket, sysctl};
use crate::names::Ns;
use crate::step::{ConntrackFilter, NamespaceSnapshot, Port, Step};

/// The network stack of this machine, with one namespace acting as the node's host namespace.
pub struct LinuxKernel {
    host: Arc<OwnedFd>,
    dir: PathBuf,
    handles: Mutex<HashMap<Ns, Arc<NetlinkHandle>>>,
}

/// The netlink sockets of one namespace. They keep it alive, so they are closed when it is removed.
struct NetlinkHandle {
    ns: Arc<OwnedFd>,
    route: OnceCell<rtnetlink::Handle>,
    netfilter: OnceCell<Arc<Mutex<Socket>>>,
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
        })
    }

    fn handles(&self) -> MutexGuard<'_, HashMap<Ns, Arc<NetlinkHandle>>> {
        // The map is always consistent, so poisoning can be ignored.
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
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
        let handle = NetlinkHandle {
            ns: fd,
            route: OnceCell::new(),
            netfilter: OnceCell::new(),
        };
        Ok(Arc::clone(
            self.handles().entry(ns.clone()).or_insert(Arc::new(handle)),
        ))
    }

    async fn step(&self, ns: &Ns, step: &Step) -> Result<(), KernelError> {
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
                tunnel,
                mtu,
            } => {
                let host = self.handle(&Ns::Host)?;
                let underlay = host.route().await.map_err(failed)?;
                let made = async {
                    link::add_vxlan(underlay, handle.ns.as_raw_fd(), name, *tunnel, *mtu).await?;
                    link::set_bridge(route, name, bridge).await?;
                    let port = Port::Computed {
                        bridge: bridge.clone(),
                    };
                    link::set_port(route, name, &port).await?;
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
                    if let Port::Computed { bridge } | Port::Isolated { bridge } = port {
                        link::set_bridge(route, name, bridge).await?;
                    }
                    link::set_port(route, name, port).await?;
                    link::set_up(route, name).await
                };
                made.await.map_err(failed)
            }
            Step::DeleteLink { name } => link::delete(route, name).await.map_err(failed),
            Step::SetUp { name } => link::set_up(route, name).await.map_err(failed),
            Step::SetMtu { name, mtu } => link::set_mtu(route, name, *mtu).await.map_err(failed),
            Step::AwaitCarrier { name } => link::await_carrier(route, name).await.map_err(failed),
            other => other_step(&handle, route, other).await.map_err(failed),
        }
    }
}

async fn other_step(
    netlink: &NetlinkHandle,
    handle: &rtnetlink::Handle,
    step: &Step,
) -> io::Result<()> {
    match step {
        Step::AddAddress { dev, address } => {
            let index = link::index_of(handle, dev).await?;
            route::add_address(handle, index, *address).await
        }
        Step::AddRoute(route) => {
            let index = link::index_of(handle, &route.dev).await?;
            route::add(handle, index, route).await
        }
        Step::AnswerBy { dev, from, via } => {
            let index = link::index_of(handle, dev).await?;
            route::add_source_route(handle, index, *from, *via).await
        }
        Step::PutForwarding(entry) => {
            let index = link::index_of(handle, &entry.dev).await?;
            neighbour::put_forwarding(handle, index, entry).await
        }
        Step::DropForwarding(entry) => {
            let index = link::index_of(handle, &entry.dev).await?;
            neighbour::drop_forwarding(handle, index, entry).await
        }
        Step::PutNeighbour(entry) => {
            let index = link::index_of(handle, &entry.dev).await?;
            neighbour::put(handle, index, entry).await
        }
        Step::DropNeighbour(entry) => {
            let index = link::index_of(handle, &entry.dev).await?;
            neighbour::drop(handle, index, entry).await
        }
        Step::Sysctl { key, value } => {
            let (key, value) = (key.clone(), *value);
            netns::inside(Arc::clone(&netlink.ns), move || sysctl::write(&key, value)).await
        }
        Step::Raise { key, least } => {
            let (name, least) = (key.clone(), *least);
            let raise = move || sysctl::raise(&name, least);
            if let Err(error) = netns::inside(Arc::clone(&netlink.ns), raise).await {
                tracing::warn!(setting = %key, %least, %error, "cannot raise a sysctl limit; keeping its current value");
            }
            Ok(())
        }
        Step::Rules(edits) => {
            let edits = edits.clone();
            netlink
                .netfilter(move |socket| nft::commit(socket, &edits))
                .await
        }
        _ => Err(io::Error::from(io::ErrorKind::Unsupported)),
    }
}

impl NetlinkHandle {
    async fn route(&self) -> io::Result<&rtnetlink::Handle> {
        self.route
            .get_or_try_init(|| socket::open_route(Arc::clone(&self.ns)))
            .await
    }

    /// Uses the netfilter socket on a blocking thread, because a commit waits for readers of the old rules.
    async fn netfilter<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Socket) -> io::Result<T> + Send + 'static,
    {
        let open = || async {
            let socket = socket::open_netfilter(Arc::clone(&self.ns)).await?;
            Ok::<_, io::Error>(Arc::new(Mutex::new(socket)))
        };
        let socket = Arc::clone(self.netfilter.get_or_try_init(open).await?);
        tokio::task::spawn_blocking(move || {
            work(&socket.lock().unwrap_or_else(PoisonError::into_inner))
        })
        .await
        .map_err(io::Error::other)?
    }
}

/// Describes a step for error messages.
fn describe(step: &Step) -> String {
    match step {
        Step::AddBridge { name, .. } => format!("create bridge {name}"),
        Step::AddVxlan { name, tunnel, .. } => {
            format!(
                "create {name} (VNI {}, UDP port {})",
                tunnel.vni, tunnel.port
            )
        }
        Step::AddVeth { name, peer, .. } => format!("create {name} with peer {}", peer.name),
        Step::DeleteLink { name } => format!("delete {name}"),
        Step::SetUp { name } => format!("set {name} up"),
        Step::AwaitCarrier { name } => format!("wait for a carrier on {name}"),
        Step::SetMtu { name, mtu } => format!("set the MTU of {name} to {mtu}"),
        Step::AddAddress { dev, address } => format!("assign the address {address} to {dev}"),
        Step::AddRoute(route) => format!("add a route to {} on {}", route.to, route.dev),
        Step::AnswerBy { dev, from, .. } => format!("route traffic from {from} through {dev}"),
        Step::PutForwarding(entry) => format!("add FDB entry {} on {}", entry.mac, entry.dev),
        Step::DropForwarding(entry) => format!("delete FDB entry {} on {}", entry.mac, entry.dev),
        Step::PutNeighbour(entry) => {
            format!(
                "add neighbour entry {} ({}) on {}",
                entry.address, entry.mac, entry.dev
            )
        }
        Step::DropNeighbour(entry) => {
            format!("delete neighbour entry {} on {}", entry.address, entry.dev)
        }
        Step::Sysctl { key, value } => format!("set net/{key} to {value}"),
        Step::Raise { key, least } => format!("raise net/{key} to {least}"),
        Step::Rules(_) => "change nftables".to_owned(),
    }
}

impl Kernel for LinuxKernel {
    async fn make_namespace(&self, ns: &Ns) -> Result<(), KernelError> {
        let path = self.path_of(ns);
        if !netns::is_pinned(&path) {
            netns::make(path)
                .await
                .map_err(|error| KernelError::new(format!("create {ns}"), error))?;
        }
        self.step(
            ns,
            &Step::SetUp {
                name: "lo".to_owned(),
            },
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
        self.step(
            ns,
            &Step::SetUp {
                name: "lo".to_owned(),
            },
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
            let (links, names) = link::list(handle).await?;
            let (routes, uplinks) = route::list(handle, &names).await?;
            Ok(NamespaceSnapshot {
                links,
                addresses: route::list_addresses(handle, &names).await?,
                routes,
                uplinks,
                forwarding: neighbour::list_forwarding(handle, &names).await?,
                neighbours: neighbour::list(handle, &names).await?,
            })
        };
        look.await
            .map_err(|error: io::Error| KernelError::new(format!("inspect {ns}"), error))
    }

    async fn run(&self, ns: &Ns, steps: Vec<Step>) -> Result<(), KernelError> {
        for step in &steps {
            self.step(ns, step).await?;
        }
        Ok(())
    }

    async fn forget(&self, ns: &Ns, which: Vec<ConntrackFilter>) -> Result<usize, KernelError> {
        self.handle(ns)?
            .netfilter(move |socket| conntrack::forget(socket, &which))
            .await
            .map_err(|error| KernelError::new(format!("delete conntrack entries in {ns}"), error))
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

//! The sockets that netd keeps open in one namespace, and the steps that need no others.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use netlink_sys::Socket;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::neighbour::EntryChange;
use super::{blocking, ipv6, link, neighbour, netns, nft, route, socket, sysctl, wireguard};
use crate::step::Step;

/// The netlink sockets of one namespace. They keep it alive, so they are closed when it is removed.
pub(super) struct NetlinkHandle {
    pub(super) ns: Arc<OwnedFd>,
    route: OnceCell<socket::Handle>,
    netfilter: OnceCell<Arc<Mutex<Socket>>>,
    /// The netlink port of the netfilter socket, which identifies our own changes in notifications.
    pub(super) netfilter_port: OnceLock<u32>,
    /// Its id in notifications, once it is watched; `None` for the node's namespace.
    pub(super) id: OnceLock<Option<i32>>,
    /// Our own changes since the notifications were last read, and since the read before. One may be under way during a read.
    own_entries: Mutex<[BTreeSet<EntryChange>; 2]>,
    /// The node's namespace has changed, so a firewall may have loaded an old copy of the index of contacted addresses.
    pub(super) is_index_suspect: AtomicBool,
}

/// The name and the index of the device whose entry the last step has changed. Looking it up costs more than an entry.
#[derive(Default)]
pub(super) struct LastDevice(Option<(String, u32)>);

impl LastDevice {
    async fn index(&mut self, handle: &socket::Handle, dev: &str) -> io::Result<u32> {
        if let Some((_, index)) = self.0.as_ref().filter(|(name, _)| name == dev) {
            return Ok(*index);
        }
        let index = link::index_of(handle, dev).await?;
        self.0 = Some((dev.to_owned(), index));
        Ok(index)
    }
}

/// Runs a step that concerns only one namespace.
pub(super) async fn other_step(
    netlink: &NetlinkHandle,
    handle: &socket::Handle,
    step: &Step,
    last: &mut LastDevice,
) -> io::Result<()> {
    if netlink.id.get().is_some() {
        netlink.own_entries.lock()[0].extend(EntryChange::of(step));
    }

    let index = |dev| link::index_of(handle, dev);
    match step {
        Step::AddSharedPort { mtu } => link::add_shared_port(handle, *mtu).await,
        Step::DeleteLink { name } => link::delete(handle, name).await,
        Step::SetUp { name } => link::set_up(handle, name).await,
        Step::SetMtu { name, mtu } => link::set_mtu(handle, name, *mtu).await,
        Step::AwaitCarrier { name } => link::await_carrier(handle, name).await,
        Step::SetMac { name, mac } => link::set_mac(handle, name, *mac).await,
        Step::JoinBridge { name, port } => link::join_bridge(handle, name, port).await,
        Step::AddAddress { dev, address } => {
            route::add_address(handle, index(dev).await?, *address).await
        }
        Step::AddRoute(it) => route::add(handle, index(&it.dev).await?, it).await,
        Step::AnswerBy { dev, from, via } => {
            route::add_source_route(handle, index(dev).await?, *from, *via).await
        }
        Step::PutTableRoute(it) => route::put_in_table(handle, index(&it.dev).await?, it).await,
        Step::DropTableRoute(it) => match index(&it.dev).await {
            // Its routes went with it.
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => Ok(()),
            found => route::drop_from_table(handle, found?, it).await,
        },
        Step::PutPolicy(policy) => route::put_policy(handle, *policy).await,
        Step::DropPolicy(policy) => route::drop_policy(handle, *policy).await,
        Step::AddIpv6Address { dev, address } => {
            ipv6::add_address(handle, index(dev).await?, *address).await
        }
        Step::PutIpv6Route(route) => ipv6::put_route(handle, index(&route.dev).await?, route).await,
        Step::PutWireguardPeer { .. } | Step::DropWireguardPeer { .. } => {
            netlink.configure_wireguard(step).await
        }
        Step::Sysctl { key, value } => {
            let (key, value) = (key.clone(), *value);
            let write = move || sysctl::write(&key, value);
            netns::inside_nonblocking(Arc::clone(&netlink.ns), write).await
        }
        Step::Raise { key, least } => {
            let (name, least) = (key.clone(), *least);
            let raise = move || sysctl::raise(&name, least);
            if let Err(error) = netns::inside_nonblocking(Arc::clone(&netlink.ns), raise).await {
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
        _ => entry_step(handle, step, last).await,
    }
}

/// Runs a step that changes an FDB or neighbour entry.
async fn entry_step(handle: &socket::Handle, step: &Step, last: &mut LastDevice) -> io::Result<()> {
    match step {
        Step::PutForwarding(it) => {
            neighbour::put_forwarding(handle, last.index(handle, &it.dev).await?, it).await
        }
        Step::DropForwarding(it) => {
            neighbour::drop_forwarding(handle, last.index(handle, &it.dev).await?, it).await
        }
        Step::PutNeighbour(it) => {
            let index = last.index(handle, &it.dev).await?;
            neighbour::put(handle, index, it.address.into(), it.mac).await
        }
        Step::DropNeighbour(it) => {
            let index = last.index(handle, &it.dev).await?;
            neighbour::drop(handle, index, it.address.into(), it.mac).await
        }
        Step::PutIpv6Neighbour(entry) => {
            let index = last.index(handle, &entry.dev).await?;
            neighbour::put(handle, index, entry.address.into(), entry.mac).await
        }
        Step::DropIpv6Neighbour(entry) => {
            let index = last.index(handle, &entry.dev).await?;
            neighbour::drop(handle, index, entry.address.into(), entry.mac).await
        }
        _ => Err(io::Error::from(io::ErrorKind::Unsupported)),
    }
}

impl NetlinkHandle {
    pub(super) fn new(ns: Arc<OwnedFd>) -> Self {
        Self {
            ns,
            route: OnceCell::new(),
            netfilter: OnceCell::new(),
            netfilter_port: OnceLock::new(),
            id: OnceLock::new(),
            own_entries: Mutex::default(),
            is_index_suspect: AtomicBool::new(false),
        }
    }

    /// Returns whether another program has caused one of the notifications of a read.
    pub(super) fn has_foreign_entry(&self, notified: Option<&BTreeSet<EntryChange>>) -> bool {
        let [recent, earlier] = &mut *self.own_entries.lock();
        let mut changes = notified.into_iter().flatten();
        let is_foreign =
            changes.any(|change| !recent.contains(change) && !earlier.contains(change));
        *earlier = std::mem::take(recent);
        is_foreign
    }

    pub(super) async fn route(&self) -> io::Result<&socket::Handle> {
        self.route
            .get_or_try_init(|| socket::open_route(Arc::clone(&self.ns)))
            .await
    }

    pub(super) async fn configure_wireguard(&self, step: &Step) -> io::Result<()> {
        let step = step.clone();
        netns::inside(Arc::clone(&self.ns), move || wireguard::configure(&step)).await
    }

    /// Uses the netfilter socket on a blocking thread, because a commit waits for readers of the old rules.
    pub(super) async fn netfilter<T, F>(&self, work: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Socket) -> io::Result<T> + Send + 'static,
    {
        let open = || async {
            let socket = socket::open_netfilter(Arc::clone(&self.ns)).await?;
            let address = socket.local_addr()?;
            self.netfilter_port.get_or_init(|| address.port_number());
            Ok::<_, io::Error>(Arc::new(Mutex::new(socket)))
        };
        let socket = Arc::clone(self.netfilter.get_or_try_init(open).await?);
        blocking::run(move || work(&socket.lock())).await
    }
}

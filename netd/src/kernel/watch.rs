//! Notifications of changes to links, addresses, routes, neighbours and nftables rules.
//!
//! Two sockets in the node's namespace receive those of all namespaces, each tagged with the namespace's id.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use libc::{NETLINK_NETFILTER, NETLINK_ROUTE};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::nsid::{NsIdAttribute, NsIdMessage};
use netlink_sys::Socket;
use nix::errno::Errno;
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use socket2::{SockFilter, SockRef};
use tokio::io::unix::AsyncFd;

use super::neighbour::EntryChange;
use super::socket::{Handle, OWN_PORT, change, get};

/// RTNLGRP_LINK, _NEIGH, _TC, _IPV4_IFADDR, _IPV4_ROUTE, _IPV4_RULE, _IPV6_ROUTE, _IPV4_NETCONF and _IPV6_NETCONF.
const ROUTE_GROUPS: [u32; 9] = [1, 3, 4, 5, 7, 8, 11, 24, 25];
/// NFNLGRP_NFTABLES.
const NFTABLES_GROUP: u32 = 7;
/// Where a message has its type and its sender, and one about a neighbour its state.
const KIND_OFFSET: u32 = 4;
const PORT_OFFSET: u32 = 12;
const STATE_OFFSET: u32 = 24;
/// Holds the notifications of some hundred container starts.
const BUFFER: usize = 8 * 1024 * 1024;
/// The pause after the first notification, so that a script's next commands are handled with it.
const DEBOUNCE: Duration = Duration::from_millis(100);
/// The limit for one read, so that a flood cannot occupy the thread.
pub(super) const MAX_MESSAGES: usize = 10_000;

/// The subscribed sockets.
pub(super) struct Watcher {
    route: AsyncFd<Socket>,
    netfilter: AsyncFd<Socket>,
}

/// The notifications since the last call. A namespace id of `None` is the node's namespace.
#[derive(Default)]
pub(super) struct Notifications {
    pub(super) lost: bool,
    /// The namespace of each, and for nftables the netlink port that made the change.
    pub(super) sources: BTreeSet<(Option<i32>, Option<u32>)>,
    /// Those of FDB and ARP entries instead, which do not say who made the change.
    pub(super) entries: BTreeMap<Option<i32>, BTreeSet<EntryChange>>,
}

/// Opens a socket for these groups of all namespaces that have an id in the calling thread's.
pub(super) fn open(protocol: i32, groups: &[u32]) -> io::Result<Socket> {
    let socket = Socket::new(protocol)?;
    socket.bind_auto()?;
    socket.set_nonblocking(true)?;
    socket.set_listen_all_namespaces(true)?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER)?;
    groups
        .iter()
        .try_for_each(|group| socket.add_membership(*group))?;
    Ok(socket)
}

/// Opens the sockets for [`Watcher::new`] in the calling thread's namespace.
pub(super) fn subscribe() -> io::Result<(Socket, Socket)> {
    let route = open(NETLINK_ROUTE, &ROUTE_GROUPS)?;
    SockRef::from(&route).attach_filter(&without_learned_neighbours())?;
    let netfilter = open(NETLINK_NETFILTER, &[NFTABLES_GROUP])?;
    SockRef::from(&netfilter).attach_filter(&without_own_changes())?;
    Ok((route, netfilter))
}

/// Returns a socket filter that drops our own changes of rules. To deliver one, the kernel searches the ids of all namespaces.
fn without_own_changes() -> [SockFilter; 4] {
    [
        SockFilter::new(0x20, 0, 0, PORT_OFFSET),
        SockFilter::new(0x15, 0, 1, OWN_PORT.to_be()),
        SockFilter::new(0x06, 0, 0, 0),
        SockFilter::new(0x06, 0, 0, u32::MAX),
    ]
}

/// Returns a socket filter that drops ordinary ARP results and their expiry. Every peer causes several of them a minute.
fn without_learned_neighbours() -> [SockFilter; 9] {
    // Classic BPF loads in network byte order. A jump counts the instructions to skip.
    let load = |offset| SockFilter::new(0x28, 0, 0, offset);
    let if_equal = |value: u16, yes, no| SockFilter::new(0x15, yes, no, value.to_be().into());
    let if_any = |bits: u16, yes, no| SockFilter::new(0x45, yes, no, bits.to_be().into());
    let keep = |bytes| SockFilter::new(0x06, 0, 0, bytes);
    [
        load(KIND_OFFSET),
        if_equal(libc::RTM_NEWNEIGH, 0, 2),
        load(STATE_OFFSET),
        if_any(libc::NUD_PERMANENT | libc::NUD_NOARP, 4, 3),
        if_equal(libc::RTM_DELNEIGH, 0, 3),
        load(STATE_OFFSET),
        // A permanent entry that is deleted has the state "failed".
        if_equal(libc::NUD_STALE, 0, 1),
        keep(0),
        keep(u32::MAX),
    ]
}

/// Returns the id of the namespace `fd` in the namespace of `host`, after assigning one if it has none.
pub(super) async fn id_of(host: &Handle, fd: RawFd) -> io::Result<i32> {
    let mut request = NsIdMessage::default();
    request.attributes = vec![NsIdAttribute::Fd(fd.cast_unsigned())];
    let mut assign = request.clone();
    assign.attributes.push(NsIdAttribute::Id(-1));
    match change(host, RouteNetlinkMessage::NewNsId(assign), 0).await {
        Err(error) if error.raw_os_error() != Some(libc::EEXIST) => return Err(error),
        _ => {}
    }
    let RouteNetlinkMessage::NewNsId(found) =
        get(host, RouteNetlinkMessage::GetNsId(request)).await?
    else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let id = found
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            NsIdAttribute::Id(id) => Some(*id),
            _ => None,
        });
    id.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

impl Watcher {
    #[expect(
        deprecated,
        reason = "each socket owns its descriptor and never replaces it"
    )]
    pub(super) fn new((route, netfilter): (Socket, Socket)) -> io::Result<Self> {
        Ok(Self {
            route: AsyncFd::new(route)?,
            netfilter: AsyncFd::new(netfilter)?,
        })
    }

    /// Waits for notifications, at most for `timeout`.
    pub(super) async fn next(&self, timeout: Duration) -> io::Result<Notifications> {
        let readable = async {
            tokio::select! {
                ready = self.route.readable() => ready.map(drop),
                ready = self.netfilter.readable() => ready.map(drop),
            }
        };
        if let Ok(ready) = tokio::time::timeout(timeout, readable).await {
            ready?;
            tokio::time::sleep(DEBOUNCE).await;
        }
        let mut found = Notifications::default();
        for (socket, is_nftables) in [(&self.route, false), (&self.netfilter, true)] {
            let drained = socket.try_io(tokio::io::Interest::READABLE, |socket| {
                drain(socket, is_nftables, &mut found)
            });
            match drained {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok(found)
    }
}

/// Reads the start of one notification, and returns the id of its namespace.
pub(super) fn receive(socket: &Socket, head: &mut [u8]) -> nix::Result<Option<i32>> {
    let (mut control, mut parts) = (nix::cmsg_space!(i32), [IoSliceMut::new(head)]);
    let flags = MsgFlags::empty();
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut parts, Some(&mut control), flags)?;
    Ok(message.cmsgs()?.find_map(|part| match part {
        ControlMessageOwned::Unknown(part) => part
            .data_bytes
            .first_chunk()
            .copied()
            .map(i32::from_ne_bytes),
        _ => None,
    }))
}

/// Reads notifications until the socket would block. The end of a long one is discarded.
fn drain(socket: &Socket, is_nftables: bool, found: &mut Notifications) -> io::Result<()> {
    for _ in 0..MAX_MESSAGES {
        let mut head = [0; 256];
        let id = match receive(socket, &mut head) {
            Ok(id) => id,
            Err(Errno::ENOBUFS) => {
                found.lost = true;
                continue;
            }
            Err(errno) => return Err(errno.into()),
        };
        if is_nftables {
            let port = u32::from_ne_bytes([head[12], head[13], head[14], head[15]]);
            found.sources.insert((id, Some(port)));
        } else if let Some(change) = EntryChange::parse(&head) {
            found.entries.entry(id).or_default().insert(change);
        } else {
            found.sources.insert((id, None));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{contacted, netns, nft, socket};
    use super::*;

    #[tokio::test]
    async fn only_the_rule_changes_of_other_sockets_are_delivered() {
        let create = || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            (netns::current().unwrap(), subscribe().unwrap().1)
        };
        let (ns, watcher) = std::thread::spawn(create).join().unwrap();
        let ns = Arc::new(ns);
        let own = socket::open_netfilter(Arc::clone(&ns)).await.unwrap();
        let other = socket::open_netfilter(ns).await.unwrap();

        for (sender, is_delivered) in [(own, false), (other, true)] {
            nft::commit(&sender, &contacted::remove_index()).unwrap();
            assert_eq!(receive(&watcher, &mut [0; 16]).is_ok(), is_delivered);
        }
    }
}

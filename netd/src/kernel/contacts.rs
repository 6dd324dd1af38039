//! Reports the neighbours that containers talk to, from the kernel's ARP notifications. This costs their packets nothing.

use std::collections::HashMap;
use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use libc::NETLINK_ROUTE;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_sys::Socket;
use nix::errno::Errno;
use parking_lot::Mutex;
use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::{Contacts, neighbour, watch};
use crate::names::Ns;

/// The pause between two reads, which bounds the wake-ups of a busy node.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct ContactWatcher {
    socket: AsyncFd<Socket>,
    /// The watched namespaces by id. The kernel reuses the lowest free id, which bounds the entries of removed ones.
    namespaces: Mutex<HashMap<i32, Ns>>,
}

/// Opens the socket for [`ContactWatcher::new`] in the calling thread's namespace.
pub(super) fn subscribe() -> io::Result<Socket> {
    watch::open(NETLINK_ROUTE, &[libc::RTNLGRP_NEIGH])
}

impl ContactWatcher {
    #[expect(
        deprecated,
        reason = "the socket owns its descriptor and never replaces it"
    )]
    pub(super) fn new(socket: Socket) -> io::Result<Self> {
        Ok(Self {
            socket: AsyncFd::new(socket)?,
            namespaces: Mutex::default(),
        })
    }

    pub(super) fn watch(&self, id: i32, ns: Ns) {
        self.namespaces.lock().insert(id, ns);
    }

    pub(super) async fn next(&self) -> io::Result<Contacts> {
        let mut found = Contacts::default();
        while found == Contacts::default() {
            tokio::time::sleep(PAUSE).await;
            self.socket.readable().await?.retain_ready();
            match self
                .socket
                .try_io(Interest::READABLE, |socket| self.drain(socket, &mut found))
            {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
        }
        Ok(found)
    }

    fn drain(&self, socket: &Socket, found: &mut Contacts) -> io::Result<()> {
        let namespaces = self.namespaces.lock();
        for _ in 0..watch::MAX_MESSAGES {
            let mut message = [0; 256];
            match watch::receive(socket, &mut message) {
                Err(Errno::ENOBUFS) => found.lost = true,
                received => {
                    if let Some(ns) = received?.and_then(|id| namespaces.get(&id))
                        && let Some(address) = address_in(&message)
                    {
                        found
                            .addresses
                            .entry(ns.clone())
                            .or_default()
                            .insert(address);
                    }
                }
            }
        }
        Ok(())
    }
}

fn address_in(message: &[u8]) -> Option<Ipv4Addr> {
    match NetlinkMessage::deserialize(message).ok()?.payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewNeighbour(entry)) => {
            neighbour::address_of(&entry)
        }
        _ => None,
    }
}

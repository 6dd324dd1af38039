//! The packet sockets of peer probes: one on the bridge of each network on which another node has a live task.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;

use skep_proto::error::with_causes;
use skep_proto::ids::NetworkId;
use socket2::Socket;

use super::frame::{self, Echo};
use super::monitor::{Request, has_peers};
use super::traffic::Traffic;
use crate::current_view::CurrentView;
use crate::kernel::Kernel;
use crate::names::network_ns;
use crate::plan;

/// The limit for one read of a socket, so that a flood cannot occupy the thread.
const MAX_REPLIES: usize = 4096;

struct BridgeSocket {
    socket: Socket,
    /// The inode of its namespace, which differs if the network has left the node and returned.
    inode: Option<u64>,
    traffic: Option<Traffic>,
    mtu: u16,
}

#[derive(Default)]
pub(super) struct Sockets {
    /// This node's number.
    number: u16,
    open: BTreeMap<NetworkId, BridgeSocket>,
    /// The networks whose socket could not be opened or has failed.
    failed: BTreeSet<NetworkId>,
}

impl Sockets {
    pub(super) fn has(&self, network: NetworkId) -> bool {
        self.open.contains_key(&network)
    }

    pub(super) fn is_incomplete(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Opens and closes sockets to match a view.
    pub(super) async fn open(&mut self, kernel: &impl Kernel, current: &CurrentView) {
        let (view, me) = (&current.assigned, current.me);
        self.number = plan::own_node(view, me).map_or(0, |own| own.number);
        let mut unused = std::mem::take(&mut self.open);
        let failed_before = std::mem::take(&mut self.failed);
        for network in view
            .networks
            .iter()
            .filter(|network| has_peers(network, me))
        {
            let ns = network_ns(&network.id.to_string());
            let inode = kernel.path_of(&ns).metadata().ok().map(|about| about.ino());
            if let Some(kept) = unused
                .remove(&network.id)
                .filter(|open| open.inode == inode)
            {
                let mtu = network.mtu;
                self.open.insert(network.id, BridgeSocket { mtu, ..kept });
                continue;
            }
            match kernel.probe_socket(&ns).await {
                Ok(None) => {}
                Ok(Some(socket)) => {
                    let traffic = kernel.link_counters(&ns).await.map(Traffic::new);
                    self.open.insert(
                        network.id,
                        BridgeSocket {
                            socket,
                            inode,
                            traffic,
                            mtu: network.mtu,
                        },
                    );
                }
                Err(error) => {
                    self.failed.insert(network.id);
                    if !failed_before.contains(&network.id) {
                        let error = with_causes(&error);
                        tracing::warn!(
                            network = network.name,
                            error,
                            "cannot probe the other nodes; retrying"
                        );
                    }
                }
            }
        }
        if !unused.is_empty() {
            // Closing a packet socket waits for an RCU grace period.
            tokio::task::spawn_blocking(move || drop(unused));
        }
    }

    /// Sends probes, and closes each socket that fails, as it does if its bridge is deleted. Returns `false` if one did.
    pub(super) fn send(&mut self, requests: &[Request]) -> bool {
        let before = self.open.len();
        for request in requests {
            let frame = request.echo.request(request.source_mac, self.number);
            if let Some(open) = self.open.get(&request.network)
                && let Err(error) = open.socket.send(&frame)
                // Probes to dead peers fill the buffer while ARP waits for them, and a full queue loses packets too.
                && error.kind() != ErrorKind::WouldBlock
                && error.raw_os_error() != Some(libc::ENOBUFS)
            {
                tracing::debug!(network.id = %request.network, %error, "cannot send a probe");
                self.open.remove(&request.network);
                self.failed.insert(request.network);
            }
        }
        self.open.len() == before
    }

    /// Sends a probe of full size. Returns `false` if this node refuses it, as it does while the MTU changes.
    pub(super) fn send_full(&self, request: Request) -> bool {
        self.open.get(&request.network).is_some_and(|open| {
            let Request {
                echo, source_mac, ..
            } = request;
            let frame = echo.full_request(source_mac, self.number, open.mtu);
            open.socket.send(&frame).is_ok()
        })
    }

    /// A socket that fails is left to the next probe.
    pub(super) fn send_calls(&self, network: NetworkId, frames: &[[u8; frame::LEN]]) {
        let Some(open) = self.open.get(&network) else {
            return;
        };
        for frame in frames {
            drop(open.socket.send(frame));
        }
    }

    /// Whether the networks have sent nothing but probes to other nodes since the last call.
    pub(super) fn are_quiet(&mut self) -> bool {
        let mut are_quiet = true;
        for open in self.open.values_mut() {
            let mtu = open.mtu;
            are_quiet &= open.traffic.as_mut().is_some_and(|it| it.is_quiet(mtu));
        }
        are_quiet
    }

    /// Passes on the replies that have arrived, and whether they are of full size.
    pub(super) fn receive(&self, mut note: impl FnMut(NetworkId, Echo, bool)) {
        let mut frame = [0; frame::LEN];
        for (network, open) in &self.open {
            for _ in 0..MAX_REPLIES {
                match (&open.socket).read(&mut frame) {
                    Ok(length) => {
                        if let Some(echo) = Echo::of_reply(&frame).filter(|_| length == frame::LEN)
                        {
                            note(*network, echo, frame::is_padded(&frame));
                        }
                    }
                    Err(_) => break,
                }
            }
        }
    }
}

//! Beacons, with which a node's standby process tells peers that it runs, and that all backends on its node do. Pure.
//!
//! A probe is answered by the kernel, also for a task that has exited, or on a node whose processes all hang. A beacon has
//! the form of a probe's reply, so that it passes the same rules. Its source address is 0.0.0.0, which older releases
//! ignore, and its sequence number is the sender's node number.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::view::{EndpointState, NetworkView, NodeView, View};

use super::frame::Echo;
use super::monitor::sources;
use crate::names::Mac;
use crate::plan;

pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// How long a beacon counts. One may be lost.
pub(super) const LIFETIME: Duration = Duration::from_millis(2500);
/// The report of one peer is enough for the managers.
const MAX_PEERS: usize = 16;

/// The beacons of one node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Beacons {
    /// The IDs of the node's tasks that get connections.
    backends: Vec<u128>,
    /// One for each peer, with the ID of its network.
    frames: Vec<(u128, Vec<u8>)>,
}

impl Beacons {
    pub(crate) fn of(view: &View, me: NodeId) -> Self {
        let Some(own) = plan::own_node(view, me) else {
            return Self::default();
        };
        let mut beacons = Self::default();
        let mut own_addresses = BTreeMap::new();
        for network in &view.networks {
            let local = network
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.node == me && endpoint.state == EndpointState::Live);
            for endpoint in local {
                beacons.backends.push(endpoint.task.bits());
                own_addresses.entry(network.id).or_insert(endpoint.address);
            }
        }

        // Each node begins with the peers after it, so that no peer gets the beacons of all.
        let after = view.nodes.iter().filter(|node| node.id > me);
        let before = view.nodes.iter().filter(|node| node.id < me);
        let frames = after.chain(before).filter_map(|peer| {
            view.networks.iter().find_map(|network| {
                let from = own_addresses.get(&network.id)?;
                Some((network.id.bits(), frame(network, own, *from, peer)?))
            })
        });
        beacons.frames = frames.take(MAX_PEERS).collect();
        beacons
    }

    pub(crate) fn backends(&self) -> impl Iterator<Item = TaskId> {
        self.backends.iter().copied().map(TaskId::new)
    }

    pub(crate) fn frames(&self) -> impl Iterator<Item = (NetworkId, &[u8])> {
        let frames = self.frames.iter();
        frames.map(|(network, frame)| (NetworkId::new(*network), frame.as_slice()))
    }
}

/// Returns the beacon for a peer, if that has an address on the network.
fn frame(
    network: &NetworkView,
    own: &NodeView,
    from: Ipv4Addr,
    peer: &NodeView,
) -> Option<Vec<u8>> {
    let (peer_mac, peer_address) = *sources(network, peer).first()?;
    let echo = Echo {
        source: peer_address,
        target: Ipv4Addr::UNSPECIFIED,
        sequence: own.number,
    };
    Some(
        echo.reply(peer_mac, Mac::of_address(from), peer.number)
            .into(),
    )
}

/// Returns the node that sent a frame, if it is a beacon.
pub(super) fn sender(echo: Echo, view: &View) -> Option<NodeId> {
    if !echo.target.is_unspecified() {
        return None;
    }
    let node = view
        .nodes
        .iter()
        .find(|node| node.number == echo.sequence)?;
    Some(node.id)
}

//! Beacons, with which a node's standby process tells peers that it runs, and that all backends on its node do. Pure.
//!
//! A probe is answered by the kernel, also for a task that has exited, or on a node whose processes all hang. A beacon has
//! the form of a probe's reply, so that it passes the same rules. Its source address is 0.0.0.0, and its sequence
//! number is the sender's node number.
//!
//! An exit notice names a backend that has exited. It is a beacon whose source address, in 0.128.0.0/9, holds the last
//! bits of the task's ID.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::view::{EndpointState, EndpointView, NodeView, View};

use super::frame::{Echo, LEN};
use super::monitor::sources;
use crate::names::Mac;
use crate::plan;

pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// How long a beacon counts. One may be lost.
pub(super) const LIFETIME: Duration = Duration::from_millis(2500);
/// The report of one peer is enough for the managers.
pub(super) const MAX_PEERS: usize = 16;
/// While the daemon runs and no backend has exited, those peers take turns.
const PEERS_PER_TURN: usize = 4;
/// How long an exit notice counts. A standby process whose last task has exited sends it only once.
pub(super) const NOTICE_LIFETIME: Duration = Duration::from_secs(5);

/// The beacons of one node.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Beacons {
    own_number: u16,
    /// The IDs of the node's tasks that get connections from other nodes.
    backends: BTreeSet<u128>,
    /// Those of them whose exit the daemon has seen.
    exited: BTreeSet<u128>,
    receivers: Vec<Receiver>,
    /// Only exit notices are sent, because the node cannot reply to new tasks.
    #[serde(skip)]
    pub(crate) are_withheld: bool,
}

/// A peer that gets the beacons.
#[derive(Serialize, Deserialize)]
struct Receiver {
    network: u128,
    number: u16,
    mac: [u8; 6],
    address: Ipv4Addr,
    /// The address of a local task, whose MAC the frames have.
    from: Ipv4Addr,
}

/// What a peer says.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Beacon {
    AllRun(NodeId),
    Exited(TaskId),
}

pub(crate) fn live_on(
    view: &View,
    node: NodeId,
) -> impl Iterator<Item = (NetworkId, &EndpointView)> {
    view.networks.iter().flat_map(move |network| {
        let endpoints = network.endpoints.iter();
        endpoints
            .filter(move |endpoint| endpoint.node == node && endpoint.state == EndpointState::Live)
            .map(|endpoint| (network.id, endpoint))
    })
}

/// Each node begins with the peers after it, so that no peer gets the frames of all.
pub(super) fn peers_in_order(view: &View, me: NodeId) -> impl Iterator<Item = &NodeView> {
    let after = view.nodes.iter().filter(move |node| node.id > me);
    after.chain(view.nodes.iter().filter(move |node| node.id < me))
}

fn notice_address(task: u128) -> Ipv4Addr {
    let [.., high, middle, low] = task.to_be_bytes();
    Ipv4Addr::new(0, high | 0x80, middle, low)
}

impl Beacons {
    /// `running` is the managers' `view` without the local tasks that have exited.
    pub(crate) fn of(view: &View, running: &View, me: NodeId) -> Self {
        let Some(own) = plan::own_node(view, me) else {
            return Self::default();
        };
        let tasks =
            |view| BTreeSet::from_iter(live_on(view, me).map(|(_, endpoint)| endpoint.task.bits()));
        let own_addresses = BTreeMap::from_iter(
            live_on(view, me).map(|(network, endpoint)| (network, endpoint.address)),
        );

        let receivers = peers_in_order(view, me).filter_map(|peer| {
            view.networks.iter().find_map(|network| {
                let from = *own_addresses.get(&network.id)?;
                let (mac, address) = *sources(network, peer).first()?;
                Some(Receiver {
                    network: network.id.bits(),
                    number: peer.number,
                    mac: mac.0,
                    address,
                    from,
                })
            })
        });

        let backends = tasks(view);
        Self {
            own_number: own.number,
            are_withheld: false,
            exited: &backends - &tasks(running),
            backends,
            receivers: receivers.take(MAX_PEERS).collect(),
        }
    }

    pub(crate) fn networks(&self) -> BTreeSet<NetworkId> {
        self.receivers
            .iter()
            .map(|receiver| NetworkId::new(receiver.network))
            .collect()
    }

    /// Returns the frames to send while the daemon runs.
    pub(crate) fn frames_in_turn(&mut self) -> Vec<(NetworkId, [u8; LEN])> {
        let mut frames = self.frames(&BTreeSet::new());
        if self.exited.is_empty() {
            frames.truncate(PEERS_PER_TURN);
            self.receivers.rotate_left(frames.len());
        }
        frames
    }

    /// Returns the frames for all peers. The standby process has seen the exits of `exited` by itself.
    pub(crate) fn frames(&self, exited: &BTreeSet<TaskId>) -> Vec<(NetworkId, [u8; LEN])> {
        let has_exited =
            |task: &u128| self.exited.contains(task) || exited.contains(&TaskId::new(*task));
        let mut subjects = Vec::from_iter(
            self.backends
                .iter()
                .copied()
                .filter(has_exited)
                .map(notice_address),
        );
        if subjects.is_empty() && !self.are_withheld {
            subjects.push(Ipv4Addr::UNSPECIFIED);
        }

        let mut frames = Vec::new();
        for receiver in &self.receivers {
            for &target in &subjects {
                let echo = Echo {
                    source: receiver.address,
                    target,
                    sequence: self.own_number,
                };
                let frame = echo.reply(
                    Mac(receiver.mac),
                    Mac::of_address(receiver.from),
                    receiver.number,
                );
                frames.push((NetworkId::new(receiver.network), frame));
            }
        }
        frames
    }
}

/// Returns what a frame says, if it is a beacon about something in the view.
pub(super) fn read(echo: Echo, view: &View) -> Option<Beacon> {
    let [0, ..] = echo.target.octets() else {
        return None;
    };
    let node = view
        .nodes
        .iter()
        .find(|node| node.number == echo.sequence)?;
    if echo.target.is_unspecified() {
        return Some(Beacon::AllRun(node.id));
    }

    let mut endpoints = view.networks.iter().flat_map(|network| &network.endpoints);
    let named = endpoints.find(|endpoint| {
        endpoint.node == node.id && notice_address(endpoint.task.bits()) == echo.target
    })?;
    Some(Beacon::Exited(named.task))
}

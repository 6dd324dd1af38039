//! Calls, which tell a node whether a peer that it cannot reach is cut off, or this node itself.
//!
//! Probes go only to tasks, so they say nothing about the path between two nodes without any. While a node misses the
//! replies of a peer, it therefore calls the ingress gateways of others. If that peer is at fault, they do the same.
//! A call has the form of a beacon, with the source address 0.0.0.1.

use std::net::Ipv4Addr;
use std::time::Instant;

use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::view::View;

use super::beacon::{self, INTERVAL, LIFETIME};
use super::frame::{Echo, LEN};
use crate::names::Mac;
use crate::plan;

pub(super) const ADDRESS: Ipv4Addr = Ipv4Addr::new(0, 0, 0, 1);

#[derive(Default)]
pub(super) struct Calls {
    sent: Option<Instant>,
    heard: Option<Instant>,
}

impl Calls {
    pub(super) fn note(&mut self, now: Instant) {
        self.heard = Some(now);
    }

    pub(super) fn are_heard(&self, now: Instant) -> bool {
        self.heard.is_some_and(|at| now < at + LIFETIME)
    }

    /// Returns the frames that are due.
    pub(super) fn frames(&mut self, view: &View, me: NodeId, now: Instant) -> Vec<[u8; LEN]> {
        let is_due = self.sent.is_none_or(|at| now >= at + INTERVAL);
        let Some(own) = plan::own_node(view, me).filter(|_| is_due) else {
            return Vec::new();
        };

        self.sent = Some(now);
        let frames = beacon::peers_in_order(view, me).filter_map(|peer| {
            let echo = Echo {
                source: peer.ingress?,
                target: ADDRESS,
                sequence: own.number,
            };
            let to = Mac::of_gateway(peer.number);
            let from = Mac::of_gateway(own.number);
            Some(echo.reply(to, from, peer.number))
        });
        frames.take(beacon::MAX_PEERS).collect()
    }
}

/// Returns the network that carries calls.
pub(super) fn network(view: &View) -> Option<NetworkId> {
    let ingress = view.networks.iter().find(|network| network.ingress);
    ingress.map(|network| network.id)
}

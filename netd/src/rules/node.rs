//! The node's tables, and its rules for published ports.
//!
//! Pure.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use skep_proto::spec::Protocol;

use super::balance::{balance, drop_unbalanced, follow, load_key, maps, port_key};
use super::expressions::{
    address, arrives_on, base, chain, device, differs, load, local, meta, recreate, reply, rule,
    verdict_map,
};
use super::inputs::NodeRules;
use super::{
    BalanceKey, BalanceTargets, IP, IP6, NAT_DESTINATION, admission, guard, ipv6, routing,
};
use crate::names::{EGRESS_BRIDGE, GATEWAY};
use crate::nft::{Datum, Edit, Expr, Header, Hook, Key, Kind, Meta, Policy, Reg, Side, Test};

/// The map of ports that are published on one address, and the map of those ports with their addresses.
const RESTRICTED: &str = "restricted";
const ADDRESSED: &str = "addressed";
/// The map of the gateway addresses of user-defined bridges.
const GATEWAYS: &str = "gateways";
/// The chain that balances a published port.
const PORTS: &str = "ports";

impl NodeRules {
    /// Returns the container subnets that the node routes, with their devices.
    pub fn subnets(&self) -> impl Iterator<Item = (&'static str, Ipv4Net)> + use<> {
        let egress = self.way_out.map(|range| (EGRESS_BRIDGE, range));
        egress
            .into_iter()
            .chain(self.ingress.map(|range| (GATEWAY, range)))
    }
}

/// Returns the edits that write the node's tables in full.
#[must_use]
pub fn node(rules: &NodeRules, balanced: &BalanceTargets) -> Vec<Edit> {
    let mut edits = recreate(IP);
    if rules.ipv6_underlay || rules.ipv6.is_used() {
        edits.extend(recreate(IP6));
    }
    edits.extend(published_ports(rules.has_firewall));
    edits.extend(routing::marks(rules));
    edits.extend(routing::masquerade(rules));
    edits.extend(guard::from_containers(rules));
    edits.extend(guard::forwarding(rules));
    edits.extend(guard::tunnels(rules));
    edits.extend(guard::egress_bridge(rules));
    edits.extend(ipv6::egress(rules));
    balance(&mut edits, balanced, BalanceKey::Port);
    edits
}

impl BalanceTargets {
    /// Serves the published ports at the gateway address of a user-defined bridge, to the node and its containers.
    pub(crate) fn add_bridge_gateway(&mut self, gateway: Ipv4Addr) {
        let key = gateway.octets().to_vec();
        self.add_element(IP, GATEWAYS, key, Datum::Goto(PORTS.to_owned()));
    }

    /// Limits a published port to one address of the node.
    pub fn restrict_port(&mut self, protocol: Protocol, port: u16, address: IpAddr) {
        let mut key = port_key(protocol, port);
        self.add_element(IP, RESTRICTED, key.clone(), Datum::Accept);
        if let IpAddr::V4(address) = address {
            key.extend(address.octets());
            self.add_element(IP, ADDRESSED, key, Datum::Goto(PORTS.to_owned()));
        }
    }
}

/// Returns the rules for published ports on the node's addresses.
fn published_ports(has_firewall: bool) -> Vec<Edit> {
    let mut edits = maps(BalanceKey::Port);
    if has_firewall {
        edits.extend(admission::prepare());
    }
    edits.extend([
        verdict_map(IP, RESTRICTED, Key::ProtocolPort),
        verdict_map(IP, ADDRESSED, Key::ProtocolPortAddress),
        verdict_map(IP, GATEWAYS, Key::Address),
        chain(IP, PORTS, None),
        rule(IP, PORTS, follow(BalanceKey::Port)),
    ]);
    let (key, next) = load_key(BalanceKey::Port);
    let look_up = |map| vec![Expr::Follow { map, key: Reg(0) }];
    let restricted = [key.clone(), look_up(RESTRICTED)].concat();
    let addressed = [
        key,
        vec![load(Header::Network, 16, 4, next)],
        look_up(ADDRESSED),
    ]
    .concat();
    // The relay handles loopback, because packets from 127.0.0.1 cannot leave the node.
    let not_loopback = vec![
        load(Header::Network, 16, 1, Reg(0)),
        differs(Reg(0), &[127]),
    ];
    let to_node = [not_loopback, local(Side::Destination, Test::Equal)].concat();
    for (name, hook) in [("in", Hook::Prerouting), ("out", Hook::Output)] {
        let is_deferred = has_firewall && hook == Hook::Prerouting;
        let hook = base(Kind::Nat, hook, NAT_DESTINATION, Policy::Accept);
        edits.push(chain(IP, name, hook));
        if is_deferred {
            edits.extend(admission::defer(name));
        }
        edits.extend([
            rule(IP, name, [to_node.clone(), addressed.clone()].concat()),
            rule(IP, name, restricted.clone()),
            rule(
                IP,
                name,
                [to_node.clone(), follow(BalanceKey::Port)].concat(),
            ),
        ]);
    }
    edits.extend(at_gateways());
    edits.extend(untranslated(has_firewall, restricted));
    edits
}

/// Returns the rules for the packets to published ports that reach the node itself.
fn untranslated(has_firewall: bool, restricted: Vec<Expr>) -> Vec<Edit> {
    let priority = if has_firewall { admission::LAST } else { 0 };
    let hook = base(Kind::Filter, Hook::Input, priority, Policy::Accept);
    let mut edits = vec![chain(IP, "own", hook)];
    if has_firewall {
        edits.extend(admission::admit("own"));
    }

    // While targets change, a packet may briefly miss the map. Drop it so that it is retransmitted; otherwise it would
    // be refused, since the sockets that hold the ports receive only loopback traffic.
    let from_elsewhere = meta(Meta::InterfaceIn, Test::Differs, &device("lo"));
    edits.extend([
        rule(IP, "own", restricted),
        // `kernel::reset` has to see what a client responds to its SYN.
        rule(IP, "own", [reply(), vec![Expr::Accept]].concat()),
        rule(
            IP,
            "own",
            [from_elsewhere, drop_unbalanced(BalanceKey::Port)].concat(),
        ),
    ]);
    edits
}

/// Returns the rules for published ports at the gateways of bridges. They follow those for restricted ports.
fn at_gateways() -> [Edit; 2] {
    let follow = Expr::Follow {
        map: GATEWAYS,
        key: Reg(0),
    };
    let to_gateway = vec![address(Side::Destination), follow];
    let from_container = [arrives_on(EGRESS_BRIDGE), to_gateway.clone()].concat();
    [rule(IP, "in", from_container), rule(IP, "out", to_gateway)]
}

//! The node's filters: who may send tunnel packets, what the node forwards, and what containers may send.
//!
//! Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::expressions::{
    DESTINATION_NAT, SOURCE_NAT, any_of, arrives_on, base, chain, ct, differs, field, leaves_by,
    load, meta, none_of, protocol, recreate, reply, rule, subnet, verdict_map,
};
use super::switch::allowed_frames;
use super::{BalanceTargets, IP, IP6, MANGLE, NodeRules, SWITCH, UDP};
use crate::names::{EGRESS_BRIDGE, EGRESS_PORT_PREFIX, GATEWAY, MARK, Mac, OPEN_PORT_PREFIX};
use crate::nft::{
    Ct, Datum, Edit, Expr, Header, Hook, Key, Kind, Meta, Policy, Reg, Side, Table, Test,
};

/// The map of the tunnel addresses of other nodes, and the map of this node's VXLAN identifiers.
const PEERS: &str = "peers";
const NETWORKS: &str = "networks";
/// The name prefixes of the bridges of container engines and hypervisors. They need forwarding too, and find it enabled
/// if they start after skep.
const ENGINE_BRIDGES: [&str; 8] = [
    "docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr",
];

impl NodeRules {
    /// Returns whether a bridge of another program needs a rule of its own where forwarding is restricted.
    pub fn names_bridge(name: &str) -> bool {
        name != EGRESS_BRIDGE && !ENGINE_BRIDGES.iter().any(|prefix| name.starts_with(prefix))
    }
}

impl BalanceTargets {
    /// Accepts tunnel packets for these VXLAN identifiers only from `peers`. Other identifiers belong to other programs.
    pub fn guard_tunnels(
        &mut self,
        rules: &NodeRules,
        peers: impl Iterator<Item = IpAddr>,
        vnis: impl Iterator<Item = u32>,
    ) {
        let table = if rules.ipv6_underlay { IP6 } else { IP };
        for peer in peers.filter(|peer| peer.is_ipv6() == rules.ipv6_underlay) {
            let key = match peer {
                IpAddr::V4(address) => address.octets().to_vec(),
                IpAddr::V6(address) => address.octets().to_vec(),
            };
            self.add_element(table, PEERS, key, Datum::Accept);
        }
        for vni in vnis {
            // The kernel drops a packet in which the byte after the identifier is not zero.
            self.add_element(
                table,
                NETWORKS,
                (vni << 8).to_be_bytes().to_vec(),
                Datum::Drop,
            );
        }
    }
}

pub(super) fn to_tunnel_port(rules: &NodeRules) -> Vec<Expr> {
    [
        protocol(UDP),
        field(Header::Transport, 2, &rules.tunnels.to_be_bytes()),
    ]
    .concat()
}

pub(super) fn dropped(tests: &[Vec<Expr>]) -> Vec<Expr> {
    [tests.concat(), vec![Expr::Drop]].concat()
}

/// Drops tunnel packets that no other node sent. The kernel accepts them from anyone.
pub(super) fn tunnels(rules: &NodeRules) -> Vec<Edit> {
    let (table, key, source) = if rules.ipv6_underlay {
        (IP6, Key::Address6, load(Header::Network, 8, 16, Reg(0)))
    } else {
        (IP, Key::Address, load(Header::Network, 12, 4, Reg(0)))
    };
    let mut edits = Vec::from([
        verdict_map(table, PEERS, key),
        verdict_map(table, NETWORKS, Key::Number),
        chain(
            table,
            "members",
            base(Kind::Filter, Hook::Input, 0, Policy::Accept),
        ),
    ]);
    for (loaded, map) in [
        (source, PEERS),
        (load(Header::Transport, 12, 4, Reg(0)), NETWORKS),
    ] {
        let look_up = vec![loaded, Expr::Follow { map, key: Reg(0) }];
        edits.push(rule(
            table,
            "members",
            [to_tunnel_port(rules), look_up].concat(),
        ));
    }
    edits
}

/// Returns a table that filters the tunnel packets of one network as [`tunnels`] does, and that ends with the daemon.
pub(crate) fn held_tunnel_filter(table: Table, port: u16, vni: u32, peers: &[IpAddr]) -> Vec<Edit> {
    let hook = base(Kind::Filter, Hook::Input, 0, Policy::Accept);
    let mut edits = vec![Edit::HoldTable(table), chain(table, "members", hook)];
    let is_tunnel = [
        protocol(UDP),
        field(Header::Transport, 2, &port.to_be_bytes()),
        field(Header::Transport, 12, &(vni << 8).to_be_bytes()),
    ];
    for peer in peers {
        let source = match peer {
            IpAddr::V4(address) => field(Header::Network, 12, &address.octets()),
            IpAddr::V6(address) => field(Header::Network, 8, &address.octets()),
        };
        edits.push(rule(
            table,
            "members",
            [source, vec![Expr::Accept]].concat(),
        ));
    }
    edits.push(rule(table, "members", dropped(&is_tunnel)));
    edits
}

/// Drops packets from containers to the VXLAN port of any node, which would be masqueraded as this node's. Also drops
/// those with a source outside the container subnet, because strict reverse path filtering is off on their devices.
pub(super) fn from_containers(rules: &NodeRules) -> Vec<Edit> {
    let mut edits = vec![chain(
        IP,
        "tunnels",
        base(Kind::Filter, Hook::Prerouting, MANGLE, Policy::Accept),
    )];
    for name in [EGRESS_BRIDGE, GATEWAY] {
        edits.push(rule(
            IP,
            "tunnels",
            dropped(&[arrives_on(name), to_tunnel_port(rules)]),
        ));
    }
    for (name, range) in rules.subnets() {
        let spoofed = [arrives_on(name), subnet(Side::Source, Test::Differs, range)];
        edits.push(rule(IP, "tunnels", dropped(&spoofed)));
    }
    edits
}

/// Drops forwarded traffic to containers unless it went to a published port or is a reply. Where skep enabled
/// forwarding, also drops traffic between the node's other networks.
pub(super) fn forwarding(rules: &NodeRules) -> Vec<Edit> {
    let mut edits = vec![chain(
        IP,
        "through",
        base(Kind::Filter, Hook::Forward, 0, Policy::Accept),
    )];
    if let Some(gateway) = rules.way_out.and_then(|pool| pool.hosts().next()) {
        // With br_netfilter, bridged frames pass this hook too. The bridge's own table filters them.
        let not_routed = vec![
            load(Header::Link, 0, 6, Reg(0)),
            differs(Reg(0), &Mac::of_address(gateway).0),
            Expr::Accept,
        ];
        let bridged = [
            arrives_on(EGRESS_BRIDGE),
            leaves_by(EGRESS_BRIDGE),
            not_routed,
        ];
        edits.push(rule(IP, "through", bridged.concat()));
    }
    for (name, _) in rules.subnets() {
        let direct = [
            leaves_by(name),
            none_of(ct(Ct::Status), SOURCE_NAT | DESTINATION_NAT),
        ];
        edits.push(rule(IP, "through", dropped(&direct)));
    }
    if let Some(bridges) = &rules.restricted_forwarding {
        let restriction = only_from(rules.subnets().map(|(name, _)| name), bridges);
        edits.extend(restriction.map(|tests| rule(IP, "through", tests)));
    }
    edits
}

/// Returns the rules that forward only the connections from these devices and from the bridges of container engines, and
/// the frames within `bridges`.
pub(super) fn only_from<'a>(
    devices: impl Iterator<Item = &'a str>,
    bridges: &BTreeSet<String>,
) -> impl Iterator<Item = Vec<Expr>> {
    let mut accepted = vec![reply(), any_of(ct(Ct::Status), DESTINATION_NAT)];
    accepted.extend(devices.map(arrives_on));
    accepted.extend(
        ENGINE_BRIDGES.map(|prefix| meta(Meta::InterfaceIn, Test::Equal, prefix.as_bytes())),
    );
    // With br_netfilter, bridged frames pass this hook too.
    accepted.extend(
        bridges
            .iter()
            .map(|name| [arrives_on(name), leaves_by(name)].concat()),
    );
    for test in &mut accepted {
        test.push(Expr::Accept);
    }
    accepted.into_iter().chain([vec![Expr::Drop]])
}

/// Drops frames between the ports of the egress bridge, unless both containers are on the default bridge or the frames
/// belong to a connection to a published port. With br_netfilter the kernel bridges those instead of routing them, so the
/// port of a task that publishes one cannot be isolated.
pub(super) fn egress_bridge(rules: &NodeRules) -> Vec<Edit> {
    if rules.way_out.is_none() {
        return Vec::new();
    }
    let ours = |what| meta(what, Test::Equal, EGRESS_PORT_PREFIX.as_bytes());
    let unmarked = none_of(
        Expr::Meta {
            what: Meta::Mark,
            to: Reg(0),
        },
        MARK,
    );
    let between = [ours(Meta::InterfaceIn), ours(Meta::InterfaceOut), unmarked];
    let mut edits = recreate(SWITCH);
    edits.push(chain(
        SWITCH,
        "forward",
        base(Kind::Filter, Hook::Forward, 0, Policy::Accept),
    ));
    let open = |what| meta(what, Test::Equal, OPEN_PORT_PREFIX.as_bytes());
    let [ipv4, arp] = allowed_frames();
    // Also towards the node, which would otherwise respond to a MAC that a user chose.
    edits.push(chain(
        SWITCH,
        "arp",
        base(Kind::Filter, Hook::Prerouting, 0, Policy::Accept),
    ));
    edits.push(rule(
        SWITCH,
        "arp",
        [open(Meta::InterfaceIn), arp.clone()].concat(),
    ));
    for frame in [ipv4, arp] {
        let allowed = [open(Meta::InterfaceIn), open(Meta::InterfaceOut), frame];
        edits.push(rule(SWITCH, "forward", allowed.concat()));
    }
    edits.push(rule(SWITCH, "forward", dropped(&between)));
    edits
}

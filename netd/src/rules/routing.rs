//! Decides which packets the node routes to containers, and which it masquerades.
//!
//! Pure. Other hosts may have addresses in the container subnets, so the destination alone cannot decide. The subnets
//! are in a routing table of their own, which a packet uses only if its connection belongs to a container.

use std::net::Ipv4Addr;

use super::expressions::{
    DESTINATION_NAT, address, any_of, base, chain, ct, device, leaves_by, local, meta, none_of,
    original, reply, rule, subnet, verdict_map,
};
use super::{BalanceTargets, IP, NAT_DESTINATION, NAT_SOURCE, NodeRules};
use crate::names::{EGRESS_BRIDGE, GATEWAY, MARK};
use crate::nft::{Ct, Datum, Edit, Expr, Hook, Key, Kind, Meta, Policy, Reg, Side, Test, Value};

/// After destination NAT and before routing.
const PRIORITY: i32 = NAT_DESTINATION + 10;
/// The map of the addresses of backends on the ingress network.
const BACKENDS: &str = "backends";
/// The chain that masquerades.
const HIDE: &str = "hide";
/// The map of the addresses on the default bridge, and the chain that marks the node's packets to them.
const DIRECT: &str = "direct";
/// The map from the addresses on user-defined bridges to the egress addresses of their containers.
const BRIDGED: &str = "bridged";

impl BalanceTargets {
    /// Routes the node's own connections to this egress address to its container.
    pub fn add_direct_address(&mut self, address: Ipv4Addr) {
        self.add_element(
            IP,
            DIRECT,
            address.octets().to_vec(),
            Datum::Goto(DIRECT.to_owned()),
        );
    }

    /// Sends the node's own connections to an address on a user-defined bridge, where the node has no interface, to the
    /// egress address of its container.
    pub fn add_bridged_address(&mut self, address: Ipv4Addr, egress: Ipv4Addr) {
        self.add_element(
            IP,
            BRIDGED,
            address.octets().to_vec(),
            Datum::Bytes(egress.octets().to_vec()),
        );
    }

    /// Records the ingress address of a backend. A client with the same address is masqueraded, because the task would
    /// take it for itself.
    pub fn add_backend_address(&mut self, address: Ipv4Addr) {
        self.add_element(
            IP,
            BACKENDS,
            address.octets().to_vec(),
            Datum::Goto(HIDE.to_owned()),
        );
    }
}

/// Matches unless the connection's client is another host with an address in a container subnet.
fn not_from_other_host() -> Vec<Expr> {
    none_of(ct(Ct::Mark), MARK)
}

/// Returns the rules that mark the packets for containers.
pub(super) fn marks(rules: &NodeRules) -> Vec<Edit> {
    let (reg, what) = (Reg(0), Meta::Mark);
    let set = Expr::SetBits { reg, bits: MARK };
    let mark_packet = vec![
        Expr::Meta { what, to: reg },
        set.clone(),
        Expr::SetMeta { what, from: reg },
    ];
    let mark_connection = vec![
        ct(Ct::Mark),
        set,
        Expr::SetCt {
            what: Ct::Mark,
            from: reg,
        },
    ];
    let mut edits = vec![
        chain(
            IP,
            "route_in",
            base(Kind::Filter, Hook::Prerouting, PRIORITY, Policy::Accept),
        ),
        chain(
            IP,
            "route_out",
            base(Kind::Route, Hook::Output, PRIORITY, Policy::Accept),
        ),
    ];
    for (name, range) in rules.subnets() {
        let other_host = [
            subnet(Side::Source, Test::Equal, range),
            meta(Meta::InterfaceIn, Test::Differs, &device(name)),
            original(),
            mark_connection.clone(),
        ];
        edits.push(rule(IP, "route_in", other_host.concat()));
        let to_published = [original(), any_of(ct(Ct::Status), DESTINATION_NAT)].concat();
        let to_container = [reply(), not_from_other_host()].concat();
        for test in [to_published, to_container] {
            let marked = [
                subnet(Side::Destination, Test::Equal, range),
                test,
                mark_packet.clone(),
            ]
            .concat();
            edits.extend(["route_in", "route_out"].map(|name| rule(IP, name, marked.clone())));
        }
    }
    edits.extend(to_containers(mark_packet));
    edits
}

/// Returns the rules for the node's own connections to standalone containers.
fn to_containers(mark_packet: Vec<Expr>) -> Vec<Edit> {
    let (reg, destination) = (Reg(0), || address(Side::Destination));
    let direct = vec![
        destination(),
        Expr::Follow {
            map: DIRECT,
            key: reg,
        },
    ];
    let bridged = vec![
        destination(),
        Expr::Lookup {
            map: BRIDGED,
            key: reg,
            to: reg,
        },
        Expr::Dnat {
            address: reg,
            port: None,
        },
    ];
    vec![
        verdict_map(IP, DIRECT, Key::Address),
        chain(IP, DIRECT, None),
        rule(IP, DIRECT, mark_packet),
        rule(IP, "route_out", [original(), direct].concat()),
        Edit::AddMap {
            table: IP,
            name: BRIDGED,
            key: Key::Address,
            value: Value::Address,
        },
        rule(IP, "out", bridged),
    ]
}

/// Returns the source NAT rules.
pub(super) fn masquerade(rules: &NodeRules) -> Vec<Edit> {
    let masqueraded = |tests: &[Vec<Expr>]| {
        rule(
            IP,
            "leave",
            [tests.concat(), vec![Expr::Masquerade]].concat(),
        )
    };
    let mut edits = vec![
        verdict_map(IP, BACKENDS, Key::Address),
        chain(
            IP,
            "leave",
            base(Kind::Nat, Hook::Postrouting, NAT_SOURCE, Policy::Accept),
        ),
        chain(IP, HIDE, None),
        rule(IP, HIDE, vec![Expr::Masquerade]),
    ];
    let from = |range| subnet(Side::Source, Test::Equal, range);
    if rules.way_out.is_some() {
        // With br_netfilter, the traffic between the containers of the default bridge passes this hook.
        let direct = [
            leaves_by(EGRESS_BRIDGE),
            none_of(ct(Ct::Status), DESTINATION_NAT),
            vec![Expr::Accept],
        ];
        edits.push(rule(IP, "leave", direct.concat()));
    }
    // This includes hairpin traffic: a task may connect to its own published port.
    for (_, range) in rules.subnets() {
        edits.push(masqueraded(&[
            from(range),
            not_from_other_host(),
            local(Side::Source, Test::Differs),
        ]));
    }
    if let Some(range) = rules.way_out {
        // The container would look for this client on its own link.
        edits.push(masqueraded(&[leaves_by(EGRESS_BRIDGE), from(range)]));
    }
    if rules.ingress.is_some() {
        // The node's own connections, from any of its addresses.
        edits.push(masqueraded(&[
            leaves_by(GATEWAY),
            local(Side::Source, Test::Equal),
        ]));
        let same_address = vec![
            address(Side::Source),
            Expr::Follow {
                map: BACKENDS,
                key: Reg(0),
            },
        ];
        edits.push(rule(
            IP,
            "leave",
            [leaves_by(GATEWAY), same_address].concat(),
        ));
    }
    edits
}

//! The nftables rules of containers and of the node, computed from the load-balancing targets.
//!
//! Pure. A table is written in full at first and when its structure changes, and incrementally otherwise.

mod balance;
mod expressions;
mod ingress;
mod partition;
mod switch;

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

pub use balance::{BalanceKey, BalanceTargets, ProgrammedTable};
use balance::{balance, drop_unbalanced, follow, maps};
use expressions::{base, chain, device, differs, equal, load, recreate, rule};
pub use ingress::ingress_switch;
use ingress::return_path;
pub use partition::partition;
pub use switch::overlay_switch;

use crate::names::{EGRESS_BRIDGE, GATEWAY, TABLE};
use crate::nft::{Ct, Edit, Expr, Family, Header, Hook, Kind, Meta, Policy, Reg, Side, Table};

/// The IPv4 table, in a container's namespace and in the node's.
pub const IP: Table = Table {
    family: Family::Ip,
    name: TABLE,
};
/// The table that rewrites the destination MAC of replies, in a container on ingress.
pub const FRAMES: Table = Table {
    family: Family::Netdev,
    name: TABLE,
};
/// The table that filters a network's bridge, in that network's namespace.
pub const SWITCH: Table = Table {
    family: Family::Bridge,
    name: TABLE,
};

/// The DNS server address in every container.
pub const RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

const NAT_DESTINATION: i32 = -100;
const NAT_SOURCE: i32 = 100;
const RAW: i32 = -300;
const MANGLE: i32 = -150;
const LOCAL_ADDRESS: u32 = 2;
const LOOPBACK: &str = "lo";
/// Conntrack status bits for source or destination NAT.
const TRANSLATED: u32 = 0x10 | 0x20;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// The inputs of a container's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ContainerRules<'a> {
    /// UDP and TCP port of the resolver's sockets.
    pub resolver: Option<(u16, u16)>,
    /// The device on the ingress network.
    pub ingress: Option<&'a str>,
}

/// Returns the edits that write a container's tables in full.
#[must_use]
pub fn container(rules: ContainerRules<'_>, balanced: &BalanceTargets) -> Vec<Edit> {
    let mut edits = recreate(IP);
    edits.push(chain(
        IP,
        "out",
        base(Kind::Nat, Hook::Output, NAT_DESTINATION, Policy::Accept),
    ));
    edits.extend(maps(BalanceKey::Vip));
    if let Some((udp, tcp)) = rules.resolver {
        edits.push(rule(IP, "out", to_resolver(UDP, udp)));
        edits.push(rule(IP, "out", to_resolver(TCP, tcp)));
    }
    edits.push(rule(IP, "out", follow(BalanceKey::Vip)));
    edits.extend(drop_untranslated());
    balance(&mut edits, balanced, BalanceKey::Vip);
    if let Some(name) = rules.ingress {
        edits.extend(return_path(name));
    }
    edits
}

/// Drops untranslated TCP packets to a VIP. While targets change, a connection's first packet may miss the map. If it
/// passed, conntrack would record a connection to the VIP itself and never translate it.
///
/// The drop happens after load balancing and before conntrack confirms the connection, so the retransmission counts as
/// a first packet again. It applies only to TCP, which retransmits silently after a second; a UDP sender would get
/// EPERM, whichever hook drops the packet. `Backing::gone_since` cleans up such UDP entries instead.
fn drop_untranslated() -> [Edit; 2] {
    let after = base(Kind::Filter, Hook::Postrouting, 0, Policy::Accept);
    let mut astray = vec![
        Expr::Meta {
            what: Meta::Protocol,
            to: Reg(0),
        },
        equal(Reg(0), &[TCP]),
    ];
    astray.extend(drop_unbalanced(BalanceKey::Vip));
    [chain(IP, "astray", after), rule(IP, "astray", astray)]
}

fn to_resolver(protocol: u8, port: u16) -> Vec<Expr> {
    vec![
        load(Header::Network, 16, 4, Reg(0)),
        equal(Reg(0), &RESOLVER.octets()),
        Expr::Meta {
            what: Meta::Protocol,
            to: Reg(0),
        },
        equal(Reg(0), &[protocol]),
        load(Header::Transport, 2, 2, Reg(0)),
        equal(Reg(0), &53u16.to_be_bytes()),
        Expr::Immediate {
            to: Reg(0),
            bytes: RESOLVER.octets().to_vec(),
        },
        Expr::Immediate {
            to: Reg(1),
            bytes: port.to_be_bytes().to_vec(),
        },
        Expr::Dnat {
            address: Reg(0),
            port: Some(Reg(1)),
        },
    ]
}

/// The inputs of the node's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct NodeRules {
    /// The egress subnet.
    pub way_out: Option<Ipv4Net>,
    /// The ingress subnet, while the node has a gateway on it.
    pub ingress: Option<Ipv4Net>,
    /// UDP port of the overlay tunnels; zero if no container traffic passes through the node.
    pub tunnels: u16,
}

/// Returns the edits that write the node's table in full.
#[must_use]
pub fn node(rules: NodeRules, balanced: &BalanceTargets) -> Vec<Edit> {
    let mut edits = accept();
    add_forwarding_rules(&mut edits, rules);
    balance(&mut edits, balanced, BalanceKey::Port);
    edits
}

/// Returns the rules for published ports on the node's addresses.
fn accept() -> Vec<Edit> {
    let mut edits = recreate(IP);
    edits.extend(maps(BalanceKey::Port));
    for (name, hook) in [("in", Hook::Prerouting), ("out", Hook::Output)] {
        edits.push(chain(
            IP,
            name,
            base(Kind::Nat, hook, NAT_DESTINATION, Policy::Accept),
        ));
        // The relay handles loopback, because packets from 127.0.0.1 cannot leave the node.
        let mut accept = vec![
            load(Header::Network, 16, 1, Reg(0)),
            differs(Reg(0), &[127]),
            Expr::AddressKind {
                of: Side::Destination,
                to: Reg(0),
            },
            equal(Reg(0), &LOCAL_ADDRESS.to_ne_bytes()),
        ];
        accept.extend(follow(BalanceKey::Port));
        edits.push(rule(IP, name, accept));
    }
    // While targets change, a packet may briefly miss the map. Drop it so that it is retransmitted; otherwise it would
    // be refused, since the sockets that hold the ports receive only loopback traffic.
    let own = base(Kind::Filter, Hook::Input, 0, Policy::Accept);
    edits.push(chain(IP, "own", own));
    let mut from_elsewhere = vec![
        Expr::Meta {
            what: Meta::InterfaceIn,
            to: Reg(4),
        },
        differs(Reg(4), &device(LOOPBACK)),
    ];
    from_elsewhere.extend(drop_unbalanced(BalanceKey::Port));
    edits.push(rule(IP, "own", from_elsewhere));
    edits
}

/// Adds the rules for container egress and for traffic that the node forwards to containers.
fn add_forwarding_rules(edits: &mut Vec<Edit>, rules: NodeRules) {
    edits.push(chain(
        IP,
        "leave",
        base(Kind::Nat, Hook::Postrouting, NAT_SOURCE, Policy::Accept),
    ));
    let through = base(Kind::Filter, Hook::Forward, 0, Policy::Accept);
    edits.push(chain(IP, "through", through));
    let first = base(Kind::Filter, Hook::Prerouting, MANGLE, Policy::Accept);
    edits.push(chain(IP, "tunnels", first));
    for name in [EGRESS_BRIDGE, GATEWAY] {
        edits.push(rule(
            IP,
            "tunnels",
            drop_tunnel_traffic(name, rules.tunnels),
        ));
    }
    if let Some(range) = rules.way_out {
        edits.push(rule(IP, "through", only_translated(EGRESS_BRIDGE)));
        let mut leave = from_range(range);
        leave.push(Expr::Masquerade);
        edits.push(rule(IP, "leave", leave));
    }
    if let Some(range) = rules.ingress {
        edits.push(rule(IP, "through", only_translated(GATEWAY)));
        // This includes hairpin traffic: a task may connect to its own published port.
        let mut leave = from_range(range);
        leave.push(Expr::Masquerade);
        edits.push(rule(IP, "leave", leave));
        // The node's own connections, from any of its addresses.
        edits.push(rule(
            IP,
            "leave",
            vec![
                Expr::Meta {
                    what: Meta::InterfaceOut,
                    to: Reg(4),
                },
                equal(Reg(4), &device(GATEWAY)),
                Expr::AddressKind {
                    of: Side::Source,
                    to: Reg(0),
                },
                equal(Reg(0), &LOCAL_ADDRESS.to_ne_bytes()),
                Expr::Masquerade,
            ],
        ));
    }
}

/// Drops packets from containers to the VXLAN port of any node. The kernel accepts VXLAN packets from any sender, so a
/// container could otherwise inject traffic into any network as if one of its tasks had sent it.
fn drop_tunnel_traffic(from: &str, port: u16) -> Vec<Expr> {
    vec![
        Expr::Meta {
            what: Meta::InterfaceIn,
            to: Reg(4),
        },
        equal(Reg(4), &device(from)),
        Expr::Meta {
            what: Meta::Protocol,
            to: Reg(0),
        },
        equal(Reg(0), &[UDP]),
        load(Header::Transport, 2, 2, Reg(0)),
        equal(Reg(0), &port.to_be_bytes()),
        Expr::Drop,
    ]
}

fn from_range(range: Ipv4Net) -> Vec<Expr> {
    vec![
        load(Header::Network, 12, 4, Reg(0)),
        Expr::Mask {
            reg: Reg(0),
            mask: range.netmask().octets().to_vec(),
        },
        equal(Reg(0), &range.network().octets()),
    ]
}

/// Drops forwarded traffic to containers unless it went to a published port or is a reply. Not even a neighbouring host
/// can reach their addresses directly.
fn only_translated(name: &str) -> Vec<Expr> {
    vec![
        Expr::Meta {
            what: Meta::InterfaceOut,
            to: Reg(4),
        },
        equal(Reg(4), &device(name)),
        Expr::Ct {
            what: Ct::Status,
            to: Reg(0),
        },
        Expr::Mask {
            reg: Reg(0),
            mask: TRANSLATED.to_ne_bytes().to_vec(),
        },
        equal(Reg(0), &[0; 4]),
        Expr::Drop,
    ]
}

//! The nftables rules of containers and of the node, computed from the load-balancing targets.
//!
//! Pure. A table is written in full at first and when its structure changes, and incrementally otherwise.

pub(crate) mod admission;
mod balance;
pub(crate) mod expressions;
pub(crate) mod gateway;
mod guard;
mod ingress;
mod inputs;
mod ipv6;
mod node;
mod partition;
mod routing;
mod switch;

use std::net::Ipv4Addr;

use skep_proto::view::NetworkView;

pub(crate) use balance::TargetChange;
pub use balance::{BalanceKey, BalanceTargets, ProgrammedTable};
use balance::{balance, drop_unbalanced, follow, maps, refuse_empty};
use expressions::{base, chain, equal, field, load, protocol, recreate, rule};
pub(crate) use guard::held_tunnel_filter;
pub(crate) use ingress::to_host_name;
use ingress::{frames, ingress_switch, return_path};
pub use inputs::NodeRules;
pub use inputs::{Ipv6Rules, OtherForwarding};
pub(crate) use ipv6::probe as ipv6_probe;
pub use node::node;
pub use partition::partition;
pub(crate) use switch::closed_switch;
use switch::{overlay_switch, probe_replies, unicast_arp};

use crate::names::{Mac, TABLE};
use crate::nft::{Edit, Expr, Family, Header, Hook, Kind, Meta, Policy, Reg, Table};

/// The IPv4 table, in a container's namespace and in the node's.
pub const IP: Table = Table {
    family: Family::Ip,
    name: TABLE,
};
/// The node's table for IPv6 egress, and for the tunnel packets of an IPv6 underlay.
const IP6: Table = Table {
    family: Family::Ip6,
    name: TABLE,
};
/// The table that rewrites the destination MAC of replies, in a container on ingress.
pub const FRAMES: Table = Table {
    family: Family::Netdev,
    name: TABLE,
};
/// The table that filters a network's bridge, in that network's namespace, and the egress bridge in the node's.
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
const ICMP: u8 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;

/// Returns the edits that write the table of a network's bridge on the node with this number.
#[must_use]
pub fn switch(network: &NetworkView, node: u16) -> Vec<Edit> {
    let mut edits = match network.ingress {
        true => ingress_switch(node),
        false => overlay_switch(),
    };
    edits.extend(unicast_arp());
    edits.extend(probe_replies(node, Mac::of_address(network.gateway)));
    edits
}

/// The inputs of a container's rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ContainerRules<'a> {
    /// UDP and TCP port of the resolver's sockets.
    pub resolver: Option<(u16, u16)>,
    /// The device on the ingress network.
    pub ingress: Option<&'a str>,
    /// Whether a tc filter on that device addresses the replies, instead of a rule.
    pub has_reply_filter: bool,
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
        edits.extend(hide_closed_resolver());
    }
    edits.push(rule(IP, "out", follow(BalanceKey::Vip)));
    edits.extend(refuse_empty("out"));
    edits.extend(drop_untranslated());
    balance(&mut edits, balanced, BalanceKey::Vip);
    if let Some(name) = rules.ingress {
        edits.extend(return_path(name));
        if !rules.has_reply_filter {
            edits.extend(frames(name));
        }
    }
    edits
}

/// Makes interfaces whose MAC a user chose accept the frames for the MAC that follows from their address, which is the
/// only one that bridges and tunnels know. Such a container is never on the ingress network, which has this table too.
#[must_use]
pub fn own_macs(devices: &[String]) -> Vec<Edit> {
    const HOST: u8 = 0;
    const OTHER_HOST: u8 = 3;
    let (what, reg) = (Meta::PacketType, Reg(0));
    let mut edits = match devices.is_empty() {
        true => Vec::new(),
        false => recreate(FRAMES),
    };
    for device in devices {
        let hook = Hook::Ingress {
            device: device.clone(),
        };
        let accept = vec![
            Expr::Meta { what, to: reg },
            equal(reg, &[OTHER_HOST]),
            Expr::Immediate {
                to: reg,
                bytes: vec![HOST],
            },
            Expr::SetMeta { what, from: reg },
        ];
        edits.push(chain(
            FRAMES,
            device,
            base(Kind::Filter, hook, 0, Policy::Accept),
        ));
        edits.push(rule(FRAMES, device, accept));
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

/// Drops the refusals that the kernel sends for a resolver whose sockets are closed. A client fails at once on a
/// refusal, but repeats a query that gets no response.
fn hide_closed_resolver() -> [Edit; 3] {
    const UNREACHABLE: u8 = 3;
    const RESET_AND_ACK: u8 = 0x14;
    let dropped = |number, test: Vec<Expr>| {
        let from = field(Header::Network, 12, &RESOLVER.octets());
        rule(
            IP,
            "resolver",
            [from, protocol(number), test, vec![Expr::Drop]].concat(),
        )
    };
    // Only the reset that refuses a connection has the sequence number 0.
    let refusal = [
        field(Header::Transport, 13, &[RESET_AND_ACK]),
        field(Header::Transport, 4, &[0; 4]),
    ];
    [
        chain(
            IP,
            "resolver",
            base(Kind::Filter, Hook::Output, 0, Policy::Accept),
        ),
        dropped(ICMP, field(Header::Transport, 0, &[UNREACHABLE])),
        dropped(TCP, refusal.concat()),
    ]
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

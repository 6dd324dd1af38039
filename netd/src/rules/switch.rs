//! Filters what containers may send each other over a network's bridge on their node.
//!
//! Pure.

use super::expressions::{base, chain, equal, field, load, meta, recreate, rule};
use super::{ICMP, SWITCH};
use crate::names::{Mac, PREFIX, PROBE_TAG};
use crate::nft::{Edit, Expr, Header, Hook, Kind, Meta, Policy, Reg, Test};

const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];

/// Returns the overlay bridge rules, which allow only IPv4 and ARP. Overlays have no IPv6 addresses, and a container
/// that advertised itself as a router would receive its neighbours' external traffic.
#[must_use]
pub fn overlay_switch() -> Vec<Edit> {
    let mut edits = closed_switch();
    edits.extend(allowed_frames().map(|frame| rule(SWITCH, "forward", frame)));
    edits
}

/// Returns the rules of a bridge that forwards nothing.
pub(crate) fn closed_switch() -> Vec<Edit> {
    let mut edits = recreate(SWITCH);
    let forward = base(Kind::Filter, Hook::Forward, 0, Policy::Drop);
    edits.push(chain(SWITCH, "forward", forward));
    edits
}

/// Delivers the replies to this node's peer probes to the bridge itself, instead of the task or gateway whose address
/// the probe used. Their ICMP identifier is the node's number.
pub(super) fn probe_replies(node: u16, bridge: Mac) -> [Edit; 2] {
    let redirect = vec![
        Expr::Immediate {
            to: Reg(0),
            bytes: bridge.0.to_vec(),
        },
        Expr::Store {
            header: Header::Link,
            offset: 0,
            len: 6,
            from: Reg(0),
        },
    ];
    let reply = [
        field(Header::Network, 9, &[ICMP]),
        meta(Meta::Ethertype, Test::Equal, &IPV4),
        // An echo reply. Probes have no IP options.
        field(Header::Network, 20, &[0]),
        field(Header::Network, 24, &node.to_be_bytes()),
        field(Header::Network, 28, &PROBE_TAG),
        redirect,
    ];
    let hook = base(Kind::Filter, Hook::Prerouting, 0, Policy::Accept);
    [
        chain(SWITCH, "probes", hook),
        rule(SWITCH, "probes", reply.concat()),
    ]
}

/// Sends each ARP request only to the MAC of the address that it asks for. A broadcast would cost a copy for every
/// container on the node, and beyond 1,000 of them overflow the kernel's receive queue.
pub(super) fn unicast_arp() -> [Edit; 2] {
    let write = |offset, len| Expr::Store {
        header: Header::Link,
        offset,
        len,
        from: Reg(0),
    };
    let prefix = Expr::Immediate {
        to: Reg(0),
        bytes: PREFIX.to_vec(),
    };
    let target = load(Header::Network, 24, 4, Reg(0));
    let request = [
        meta(Meta::Ethertype, Test::Equal, &ARP),
        field(Header::Link, 0, &[0xff; 6]),
        vec![prefix, write(0, 2), target, write(2, 4)],
    ];
    let hook = base(Kind::Filter, Hook::Prerouting, 0, Policy::Accept);
    [
        chain(SWITCH, "arp", hook),
        rule(SWITCH, "arp", request.concat()),
    ]
}

/// Accepts IPv4 and ARP, and prevents ARP spoofing. A container's MAC is derived from its IP address, so the sender MAC
/// of an ARP packet is overwritten with the one that belongs to its sender address.
pub(super) fn allowed_frames() -> [Vec<Expr>; 2] {
    // Match the protocol as the kernel sees it: one VLAN tag hides nothing, and a frame with more matches neither.
    let carries = |kind: [u8; 2]| {
        let (what, to) = (Meta::Ethertype, Reg(0));
        vec![Expr::Meta { what, to }, equal(to, &kind)]
    };
    let mut ipv4 = carries(IPV4);
    ipv4.push(Expr::Accept);
    let mut arp = carries(ARP);
    let write = |offset, len, from| Expr::Store {
        header: Header::Network,
        offset,
        len,
        from,
    };
    arp.extend([
        Expr::Immediate {
            to: Reg(0),
            bytes: PREFIX.to_vec(),
        },
        write(8, 2, Reg(0)),
        load(Header::Network, 14, 4, Reg(0)),
        write(10, 4, Reg(0)),
        Expr::Accept,
    ]);
    [ipv4, arp]
}

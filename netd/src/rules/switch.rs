//! Filters what containers may send each other over a network's bridge on their node.
//!
//! Pure.

use super::SWITCH;
use super::expressions::{base, chain, equal, load, recreate, rule};
use crate::names::PREFIX;
use crate::nft::{Edit, Expr, Header, Hook, Kind, Meta, Policy, Reg};

const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];

/// Returns the overlay bridge rules, which allow only IPv4 and ARP. Overlays have no IPv6 addresses, and a container
/// that advertised itself as a router would receive its neighbours' external traffic.
#[must_use]
pub fn overlay_switch() -> Vec<Edit> {
    let mut edits = recreate(SWITCH);
    let forward = base(Kind::Filter, Hook::Forward, 0, Policy::Drop);
    edits.push(chain(SWITCH, "forward", forward));
    edits.extend(allowed_frames().map(|frame| rule(SWITCH, "forward", frame)));
    edits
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

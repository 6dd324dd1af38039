//! Makes the gateway address of a user-defined bridge stand for the node, which has no interface on the bridge.
//!
//! Pure.

use std::net::Ipv4Addr;

use super::expressions::{DESTINATION_NAT, address, any_of, base, chain, ct, equal, rule};
use super::{IP, NAT_SOURCE};
use crate::nft::{Ct, Edit, Expr, Hook, Kind, Policy, Reg, Side};

const CHAIN: &str = "gateway";

/// Returns the rules that send a container's connections to its bridges' `gateways` to the node's address on the egress
/// bridge. They are added to the container's table.
pub(crate) fn to_node(gateways: &[Ipv4Addr], node: Ipv4Addr) -> Vec<Edit> {
    if gateways.is_empty() {
        return Vec::new();
    }
    let to = |wanted: Ipv4Addr| vec![address(Side::Destination), equal(Reg(0), &wanted.octets())];

    let mut edits = Vec::new();
    for gateway in gateways {
        let mut translated = to(*gateway);
        translated.push(Expr::Immediate {
            to: Reg(0),
            bytes: node.octets().to_vec(),
        });
        translated.push(Expr::Dnat {
            address: Reg(0),
            port: None,
        });
        edits.push(rule(IP, "out", translated));
    }

    // The connection got its source address from the bridge, and the node accepts only the egress address.
    let masqueraded = [
        to(node),
        any_of(ct(Ct::Status), DESTINATION_NAT),
        vec![Expr::Masquerade],
    ];
    let hook = base(Kind::Nat, Hook::Postrouting, NAT_SOURCE, Policy::Accept);
    edits.push(chain(IP, CHAIN, hook));
    edits.push(rule(IP, CHAIN, masqueraded.concat()));
    edits
}

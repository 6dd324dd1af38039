//! The rules that partition a node from its cluster, for a drill.
//!
//! Pure. They drop the traffic of the daemon and the overlay networks on every device except loopback. Traffic of
//! containers and other programs on other ports is unaffected.

use super::expressions::{base, chain, device, differs, equal, load, rule};
use super::{RAW, TCP, UDP};
use crate::nft::{Edit, Expr, Family, Header, Hook, Kind, Meta, Policy, Reg, Table};

/// The table of a drill.
pub const PARTITION_TABLE: Table = Table {
    family: Family::Inet,
    name: "skep-drill",
};

/// Offsets of the source and destination port in TCP and UDP headers.
const PORT_OFFSETS: [u32; 2] = [0, 2];
/// Before all other hooks, so that nothing sees the dropped packets.
const PRIORITY: i32 = RAW - 100;

/// Drops all packets from or to these ports. The table is removed when the socket that created it closes.
pub fn partition(tcp: &[u16], udp: &[u16]) -> Vec<Edit> {
    let mut edits = vec![Edit::HoldTable(PARTITION_TABLE)];
    for (name, hook, what) in [
        ("in", Hook::Input, Meta::InterfaceIn),
        ("out", Hook::Output, Meta::InterfaceOut),
    ] {
        let hook = base(Kind::Filter, hook, PRIORITY, Policy::Accept);
        edits.push(chain(PARTITION_TABLE, name, hook));
        let tcp = tcp.iter().map(|port| (TCP, *port));
        let udp = udp.iter().map(|port| (UDP, *port));
        for (protocol, port) in tcp.chain(udp) {
            for place in PORT_OFFSETS {
                edits.push(rule(
                    PARTITION_TABLE,
                    name,
                    dropped(what, protocol, place, port),
                ));
            }
        }
    }
    edits
}

fn dropped(device_of: Meta, protocol: u8, place: u32, port: u16) -> Vec<Expr> {
    vec![
        Expr::Meta {
            what: device_of,
            to: Reg(0),
        },
        differs(Reg(0), &device("lo")),
        Expr::Meta {
            what: Meta::Protocol,
            to: Reg(0),
        },
        equal(Reg(0), &[protocol]),
        load(Header::Transport, place, 2, Reg(0)),
        equal(Reg(0), &port.to_be_bytes()),
        Expr::Drop,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_both_ports_are_dropped_in_both_directions() {
        let edits = partition(&[2377], &[4789]);
        assert_eq!(edits.first(), Some(&Edit::HoldTable(PARTITION_TABLE)));
        let rules = edits.iter().filter_map(|edit| match edit {
            Edit::AddRule { chain, rule, .. } => Some((chain.as_str(), rule)),
            _ => None,
        });
        let rules: Vec<_> = rules.collect();
        assert_eq!(rules.len(), 8);
        for (_, rule) in &rules {
            assert_eq!(rule.last(), Some(&Expr::Drop));
            // Device, protocol and port: one test for each.
            let tests = rule.iter().filter(|it| matches!(it, Expr::Compare { .. }));
            assert_eq!(tests.count(), 3);
        }
        assert_eq!(rules.iter().filter(|(chain, _)| *chain == "in").count(), 4);
        assert!(
            partition(&[], &[])
                .iter()
                .all(|edit| !matches!(edit, Edit::AddRule { .. }))
        );
    }
}

//! Lets the input rules of the node's firewall decide who connects to a published port. Pure.
//!
//! A packet whose destination was rewritten is forwarded, and passes no input rule. So the first packet of a connection is
//! left as it is, and goes through the input hook like one for any program of the node. If it gets to netd's chain, which
//! is the last, every firewall has accepted it. That chain sends a copy through a veth pair and drops the original. The
//! copy enters the node again, and is translated. All later packets follow its conntrack entry, and cost nothing more.
//!
//! The firewall's own rules run, with their sets, limits and logs, so there is no copy of them to keep current.

use std::net::{IpAddr, Ipv4Addr};

use skep_proto::spec::Protocol;

use super::balance::{load_key, port_key};
use super::expressions::{
    arrives_on, base, chain, device, load, local, meta, original, protocol, rule,
};
use super::{BalanceKey, BalanceTargets, IP, UDP};
use crate::names::ADMISSION_IN;
use crate::nft::{
    Datum, Edit, Expr, Header, Hook, Key, Kind, Meta, Policy, Reg, Side, Test, Value,
};

/// The neighbour that stands for the other end of the veth pair.
pub(crate) const NEXT_HOP: Ipv4Addr = Ipv4Addr::new(169, 254, 213, 2);
/// After the input chains of all firewalls, and before conntrack confirms the connection.
pub(super) const LAST: i32 = i32::MAX - 16;
/// Before conntrack, which notes whether a packet may be fragmented.
const BEFORE_CONNTRACK: i32 = -500;
/// The maps of the ports that the firewall applies to, at all addresses and at one. Their values are the next hop.
const FILTERED: &str = "filtered";
const FILTERED_AT: &str = "filtered_at";
/// The start of the names of the interfaces that containers and admitted packets come from.
const OWN_INTERFACES: &[u8] = b"skep";

impl BalanceTargets {
    /// Lets the firewall decide about the clients of a published port. IPv6 clients pass it on their way to the relay.
    pub(crate) fn filter_port(&mut self, protocol: Protocol, port: u16, address: Option<IpAddr>) {
        let mut key = port_key(protocol, port);
        let map = match address {
            None => FILTERED,
            Some(IpAddr::V4(address)) => {
                key.extend(address.octets());
                FILTERED_AT
            }
            Some(IpAddr::V6(_)) => return,
        };
        self.add_element(IP, map, key, Datum::Bytes(NEXT_HOP.octets().to_vec()));
    }
}

/// Returns a rule for each map, which ends with `action` for a packet of another machine to one of its ports.
fn for_clients(in_chain: &str, action: &[Expr]) -> [Edit; 2] {
    let (key, next) = load_key(BalanceKey::Port);
    let with_address = [key.clone(), vec![load(Header::Network, 16, 4, next)]].concat();
    [(FILTERED, key), (FILTERED_AT, with_address)].map(|(map, key)| {
        let tests = [
            meta(Meta::InterfaceIn, Test::Differs, OWN_INTERFACES),
            meta(Meta::InterfaceIn, Test::Differs, &device("lo")),
            original(),
            key,
            vec![Expr::Lookup {
                map,
                key: Reg(0),
                to: Reg(4),
            }],
            local(Side::Destination, Test::Equal),
            action.to_vec(),
        ];
        rule(IP, in_chain, tests.concat())
    })
}

/// Returns the maps, and the rule for the copies.
pub(super) fn prepare() -> Vec<Edit> {
    const FLAGS_OFFSET: u32 = 6;
    let map = |name, key| Edit::AddMap {
        table: IP,
        name,
        key,
        value: Value::Address,
    };
    // The kernel forbids fragmenting a copy, which would lose a first datagram that is larger than the overlay's MTU.
    let may_fragment = vec![
        load(Header::Network, FLAGS_OFFSET, 2, Reg(0)),
        Expr::Mask {
            reg: Reg(0),
            mask: vec![0xbf, 0xff],
        },
        Expr::StoreIpv4 {
            offset: FLAGS_OFFSET,
            from: Reg(0),
        },
    ];
    let hook = base(
        Kind::Filter,
        Hook::Prerouting,
        BEFORE_CONNTRACK,
        Policy::Accept,
    );
    let datagram = [arrives_on(ADMISSION_IN), protocol(UDP), may_fragment];
    vec![
        map(FILTERED, Key::ProtocolPort),
        map(FILTERED_AT, Key::ProtocolPortAddress),
        chain(IP, "admitted", hook),
        rule(IP, "admitted", datagram.concat()),
    ]
}

/// Returns the first rules of the chain that translates. They leave a packet to the firewall.
pub(super) fn defer(in_chain: &str) -> [Edit; 2] {
    for_clients(in_chain, &[Expr::Accept])
}

/// Returns the first rules of the last input chain. They let a packet enter again.
pub(super) fn admit(in_chain: &str) -> [Edit; 2] {
    for_clients(in_chain, &[Expr::Duplicate { via: Reg(4) }, Expr::Drop])
}

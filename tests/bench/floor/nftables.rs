//! The nftables table of a floor container: DNAT to its resolver, and a map from a VIP to a backend. The attribute
//! numbers are those of `linux/netfilter/nf_tables.h`.

use std::net::{Ipv4Addr, SocketAddrV4};

use nix::libc;

use super::netlink::{CREATE, attribute, message, nested, text};

const TABLE: &str = "floor";
const CHAIN: &str = "out";
const MAP: &str = "backends";
/// NFNL_SUBSYS_NFTABLES.
const SUBSYSTEM: u8 = 10;
const NFPROTO_IPV4: u8 = 2;
/// The registers of an address and a port.
const FIRST: i32 = libc::NFT_REG_1;
const SECOND: i32 = libc::NFT_REG_2;

/// Encodes the transaction that creates the table.
pub fn table(resolver: SocketAddrV4, backend: Option<(Ipv4Addr, Ipv4Addr)>) -> Vec<u8> {
    let hook = [
        number(1, libc::NF_INET_LOCAL_OUT),
        number(2, libc::NF_IP_PRI_NAT_DST),
    ];
    let chain = [text(3, CHAIN), nested(4, &hook), text(7, "nat")];
    let (flags, id) = (number(3, libc::NFT_SET_MAP), number(10, 1));
    let lengths = [number(5, 4), number(6, 0), number(7, 4)].concat();
    let mut edits = vec![
        edit(libc::NFT_MSG_NEWTABLE, &[]),
        edit(libc::NFT_MSG_NEWCHAIN, &chain),
        edit(libc::NFT_MSG_NEWSET, &[text(2, MAP), flags, lengths, id]),
        to_resolver(6, resolver),
        to_resolver(17, resolver),
        rule(&[
            load(libc::NFT_PAYLOAD_NETWORK_HEADER, 16, 4),
            expression(
                "lookup",
                &[text(1, MAP), number(2, FIRST), number(3, FIRST)],
            ),
            dnat(Vec::new()),
        ]),
    ];
    edits.extend(backend.map(|(vip, task)| {
        let element = nested(1, &[value(1, &vip.octets()), value(2, &task.octets())]);
        let elements = [text(2, MAP), nested(3, &[element])];
        edit(libc::NFT_MSG_NEWSETELEM, &elements)
    }));
    let [begin, end] = [16, 17].map(|kind| message(kind, 0, &[vec![0, 0, 0, SUBSYSTEM]]));
    [begin, edits.concat(), end].concat()
}

fn to_resolver(protocol: u8, resolver: SocketAddrV4) -> Vec<u8> {
    let address = resolver.ip().octets();
    let equal = |bytes: &[u8]| {
        let operator = number(2, libc::NFT_CMP_EQ);
        expression("cmp", &[number(1, FIRST), operator, value(3, bytes)])
    };
    let set = |to, bytes: &[u8]| expression("immediate", &[number(1, to), value(2, bytes)]);
    rule(&[
        load(libc::NFT_PAYLOAD_NETWORK_HEADER, 16, 4),
        equal(&address),
        load(libc::NFT_PAYLOAD_NETWORK_HEADER, 9, 1),
        equal(&[protocol]),
        load(libc::NFT_PAYLOAD_TRANSPORT_HEADER, 2, 2),
        equal(&53u16.to_be_bytes()),
        set(FIRST, &address),
        set(SECOND, &resolver.port().to_be_bytes()),
        dnat(number(5, SECOND)),
    ])
}

fn load(header: i32, offset: i32, length: i32) -> Vec<u8> {
    let field = [number(2, header), number(3, offset), number(4, length)];
    expression("payload", &[number(1, FIRST), field.concat()])
}

fn dnat(port: Vec<u8>) -> Vec<u8> {
    let (kind, family) = (libc::NFT_NAT_DNAT, NFPROTO_IPV4.into());
    let attributes = [number(1, kind), number(2, family), number(3, FIRST), port];
    expression("nat", &attributes)
}

fn expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, attributes)])
}

fn rule(expressions: &[Vec<u8>]) -> Vec<u8> {
    let attributes = [text(2, CHAIN), nested(4, expressions)];
    edit(libc::NFT_MSG_NEWRULE, &attributes)
}

/// Encodes a request. Attribute 1 is the table in all of them.
fn edit(kind: i32, attributes: &[Vec<u8>]) -> Vec<u8> {
    let kind = u16::from_be_bytes([SUBSYSTEM, kind.to_le_bytes()[0]]);
    let header = vec![NFPROTO_IPV4, 0, 0, 0];
    message(kind, CREATE, &[header, text(1, TABLE), attributes.concat()])
}

fn number(kind: u16, value: i32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

fn value(kind: u16, bytes: &[u8]) -> Vec<u8> {
    nested(kind, &[attribute(1, bytes)])
}

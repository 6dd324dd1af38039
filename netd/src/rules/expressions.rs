//! Shorthand constructors for rules.
//!
//! Pure.

use ipnet::Ipv4Net;

use crate::nft::{
    Base, Ct, Edit, Expr, Header, Hook, Key, Kind, Meta, Policy, Reg, Side, Table, Test, Value,
};

/// RTN_LOCAL.
const LOCAL_ADDRESS: u32 = 2;
/// The conntrack status bits for source and for destination NAT.
pub(super) const SOURCE_NAT: u32 = 0x10;
pub(super) const DESTINATION_NAT: u32 = 0x20;

pub(crate) fn load(header: Header, offset: u32, len: u32, to: Reg) -> Expr {
    Expr::Load {
        header,
        offset,
        len,
        to,
    }
}

/// Replaces any table of this name with an empty one, within one batch.
pub(crate) fn recreate(table: Table) -> Vec<Edit> {
    vec![
        Edit::AddTable(table),
        Edit::DropTable(table),
        Edit::AddTable(table),
    ]
}

pub(crate) fn base(kind: Kind, hook: Hook, priority: i32, policy: Policy) -> Option<Base> {
    Some(Base {
        kind,
        hook,
        priority,
        policy,
    })
}

pub(crate) fn chain(table: Table, name: &str, base: Option<Base>) -> Edit {
    Edit::AddChain {
        table,
        name: name.to_owned(),
        base,
    }
}

pub(crate) fn rule(table: Table, chain: &str, rule: Vec<Expr>) -> Edit {
    Edit::AddRule {
        table,
        chain: chain.to_owned(),
        rule,
    }
}

pub(super) fn equal(reg: Reg, with: &[u8]) -> Expr {
    Expr::Compare {
        reg,
        test: Test::Equal,
        with: with.to_vec(),
    }
}

pub(super) fn differs(reg: Reg, with: &[u8]) -> Expr {
    Expr::Compare {
        reg,
        test: Test::Differs,
        with: with.to_vec(),
    }
}

/// Returns a device name, padded as the kernel compares it.
pub(super) fn device(name: &str) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes
        .iter_mut()
        .zip(name.bytes())
        .for_each(|(to, from)| *to = from);
    bytes
}

pub(super) fn verdict_map(table: Table, name: &'static str, key: Key) -> Edit {
    Edit::AddMap {
        table,
        name,
        key,
        value: Value::Verdict,
    }
}

fn compare(test: Test, with: &[u8]) -> Expr {
    Expr::Compare {
        reg: Reg(0),
        test,
        with: with.to_vec(),
    }
}

/// Matches bytes of a header.
pub(super) fn field(header: Header, offset: u32, bytes: &[u8]) -> Vec<Expr> {
    let len = u32::try_from(bytes.len()).unwrap_or(0);
    vec![
        load(header, offset, len, Reg(0)),
        compare(Test::Equal, bytes),
    ]
}

/// Compares the start of a metadata value.
pub(super) fn meta(what: Meta, test: Test, with: &[u8]) -> Vec<Expr> {
    vec![Expr::Meta { what, to: Reg(0) }, compare(test, with)]
}

pub(super) fn protocol(number: u8) -> Vec<Expr> {
    meta(Meta::Protocol, Test::Equal, &[number])
}

pub(super) fn arrives_on(name: &str) -> Vec<Expr> {
    meta(Meta::InterfaceIn, Test::Equal, &device(name))
}

pub(super) fn leaves_by(name: &str) -> Vec<Expr> {
    meta(Meta::InterfaceOut, Test::Equal, &device(name))
}

/// Loads an IPv4 address of the packet into register 0.
pub(super) fn address(side: Side) -> Expr {
    let offset = match side {
        Side::Source => 12,
        Side::Destination => 16,
    };
    load(Header::Network, offset, 4, Reg(0))
}

/// Compares the subnet of an address.
pub(super) fn subnet(side: Side, test: Test, range: Ipv4Net) -> Vec<Expr> {
    let mask = Expr::Mask {
        reg: Reg(0),
        mask: range.netmask().octets().to_vec(),
    };
    vec![
        address(side),
        mask,
        compare(test, &range.network().octets()),
    ]
}

/// Matches an address of the node with `Equal`, and any other with `Differs`.
pub(super) fn local(of: Side, test: Test) -> Vec<Expr> {
    vec![
        Expr::AddressKind { of, to: Reg(0) },
        compare(test, &LOCAL_ADDRESS.to_ne_bytes()),
    ]
}

/// Matches if the value that `source` loads into register 0 has any of `bits`.
pub(super) fn any_of(source: Expr, bits: u32) -> Vec<Expr> {
    let mask = Expr::Mask {
        reg: Reg(0),
        mask: bits.to_ne_bytes().to_vec(),
    };
    vec![source, mask, compare(Test::Differs, &[0; 4])]
}

/// Matches if the value that `source` loads into register 0 has none of `bits`.
pub(super) fn none_of(source: Expr, bits: u32) -> Vec<Expr> {
    let mask = Expr::Mask {
        reg: Reg(0),
        mask: bits.to_ne_bytes().to_vec(),
    };
    vec![source, mask, compare(Test::Equal, &[0; 4])]
}

/// Loads conntrack data into register 0.
pub(super) fn ct(what: Ct) -> Expr {
    Expr::Ct { what, to: Reg(0) }
}

/// Matches the packets of a connection's client.
pub(super) fn original() -> Vec<Expr> {
    vec![ct(Ct::Direction), compare(Test::Equal, &[0])]
}

/// Matches the packets of a connection's server.
pub(super) fn reply() -> Vec<Expr> {
    vec![ct(Ct::Direction), compare(Test::Equal, &[1])]
}

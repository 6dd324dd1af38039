//! The netlink encoding of nftables expressions. Constants are from `linux/netfilter/nf_tables.h`.

use netlink_packet_core::{DefaultNla, Emitable, NLA_F_NESTED};
use netlink_packet_netfilter::nftables::{ExpressionAttribute, Expressions, ListAttribute};

use crate::nft::{Ct, Expr, Header, Meta, Reg, Side, Test};

/// The register that holds a verdict.
const VERDICT: u32 = 0;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;
const CT_ORIGINAL: u8 = 0;
const REJECT_WITH_RESET: u32 = 1;

/// Returns a numeric attribute.
pub(super) fn number(kind: u16, value: u32) -> DefaultNla {
    DefaultNla::new(kind, value.to_be_bytes().to_vec())
}

/// Encodes one expression as an element of a rule's expression list.
pub(super) fn encode(expr: &Expr) -> ListAttribute<ExpressionAttribute> {
    let (name, attributes) = match expr {
        Expr::Load {
            header,
            offset,
            len,
            to,
        } => {
            let mut all = payload_range(*header, *offset, *len);
            all.push(number(1, register(*to)));
            ("payload", all)
        }
        Expr::Store {
            header,
            offset,
            len,
            from,
        } => {
            let mut all = payload_range(*header, *offset, *len);
            all.push(number(5, register(*from)));
            all.push(number(6, 0));
            ("payload", all)
        }
        Expr::Meta { what, to } => (
            "meta",
            vec![number(2, meta(*what)), number(1, register(*to))],
        ),
        Expr::SetMeta { what, from } => (
            "meta",
            vec![number(2, meta(*what)), number(3, register(*from))],
        ),
        Expr::Ct { what, to } => ("ct", ct(*what, 1, *to)),
        Expr::SetCt { what, from } => ("ct", ct(*what, 4, *from)),
        Expr::AddressKind { of, to } => {
            let flags = match of {
                Side::Source => 1,
                Side::Destination => 2,
            };
            (
                "fib",
                vec![number(1, register(*to)), number(2, 3), number(3, flags)],
            )
        }
        Expr::RouteDevice { to } => (
            "fib",
            vec![number(1, register(*to)), number(2, 1), number(3, 2)],
        ),
        Expr::RouteMss { to } => ("rt", vec![number(1, register(*to)), number(2, 3)]),
        other => encode_action(other),
    };
    Expressions::Other {
        expression_type: name.to_owned(),
        attributes,
    }
    .into()
}

/// Encodes the expressions that compare, look up or act.
fn encode_action(expr: &Expr) -> (&'static str, Vec<DefaultNla>) {
    match expr {
        Expr::Mask { reg, mask } => bitwise(*reg, mask, &vec![0; mask.len()]),
        Expr::SetBits { reg, bits } => bitwise(*reg, &(!bits).to_ne_bytes(), &bits.to_ne_bytes()),
        Expr::Compare { reg, test, with } => {
            let op = match test {
                Test::Equal => 0,
                Test::Differs => 1,
            };
            (
                "cmp",
                vec![number(1, register(*reg)), number(2, op), value(3, with)],
            )
        }
        Expr::Random { modulus, to } => (
            "numgen",
            vec![
                number(1, register(*to)),
                number(2, *modulus),
                number(3, 1),
                number(4, 0),
            ],
        ),
        Expr::Lookup { map, key, to } => (
            "lookup",
            vec![
                text(1, map),
                number(2, register(*key)),
                number(3, register(*to)),
            ],
        ),
        Expr::Follow { map, key } => (
            "lookup",
            vec![text(1, map), number(2, register(*key)), number(3, VERDICT)],
        ),
        Expr::Insert { map, key, value } => (
            "dynset",
            vec![
                text(1, map),
                number(3, 0),
                number(4, register(*key)),
                number(5, register(*value)),
            ],
        ),
        Expr::Dnat { address, port } => ("nat", dnat(*address, *port)),
        Expr::StoreIpv4 { offset, from } => ("payload", store_ipv4(*offset, *from)),
        Expr::Duplicate { via } => ("dup", vec![number(1, register(*via))]),
        Expr::ToNetworkOrder { reg } => ("byteorder", to_network_order(*reg)),
        Expr::LimitMss { from } => ("exthdr", limit_mss(*from)),
        Expr::Masquerade => ("masq", Vec::new()),
        Expr::Reset => ("reject", vec![number(1, REJECT_WITH_RESET)]),
        Expr::Immediate { to, bytes } => {
            ("immediate", vec![number(1, register(*to)), value(2, bytes)])
        }
        Expr::Accept => verdict(ACCEPT),
        Expr::Drop => verdict(DROP),
        // The other expressions only move bytes, and the caller encodes them.
        _ => ("", Vec::new()),
    }
}

fn store_ipv4(offset: u32, from: Reg) -> Vec<DefaultNla> {
    const INTERNET_CHECKSUM: u32 = 1;
    const CHECKSUM_OFFSET: u32 = 10;
    let mut all = payload_range(Header::Network, offset, 2);
    all.extend([
        number(5, register(from)),
        number(6, INTERNET_CHECKSUM),
        number(7, CHECKSUM_OFFSET),
    ]);
    all
}

fn to_network_order(reg: Reg) -> Vec<DefaultNla> {
    const HOST_TO_NETWORK: u32 = 1;
    vec![
        number(1, register(reg)),
        number(2, register(reg)),
        number(3, HOST_TO_NETWORK),
        number(4, 2),
        number(5, 2),
    ]
}

fn limit_mss(from: Reg) -> Vec<DefaultNla> {
    const MSS: u8 = 2;
    const TCP_OPTION: u32 = 1;
    vec![
        DefaultNla::new(2, vec![MSS]),
        number(3, 2),
        number(4, 2),
        number(6, TCP_OPTION),
        number(7, register(from)),
    ]
}

fn bitwise(reg: Reg, mask: &[u8], xor: &[u8]) -> (&'static str, Vec<DefaultNla>) {
    let len = u32::try_from(mask.len()).unwrap_or(0);
    let reg = register(reg);
    (
        "bitwise",
        vec![
            number(1, reg),
            number(2, reg),
            number(3, len),
            value(4, mask),
            value(5, xor),
        ],
    )
}

fn verdict(code: u32) -> (&'static str, Vec<DefaultNla>) {
    let verdict = nested(2, &[number(1, code)]);
    ("immediate", vec![number(1, VERDICT), nested(2, &[verdict])])
}

/// The four-byte registers begin at 8.
fn register(reg: Reg) -> u32 {
    u32::from(reg.0).saturating_add(8)
}

fn payload_range(header: Header, offset: u32, len: u32) -> Vec<DefaultNla> {
    let base = match header {
        Header::Link => 0,
        Header::Network => 1,
        Header::Transport => 2,
    };
    vec![number(2, base), number(3, offset), number(4, len)]
}

fn meta(what: Meta) -> u32 {
    match what {
        Meta::Ethertype => 1,
        Meta::Mark => 3,
        Meta::InterfaceIn => 6,
        Meta::InterfaceOut => 7,
        Meta::Protocol => 16,
        Meta::PacketType => 19,
    }
}

fn ct(what: Ct, register_kind: u16, reg: Reg) -> Vec<DefaultNla> {
    let mut all = vec![number(register_kind, register(reg))];
    match what {
        Ct::Mark => all.push(number(2, 3)),
        Ct::Direction => all.push(number(2, 1)),
        Ct::Status => all.push(number(2, 2)),
        Ct::OriginalZone => {
            all.push(number(2, 17));
            all.push(DefaultNla::new(3, vec![CT_ORIGINAL]));
        }
    }
    all
}

fn dnat(address: Reg, port: Option<Reg>) -> Vec<DefaultNla> {
    const DNAT: u32 = 1;
    const IPV4: u32 = 2;
    let mut all = vec![
        number(1, DNAT),
        number(2, IPV4),
        number(3, register(address)),
    ];
    if let Some(port) = port {
        all.push(number(5, register(port)));
    }
    all
}

/// Returns a nested data attribute.
fn value(kind: u16, bytes: &[u8]) -> DefaultNla {
    nested(kind, &[DefaultNla::new(1, bytes.to_vec())])
}

pub(super) fn text(kind: u16, text: &str) -> DefaultNla {
    let mut bytes = text.as_bytes().to_vec();
    bytes.push(0);
    DefaultNla::new(kind, bytes)
}

fn nested(kind: u16, members: &[DefaultNla]) -> DefaultNla {
    let mut bytes = vec![0; members.buffer_len()];
    members.emit(&mut bytes);
    DefaultNla::new(kind | NLA_F_NESTED, bytes)
}

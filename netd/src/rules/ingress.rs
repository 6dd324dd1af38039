//! The rules for ingress-mode published ports, inside tasks and on the ingress bridge.
//!
//! Pure. The accepting node only rewrites the destination; the whole return path is implemented here.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use super::expressions::{
    arrives_on, base, chain, device, differs, equal, field, load, meta, protocol, recreate, rule,
    subnet,
};
use super::switch::allowed_frames;
use super::{FRAMES, IP, MANGLE, NAT_DESTINATION, NAT_SOURCE, RAW, SWITCH, TCP};
use crate::names::{GATEWAY_MARK, GATEWAY_PORT, Mac, TUNNEL_PREFIX};
use crate::nft::{Ct, Edit, Expr, Header, Hook, Kind, Meta, Policy, Reg, Side, Test};

/// Returns the rules that send replies back through the node that accepted the connection. That gateway's MAC is saved
/// as the connection mark and written into every reply frame. Its node number is also the conntrack zone, so a client
/// that reaches the task through two nodes has two connections.
pub(super) fn return_path(name: &str) -> Vec<Edit> {
    let here = || {
        [
            Expr::Meta {
                what: Meta::InterfaceIn,
                to: Reg(4),
            },
            equal(Reg(4), &device(name)),
        ]
    };
    let with = |tail: Vec<Expr>| here().into_iter().chain(tail).collect::<Vec<_>>();
    let filter = |hook, priority| base(Kind::Filter, hook, priority, Policy::Accept);
    vec![
        chain(IP, "zone", filter(Hook::Prerouting, RAW)),
        rule(
            IP,
            "zone",
            with(vec![
                load(Header::Link, 10, 2, Reg(0)),
                Expr::SetCt {
                    what: Ct::OriginalZone,
                    from: Reg(0),
                },
            ]),
        ),
        chain(IP, "from", filter(Hook::Prerouting, MANGLE)),
        rule(
            IP,
            "from",
            with(vec![
                load(Header::Link, 8, 4, Reg(0)),
                Expr::SetCt {
                    what: Ct::Mark,
                    from: Reg(0),
                },
            ]),
        ),
        // An empty NAT chain makes the kernel give different ports to identical connections from two nodes.
        chain(
            IP,
            "apart",
            base(Kind::Nat, Hook::Input, NAT_SOURCE, Policy::Accept),
        ),
        chain(IP, "back", filter(Hook::Output, MANGLE)),
        rule(
            IP,
            "back",
            vec![
                Expr::Ct {
                    what: Ct::Mark,
                    to: Reg(0),
                },
                differs(Reg(0), &[0; 4]),
                Expr::SetMeta {
                    what: Meta::Mark,
                    from: Reg(0),
                },
            ],
        ),
    ]
}

/// Returns the rules that deliver the connections of the proxies to the address of the task's host name. Some programs, such
/// as Next.js, listen only there. The proxies have addresses in `gateways`; clients of a published port keep their own.
pub(crate) fn to_host_name(name: &str, gateways: Ipv4Net, own: Ipv4Addr) -> Vec<Edit> {
    let translated = [
        arrives_on(name),
        protocol(TCP),
        subnet(Side::Source, Test::Equal, gateways),
        vec![
            Expr::Immediate {
                to: Reg(0),
                bytes: own.octets().to_vec(),
            },
            Expr::Dnat {
                address: Reg(0),
                port: None,
            },
        ],
    ];
    let hook = base(Kind::Nat, Hook::Prerouting, NAT_DESTINATION, Policy::Accept);
    vec![
        chain(IP, "proxies", hook),
        rule(IP, "proxies", translated.concat()),
    ]
}

/// Writes a reply's mark into the frame: the accepting gateway's MAC.
pub(super) fn frames(name: &str) -> Vec<Edit> {
    let [mark_0, mark_1] = GATEWAY_MARK;
    let mut edits = recreate(FRAMES);
    let hook = Hook::Egress {
        device: name.to_owned(),
    };
    edits.push(chain(
        FRAMES,
        "back",
        base(Kind::Filter, hook, 0, Policy::Accept),
    ));
    edits.push(rule(
        FRAMES,
        "back",
        vec![
            Expr::Meta {
                what: Meta::Mark,
                to: Reg(0),
            },
            Expr::Meta {
                what: Meta::Mark,
                to: Reg(1),
            },
            Expr::Mask {
                reg: Reg(0),
                mask: vec![0xff, 0xff, 0, 0],
            },
            equal(Reg(0), &[mark_0, mark_1, 0, 0]),
            Expr::Store {
                header: Header::Link,
                offset: 2,
                len: 4,
                from: Reg(1),
            },
        ],
    ));
    edits
}

/// Returns the ingress bridge rules, which allow frames between gateways and tasks but not between tasks. IPv6 goes
/// only to the gateway of this node, which has the number `node`.
#[must_use]
pub fn ingress_switch(node: u16) -> Vec<Edit> {
    const IPV6: [u8; 2] = [0x86, 0xdd];
    let gateway = Mac::gateway_prefix();
    let mut own = arrives_on(GATEWAY_PORT);
    own.push(Expr::Accept);
    let mut far = meta(Meta::InterfaceIn, Test::Equal, TUNNEL_PREFIX.as_bytes());
    far.extend([
        load(Header::Link, 6, 4, Reg(0)),
        equal(Reg(0), &gateway),
        Expr::Accept,
    ]);
    let to = allowed_frames().map(|frame| {
        let mut to = vec![load(Header::Link, 0, 4, Reg(0)), equal(Reg(0), &gateway)];
        to.extend(frame);
        rule(SWITCH, "forward", to)
    });
    let mut edits = recreate(SWITCH);
    edits.push(chain(
        SWITCH,
        "forward",
        base(Kind::Filter, Hook::Forward, 0, Policy::Drop),
    ));
    edits.push(rule(SWITCH, "forward", own));
    edits.push(rule(SWITCH, "forward", far));
    edits.extend(to);
    let ipv6_egress = [
        field(Header::Link, 0, &Mac::of_gateway(node).0),
        meta(Meta::Ethertype, Test::Equal, &IPV6),
        vec![Expr::Accept],
    ];
    edits.push(rule(SWITCH, "forward", ipv6_egress.concat()));
    edits
}

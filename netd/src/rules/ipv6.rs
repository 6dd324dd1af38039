//! The node's rules for IPv6 egress: containers open connections, and nothing opens one to them.
//!
//! Pure.

use ipnet::Ipv6Net;

use super::expressions::{
    DESTINATION_NAT, SOURCE_NAT, any_of, arrives_on, base, chain, ct, equal, field, leaves_by,
    load, local, none_of, original, protocol, reply, rule,
};
use super::guard::{dropped, only_from, to_tunnel_port};
use super::inputs::Ipv6Rules;
use super::{IP, IP6, MANGLE, NAT_DESTINATION, NAT_SOURCE, NodeRules, TCP};
use crate::nft::{Ct, Edit, Expr, Family, Header, Hook, Kind, Policy, Reg, Side, Table, Test};

const SOURCE_OFFSET: u32 = 8;
const DESTINATION_OFFSET: u32 = 24;
/// The first byte of a multicast address.
const MULTICAST: u8 = 0xff;
const TCP_FLAGS_OFFSET: u32 = 13;
const SYN: u8 = 0x02;
/// After destination NAT, which gives the packets to published ports a destination that has a route.
const AFTER_NAT: i32 = NAT_DESTINATION + 20;

/// Returns the rules, for tables that have just been created.
pub(super) fn egress(rules: &NodeRules) -> Vec<Edit> {
    if !rules.ipv6.is_used() {
        return Vec::new();
    }
    let mut edits = from_containers(rules);
    edits.extend(forwarding(&rules.ipv6));
    edits.extend(from_node(&rules.ipv6));
    edits.extend(masquerade(IP6, &rules.ipv6.subnets));
    if rules.ipv6.is_only_version {
        edits.extend(refuse_unrouted(IP, rules.subnets().map(|(name, _)| name)));
    }
    edits
}

/// Returns a transaction that changes nothing, and fails if the kernel lacks an expression or a hook of [`egress`].
pub(crate) fn probe() -> Vec<Edit> {
    let [ip, ip6] = [Family::Ip, Family::Ip6].map(|family| Table {
        family,
        name: "skep-ipv6-probe",
    });
    let mut edits = vec![Edit::AddTable(ip), Edit::AddTable(ip6)];
    edits.extend(masquerade(ip6, &[("lo", Ipv6Net::default())]));
    edits.extend(refuse_unrouted(ip, ["lo"].into_iter()));
    edits.extend([Edit::DropTable(ip), Edit::DropTable(ip6)]);
    edits
}

fn source(test: Test, subnet: Ipv6Net) -> Vec<Expr> {
    let reg = Reg(0);
    let mask = subnet.netmask().octets().to_vec();
    let with = subnet.network().octets().to_vec();
    vec![
        load(Header::Network, SOURCE_OFFSET, 16, reg),
        Expr::Mask { reg, mask },
        Expr::Compare { reg, test, with },
    ]
}

/// Drops tunnel packets and spoofed sources, as for IPv4. Router advertisements and redirects are among those, since they
/// need a link-local source. Multicast would reach programs on the node that expect it only from their own links.
fn from_containers(rules: &NodeRules) -> Vec<Edit> {
    let hook = base(Kind::Filter, Hook::Prerouting, MANGLE, Policy::Accept);
    let mut edits = vec![chain(IP6, "tunnels", hook)];
    for (name, subnet) in &rules.ipv6.subnets {
        for test in [
            to_tunnel_port(rules),
            source(Test::Differs, *subnet),
            field(Header::Network, DESTINATION_OFFSET, &[MULTICAST]),
        ] {
            edits.push(rule(IP6, "tunnels", dropped(&[arrives_on(name), test])));
        }
    }
    edits
}

/// Forwards only the replies to containers, and of their packets only those that can be masqueraded. A test of conntrack
/// data does not match a packet that has none, so each such test accepts.
fn forwarding(rules: &Ipv6Rules) -> Vec<Edit> {
    let accepted = |tests: &[Vec<Expr>]| [tests.concat(), vec![Expr::Accept]].concat();
    let mut all = Vec::new();
    for (name, _) in &rules.subnets {
        let is_masqueraded = any_of(ct(Ct::Status), SOURCE_NAT);
        all.push(accepted(&[leaves_by(name), reply(), is_masqueraded]));
        all.push(dropped(&[leaves_by(name)]));
    }
    for (name, _) in &rules.subnets {
        all.push([arrives_on(name), limit_segments()].concat());
        all.push(accepted(&[arrives_on(name), original()]));
        all.push(dropped(&[arrives_on(name)]));
    }
    if let Some(others) = &rules.restricted_forwarding {
        let forced = others.forced.iter().map(String::as_str);
        all.extend(only_from(forced, &others.bridges));
    }

    let hook = base(Kind::Filter, Hook::Forward, 0, Policy::Accept);
    let mut edits = vec![chain(IP6, "through", hook)];
    edits.extend(all.into_iter().map(|tests| rule(IP6, "through", tests)));
    edits
}

/// Makes a new connection announce no more than its route carries, as one of the node does. A router can advertise an MTU
/// below that of the device, and the ICMP errors about larger replies are often lost.
fn limit_segments() -> Vec<Expr> {
    let reg = Reg(0);
    let mut exprs = protocol(TCP);
    exprs.extend([
        load(Header::Transport, TCP_FLAGS_OFFSET, 1, reg),
        Expr::Mask {
            reg,
            mask: vec![SYN],
        },
        equal(reg, &[SYN]),
        Expr::RouteMss { to: reg },
        Expr::ToNetworkOrder { reg },
        Expr::LimitMss { from: reg },
    ]);
    exprs
}

/// Drops the node's own connections to containers. It reaches them through published ports, as for IPv4.
fn from_node(rules: &Ipv6Rules) -> Vec<Edit> {
    let hook = base(Kind::Filter, Hook::Output, 0, Policy::Accept);
    let mut edits = vec![chain(IP6, "out", hook)];
    for (name, _) in &rules.subnets {
        edits.push(rule(IP6, "out", dropped(&[leaves_by(name), original()])));
    }
    edits
}

fn masquerade(table: Table, subnets: &[(&str, Ipv6Net)]) -> Vec<Edit> {
    let hook = base(Kind::Nat, Hook::Postrouting, NAT_SOURCE, Policy::Accept);
    let mut edits = vec![chain(table, "leave", hook)];
    for (_, subnet) in subnets {
        let translated = [source(Test::Equal, *subnet), vec![Expr::Masquerade]];
        edits.push(rule(table, "leave", translated.concat()));
    }
    edits
}

/// Resets the IPv4 connections of containers for which the node has no route, so that they try IPv6 at once. The kernel
/// would send only one ICMP error a second.
fn refuse_unrouted<'a>(table: Table, devices: impl Iterator<Item = &'a str>) -> Vec<Edit> {
    let hook = base(Kind::Filter, Hook::Prerouting, AFTER_NAT, Policy::Accept);
    let mut edits = vec![chain(table, "unrouted", hook)];
    for name in devices {
        let refused = [
            arrives_on(name),
            protocol(TCP),
            original(),
            none_of(ct(Ct::Status), DESTINATION_NAT),
            local(Side::Destination, Test::Differs),
            vec![Expr::RouteDevice { to: Reg(0) }, equal(Reg(0), &[0; 4])],
            vec![Expr::Reset],
        ];
        edits.push(rule(table, "unrouted", refused.concat()));
    }
    edits
}

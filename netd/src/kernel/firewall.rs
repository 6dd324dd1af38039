//! Reads the firewall rules of other programs, to explain why they would block skep's traffic.

mod fix;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use libc::NETLINK_NETFILTER;
use netlink_packet_core::{
    Emitable, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload, Nla,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, ExpressionAttribute, Expressions, Hook,
    HookNumber, Immediate, InetHookNumber, ListAttribute, Meta, MetaKey, NfTablesMessage, Payload,
    RuleAttribute, RuleMessage, Verdict, VerdictAttribute,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::{Socket, SocketAddr};

use super::nft_dump::legacy;
use super::socket::receive;
use crate::model::input_rules;
use crate::model::names::FILTER_TABLE;
use crate::names::TABLE;

pub use crate::kernel::firewall::fix::{FIX_COMMAND, Program, blocked_forwarding, programs};
pub use crate::kernel::nft_dump::input::input_filters;

/// The name prefix of skep's interfaces in the host namespace.
const INTERFACE_PREFIX: &[u8] = b"skep";
/// The maximum number of parts in a response: about 100,000 rules.
const MAX_PARTS: usize = 10_000;
/// The table of firewalld.
pub const FIREWALLD: &str = "firewalld";
/// What stands for the table `filter` of legacy iptables. No table of nftables has a space in its name.
const LEGACY: &str = "filter (legacy)";
/// The kernel's name for the set lookup expression.
const LOOKUP: &[u8] = b"lookup";
/// NF_DROP.
const DROP: u32 = 0;
/// NF_ACCEPT.
const ACCEPT: u32 = 1;
/// A load of the source address: the network header, and the offset in it.
const SOURCE_ADDRESS: [Payload; 2] = [Payload::Base(1), Payload::Offset(12)];
const SOURCE_ADDRESS_IPV6: [Payload; 2] = [Payload::Base(1), Payload::Offset(8)];
/// The names or prefixes of interfaces on which no other node's packets arrive.
const LOCAL_INTERFACES: [&[u8]; 4] = [b"lo\0", INTERFACE_PREFIX, b"docker", b"br-"];
/// The name of the iptables target that rejects packets.
const REJECT: &[u8] = b"REJECT";

/// A base chain on the forward or input hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The nft name of its family.
    pub family: &'static str,
    /// The name of its table.
    pub table: String,
    /// Its name.
    pub name: String,
    /// Whether it drops packets that no rule accepts.
    pub drops: bool,
}

impl Chain {
    /// Returns the iptables program that changes it, unless only nft does.
    pub fn iptables(&self) -> Option<&'static str> {
        let is_builtin = self.name == "INPUT" || self.name == "FORWARD";
        match (self.table.as_str(), self.family == "ip6") {
            (LEGACY, false) => Some("iptables-legacy"),
            (LEGACY, true) => Some("ip6tables-legacy"),
            ("filter", false) if is_builtin => Some("iptables"),
            ("filter", true) if is_builtin => Some("ip6tables"),
            _ => None,
        }
    }
}

/// A summary of the rules of this network namespace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rules {
    /// Whether they are the rules for IPv6.
    pub is_ipv6: bool,
    /// The chains on the forward hook.
    pub chains: Vec<Chain>,
    /// The chains on the input hook.
    pub incoming: Vec<Chain>,
    /// The table and name of every chain.
    pub names: Vec<(String, String)>,
    /// The tables that have a rule for skep's interfaces.
    pub ours: Vec<String>,
    /// Pairs of a table and a queried port that one of its rules mentions.
    pub named: Vec<(String, u16)>,
    /// The tables that have a rule with a set lookup.
    pub with_sets: Vec<String>,
}

/// Reads the chains and rules for IPv4 of this network namespace from the kernel, noting which mention one of `ports`.
pub fn read(ports: &[u16]) -> io::Result<Rules> {
    read_family(NetfilterProtoFamily::IPv4, ports)
}

/// Like [`read`], for IPv6.
pub fn read_ipv6(ports: &[u16]) -> io::Result<Rules> {
    read_family(NetfilterProtoFamily::IPv6, ports)
}

/// Reads the tables of the family `wanted`, and those of the family `inet`.
fn read_family(wanted: NetfilterProtoFamily, ports: &[u16]) -> io::Result<Rules> {
    let mut rules = Rules {
        is_ipv6: wanted == NetfilterProtoFamily::IPv6,
        ..Rules::default()
    };
    let chains = NfTablesMessage::GetChain(ChainMessage {
        attributes: Vec::new(),
    });
    for (family, message) in dump(NetfilterProtoFamily::Unspec, chains)? {
        let NfTablesMessage::NewChain(chain) = message else {
            continue;
        };
        note_chain(family_name(family, wanted), chain, &mut rules);
    }
    // Whether the last rule of each chain drops everything, in which case the policy is irrelevant.
    let mut shut = BTreeMap::new();
    for (family, rule) in firewall_rules(&rules, wanted)? {
        note_rule(&rule, ports, &mut rules);
        if let Some((table, chain)) = table_and_chain(&rule) {
            shut.insert((family, table, chain), drops_all(&rule));
        }
    }
    for chain in rules.chains.iter_mut().chain(&mut rules.incoming) {
        let place = (chain.family, chain.table.clone(), chain.name.clone());
        chain.drops |= shut.get(&place) == Some(&true);
    }
    if let Some(table) = legacy::read(rules.is_ipv6)? {
        note_legacy(&table, ports, &mut rules);
    }
    Ok(rules)
}

fn note_legacy(table: &legacy::Table, ports: &[u16], rules: &mut Rules) {
    let family = if rules.is_ipv6 { "ip6" } else { "ip" };
    let chain = |name: &str, base: &legacy::BaseChain| {
        let last = table
            .entries
            .iter()
            .rfind(|entry| entry.chain == base.chain);
        let drops_all = last.is_some_and(|entry| {
            let has_tests = entry.tests_address_or_interface() || names_traffic(entry);
            !has_tests && entry.verdict == Some(input_rules::Verdict::Drop)
        });
        Chain {
            family,
            table: LEGACY.to_owned(),
            name: name.to_owned(),
            drops: base.drops_by_policy || drops_all,
        }
    };
    rules.chains.push(chain("FORWARD", &table.forward));
    rules.incoming.push(chain("INPUT", &table.input));
    let names = table.names.iter();
    rules
        .names
        .extend(names.map(|name| (LEGACY.to_owned(), name.clone())));

    for entry in &table.entries {
        if contains(&entry.selectors, INTERFACE_PREFIX) {
            rules.ours.push(LEGACY.to_owned());
        }
        for (name, data) in &entry.matches {
            rules
                .with_sets
                .extend((name == "set").then(|| LEGACY.to_owned()));
            let named = ports
                .iter()
                .filter(|port| contains(data, &port.to_ne_bytes()));
            rules
                .named
                .extend(named.map(|port| (LEGACY.to_owned(), *port)));
        }
    }
}

/// Whether a rule tests more than addresses and interfaces.
fn names_traffic(entry: &legacy::Entry) -> bool {
    entry.protocol.is_some() || entry.matches.iter().any(|(name, _)| name != "comment")
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Returns the rules of the tables that filter forwarded or incoming packets. skep's own table may be large.
fn firewall_rules(
    rules: &Rules,
    wanted: NetfilterProtoFamily,
) -> io::Result<Vec<(&'static str, RuleMessage)>> {
    let chains = rules.chains.iter().chain(&rules.incoming);
    let chains = chains.filter(|chain| chain.table != LEGACY);
    let tables: BTreeSet<_> = chains.map(|chain| (chain.family, &chain.table)).collect();
    let mut found = Vec::new();
    for (name, table) in tables {
        // A dump by table name ends after the first family that has such a table, and iptables has one `filter` for each.
        let family = if name == "inet" {
            NetfilterProtoFamily::Inet
        } else {
            wanted
        };
        let attributes = vec![RuleAttribute::Table(table.clone())];
        for (_, message) in dump(family, NfTablesMessage::GetRule(RuleMessage { attributes }))? {
            if let NfTablesMessage::NewRule(rule) = message {
                found.push((name, rule));
            }
        }
    }
    Ok(found)
}

/// Returns whether a firewall accepts all ports from some addresses or on some interface, which may include the other
/// nodes.
pub fn accepts_whole_hosts(rules: &Rules) -> io::Result<bool> {
    let (family, source) = if rules.is_ipv6 {
        (NetfilterProtoFamily::IPv6, &SOURCE_ADDRESS_IPV6)
    } else {
        (NetfilterProtoFamily::IPv4, &SOURCE_ADDRESS)
    };
    let all = firewall_rules(rules, family)?;
    let legacy = legacy::read(rules.is_ipv6)?;
    let mut legacy = legacy.iter().flat_map(|table| &table.entries);
    let accepts = |entry: &legacy::Entry| {
        let is_local = |name: &&[u8]| contains(&entry.selectors, name);
        entry.verdict == Some(input_rules::Verdict::Accept)
            && entry.tests_address_or_interface()
            && !names_traffic(entry)
            && !LOCAL_INTERFACES.iter().any(is_local)
    };
    Ok(all.iter().any(|(_, rule)| accepts_by_source(rule, source)) || legacy.any(accepts))
}

/// Returns whether a rule accepts by nothing but the source address, or an interface other than loopback and bridges of
/// containers.
fn accepts_by_source(rule: &RuleMessage, source: &[Payload]) -> bool {
    let lists = rule.attributes.iter().filter_map(|it| match it {
        RuleAttribute::Expressions(expressions) => Some(expressions),
        _ => None,
    });
    let (mut selects, mut accepts) = (false, false);
    for expression in lists.flatten() {
        let ListAttribute::Element(parts) = expression else {
            return false;
        };
        for part in parts {
            match part {
                ExpressionAttribute::Name(name) if name == "ct" || name == "match" => return false,
                ExpressionAttribute::Data(Expressions::Payload(load)) => {
                    if !source.iter().all(|it| load.contains(it)) {
                        return false;
                    }
                    selects = true;
                }
                ExpressionAttribute::Data(Expressions::Meta(meta)) => {
                    selects |= meta.contains(&Meta::Key(MetaKey::Iifname));
                }
                ExpressionAttribute::Data(Expressions::Cmp(test)) => {
                    let bytes = bytes(test);
                    if LOCAL_INTERFACES.iter().any(|name| contains(&bytes, name)) {
                        return false;
                    }
                }
                _ => {}
            }
        }
        accepts |= has_verdict(parts, ACCEPT);
    }
    selects && accepts
}

/// Returns the nft name of `family`, if it sees the packets of the family `wanted`.
fn family_name(family: NetfilterProtoFamily, wanted: NetfilterProtoFamily) -> Option<&'static str> {
    match family {
        NetfilterProtoFamily::IPv4 if family == wanted => Some("ip"),
        NetfilterProtoFamily::IPv6 if family == wanted => Some("ip6"),
        NetfilterProtoFamily::Inet => Some("inet"),
        _ => None,
    }
}

fn note_chain(family: Option<&'static str>, chain: ChainMessage, rules: &mut Rules) {
    let (mut table, mut name, mut drops) = (String::new(), String::new(), false);
    let (mut forward, mut incoming) = (false, false);
    for attribute in chain.attributes {
        match attribute {
            ChainAttribute::Table(text) => table = text,
            ChainAttribute::Name(text) => name = text,
            ChainAttribute::Policy(policy) => drops = policy == 0,
            ChainAttribute::Hook(hooks) => {
                let hangs = |at| hooks.contains(&Hook::Number(HookNumber::Inet(at)));
                forward = hangs(InetHookNumber::Forward);
                incoming = hangs(InetHookNumber::LocalIn);
            }
            _ => {}
        }
    }
    let Some(family) = family else { return };
    rules.names.push((table.clone(), name.clone()));
    // skep's own rules are no firewall of another program.
    if table == TABLE || table == FILTER_TABLE {
        return;
    }
    let chain = Chain {
        family,
        table,
        name,
        drops,
    };
    if forward {
        rules.chains.push(chain);
    } else if incoming {
        rules.incoming.push(chain);
    }
}

/// Records what a rule mentions. A rule that mentions skep's interfaces or ports is assumed to allow them.
fn note_rule(rule: &RuleMessage, ports: &[u16], rules: &mut Rules) {
    let table = rule
        .attributes
        .iter()
        .find_map(|attribute| match attribute {
            RuleAttribute::Table(table) => Some(table),
            _ => None,
        });
    let Some(table) = table else { return };
    for attribute in &rule.attributes {
        let RuleAttribute::Expressions(expressions) = attribute else {
            continue;
        };
        let bytes = bytes(expressions);
        let names = |what: &[u8]| contains(&bytes, what);
        if names(INTERFACE_PREFIX) {
            rules.ours.push(table.clone());
        }
        if names(LOOKUP) {
            rules.with_sets.push(table.clone());
        }
        for port in ports {
            // iptables matches store ports in host byte order.
            if names(&port.to_be_bytes()) || names(&port.to_ne_bytes()) {
                rules.named.push((table.clone(), *port));
            }
        }
    }
}

/// Returns the netlink encoding of `attributes`.
fn bytes<T: Nla>(attributes: &[T]) -> Vec<u8> {
    let mut bytes = vec![0; attributes.buffer_len()];
    attributes.emit(&mut bytes);
    bytes
}

/// The table and the chain of a rule.
fn table_and_chain(rule: &RuleMessage) -> Option<(String, String)> {
    let (mut table, mut chain) = (None, None);
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Table(name) => table = Some(name.clone()),
            RuleAttribute::Chain(name) => chain = Some(name.clone()),
            _ => {}
        }
    }
    table.zip(chain)
}

/// Returns whether a rule drops or rejects every packet, without a match condition.
fn drops_all(rule: &RuleMessage) -> bool {
    let mut refuses = false;
    for attribute in &rule.attributes {
        let RuleAttribute::Expressions(expressions) = attribute else {
            continue;
        };
        for expression in expressions {
            let ListAttribute::Element(parts) = expression else {
                return false;
            };
            let name = parts.iter().find_map(|part| match part {
                ExpressionAttribute::Name(name) => Some(name.as_str()),
                _ => None,
            });
            match name {
                Some("counter" | "log") => {}
                Some("reject") => refuses = true,
                Some("immediate") if has_verdict(parts, DROP) => refuses = true,
                Some("target") if bytes(parts).windows(REJECT.len()).any(|it| it == REJECT) => {
                    refuses = true;
                }
                _ => return false,
            }
        }
    }
    refuses
}

fn has_verdict(parts: &[ExpressionAttribute], code: u32) -> bool {
    let wanted = VerdictAttribute::Code(Verdict::Other(code));
    parts.iter().any(|part| {
        let ExpressionAttribute::Data(Expressions::Immediate(given)) = part else {
            return false;
        };
        given.iter().any(|it| match it {
            Immediate::Data(DataAttribute::Verdict(verdict)) => verdict.contains(&wanted),
            _ => false,
        })
    })
}

/// Dumps the nftables objects of one kind and one family, or of all for `Unspec`, with their families.
fn dump(
    family: NetfilterProtoFamily,
    what: NfTablesMessage,
) -> io::Result<Vec<(NetfilterProtoFamily, NfTablesMessage)>> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let header = NetfilterHeader::new(family, 0, 0);
    let mut request = NetlinkMessage::from(NetfilterMessage::new(header, what));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.header.sequence_number = 1;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let bad = |_| io::Error::from(io::ErrorKind::InvalidData);
    let mut all = Vec::new();
    let mut part = Vec::new();
    for _ in 0..MAX_PARTS {
        receive(&socket, &mut part)?;
        let mut rest: &[u8] = &part;
        while !rest.is_empty() {
            let length = NetlinkBuffer::new_checked(rest).map_err(bad)?.length();
            let message = NetlinkMessage::<NetfilterMessage>::deserialize(rest).map_err(bad)?;
            match message.payload {
                NetlinkPayload::Done(_) => return Ok(all),
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::InnerMessage(NetfilterMessage {
                    header,
                    inner: NetfilterMessageInner::NfTables(inner),
                    ..
                }) => all.push((header.family, inner)),
                _ => {}
            }
            let length = usize::try_from(length)
                .unwrap_or(usize::MAX)
                .next_multiple_of(4);
            rest = rest.get(length..).unwrap_or_default();
        }
    }
    Err(io::Error::other("too many rules"))
}

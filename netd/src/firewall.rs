//! Reads the firewall rules of other programs, to explain why they would block skep's traffic.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::BytesMut;
use netlink_packet_core::{
    Emitable, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkMessage, NetlinkPayload, Nla,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, ChainMessage, DataAttribute, ExpressionAttribute, Expressions, Hook,
    HookNumber, Immediate, InetHookNumber, ListAttribute, NfTablesMessage, RuleAttribute,
    RuleMessage, Verdict, VerdictAttribute,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use netlink_sys::protocols::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};

use crate::names::TABLE;

/// The name prefix of skep's interfaces in the host namespace.
const INTERFACE_PREFIX: &[u8] = b"skep";
/// The maximum size of one part of a netlink response.
const RECV_BUFFER_SIZE: usize = 64 * 1024;
/// The maximum number of parts in a response: about 100,000 rules.
const MAX_PARTS: usize = 10_000;
/// The file that lists the tables of legacy iptables.
const LEGACY: &str = "/proc/net/ip_tables_names";
/// The table of firewalld.
pub const FIREWALLD: &str = "firewalld";
/// The kernel's name for the set lookup expression.
const LOOKUP: &[u8] = b"lookup";
/// NF_DROP.
const DROP: u32 = 0;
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

/// A summary of the nftables rules of this network namespace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Rules {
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

/// Returns whether legacy iptables has a filter table.
pub fn has_legacy_filter() -> bool {
    let tables = std::fs::read_to_string(Path::new(LEGACY)).unwrap_or_default();
    tables.lines().any(|table| table == "filter")
}

/// Returns what drops the forwarded packets of containers, and the commands that allow them.
pub fn blocked_forwarding(rules: &Rules) -> Option<(String, String)> {
    let firewalld = |chain: &Chain| chain.table == FIREWALLD;
    // firewalld rejects in its last rule, and is configured with its own commands.
    let shut =
        |chain: &&Chain| chain.drops && !firewalld(chain) && !rules.ours.contains(&chain.table);
    if let Some(chain) = rules.chains.iter().find(shut) {
        let Chain {
            family,
            table,
            name,
            ..
        } = chain;
        let found = format!(
            "chain {name} of table {family} {table} drops forwarded packets, which blocks container egress and \
             published ports"
        );
        return Some((found, accept(chain, rules)));
    }
    let rejects =
        rules.chains.iter().any(firewalld) && !rules.ours.iter().any(|it| it == FIREWALLD);
    let found = "firewalld rejects traffic that no zone allows, which blocks container egress and published ports";
    let fix = "firewall-cmd --permanent --zone=trusted --add-interface=skep0 --add-interface=skep-in0 && \
               firewall-cmd --reload";
    rejects.then(|| (found.to_owned(), fix.to_owned()))
}

/// Returns the commands that accept skep's traffic in `chain`.
fn accept(chain: &Chain, rules: &Rules) -> String {
    let Chain {
        family,
        table,
        name,
        ..
    } = chain;
    if table == "filter" && name == "FORWARD" {
        // Docker preserves the rules in `DOCKER-USER`.
        let user = rules
            .names
            .contains(&(table.clone(), "DOCKER-USER".to_owned()));
        let chain = if user { "DOCKER-USER" } else { "FORWARD" };
        let program = if *family == "ip6" {
            "ip6tables"
        } else {
            "iptables"
        };
        return format!(
            "{program} -I {chain} -i skep+ -j ACCEPT && {program} -I {chain} -o skep+ -j ACCEPT"
        );
    }
    format!(
        "nft insert rule {family} {table} {name} iifname '\"skep*\"' accept && \
         nft insert rule {family} {table} {name} oifname '\"skep*\"' accept"
    )
}

/// Reads the chains and rules of this network namespace from the kernel, noting which mention one of `ports`.
pub fn read(ports: &[u16]) -> io::Result<Rules> {
    let mut rules = Rules::default();
    let chains = NfTablesMessage::GetChain(ChainMessage {
        attributes: Vec::new(),
    });
    for (family, message) in dump(chains)? {
        let NfTablesMessage::NewChain(chain) = message else {
            continue;
        };
        note_chain(family, chain, &mut rules);
    }
    let all = NfTablesMessage::GetRule(RuleMessage {
        attributes: Vec::new(),
    });
    // Whether the last rule of each chain drops everything, in which case the policy is irrelevant.
    let mut shut = BTreeMap::new();
    for (family, message) in dump(all)? {
        let NfTablesMessage::NewRule(rule) = message else {
            continue;
        };
        note_rule(&rule, ports, &mut rules);
        if let (Some(family), Some((table, chain))) = (family_name(family), table_and_chain(&rule))
        {
            shut.insert((family, table, chain), drops_all(&rule));
        }
    }
    for chain in rules.chains.iter_mut().chain(&mut rules.incoming) {
        let place = (chain.family, chain.table.clone(), chain.name.clone());
        chain.drops |= shut.get(&place) == Some(&true);
    }
    Ok(rules)
}

/// Returns the nft name of `family`, if it is one that this check considers.
fn family_name(family: NetfilterProtoFamily) -> Option<&'static str> {
    match family {
        NetfilterProtoFamily::IPv4 => Some("ip"),
        NetfilterProtoFamily::IPv6 => Some("ip6"),
        NetfilterProtoFamily::Inet => Some("inet"),
        _ => None,
    }
}

fn note_chain(family: NetfilterProtoFamily, chain: ChainMessage, rules: &mut Rules) {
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
    rules.names.push((table.clone(), name.clone()));
    // skep's own rules are no firewall of another program.
    let Some(family) = family_name(family).filter(|_| table != TABLE) else {
        return;
    };
    let chain = Chain {
        family,
        table,
        name,
        drops,
    };
    if forward {
        rules.chains.push(chain);
    } else if incoming && family != "ip6" {
        // Nodes communicate over IPv4.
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
        let names = |what: &[u8]| bytes.windows(what.len()).any(|part| part == what);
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
                Some("immediate") if is_drop(parts) => refuses = true,
                Some("target") if bytes(parts).windows(REJECT.len()).any(|it| it == REJECT) => {
                    refuses = true;
                }
                _ => return false,
            }
        }
    }
    refuses
}

fn is_drop(parts: &[ExpressionAttribute]) -> bool {
    let drop = VerdictAttribute::Code(Verdict::Other(DROP));
    parts.iter().any(|part| {
        let ExpressionAttribute::Data(Expressions::Immediate(given)) = part else {
            return false;
        };
        given.iter().any(|it| match it {
            Immediate::Data(DataAttribute::Verdict(verdict)) => verdict.contains(&drop),
            _ => false,
        })
    })
}

/// Dumps all nftables objects of one kind, with their families.
fn dump(what: NfTablesMessage) -> io::Result<Vec<(NetfilterProtoFamily, NfTablesMessage)>> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, 0);
    let mut request = NetlinkMessage::from(NetfilterMessage::new(header, what));
    request.header.flags = NLM_F_REQUEST | NLM_F_DUMP;
    request.header.sequence_number = 1;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    socket.send(&bytes, 0)?;
    let bad = |_| io::Error::from(io::ErrorKind::InvalidData);
    let mut all = Vec::new();
    for _ in 0..MAX_PARTS {
        let mut part = BytesMut::with_capacity(RECV_BUFFER_SIZE);
        socket.recv(&mut part, 0)?;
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

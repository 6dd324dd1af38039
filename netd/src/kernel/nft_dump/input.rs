//! Reads the input rules of other programs. Constants are from `linux/netfilter/nf_tables.h`, and for the matches of
//! iptables from `xt_tcpudp.h` and `xt_multiport.h`.

use std::collections::BTreeMap;
use std::io;

use libc::NETLINK_NETFILTER;
use netlink_sys::{Socket, SocketAddr};
use skep_proto::firewall::{ClosedPorts, FirewallProgram, InputFilter, PortSet};

use super::{
    ANY_FAMILY, GET_CHAIN, GET_ELEMENTS, GET_RULE, Object, attributes, dump, find, legacy, number,
    text_of,
};
use crate::kernel::nft_expr::text;
use crate::model::input_rules::{Chains, Condition, Rule, Verdict, closed};
use crate::names::TABLE;
use crate::nft::Family;

/// NF_INET_LOCAL_IN.
const INPUT_HOOK: u32 = 1;
const TCP: u8 = 6;
const UDP: u8 = 17;
/// NFPROTO_IPV4 and NFPROTO_IPV6.
const IPV4: u8 = 2;
const IPV6: u8 = 10;
/// The bit of `ct state new`.
const NEW: u32 = 8;
/// The numbers of the first data register, in both numberings.
const FIRST_REGISTER: [u32; 2] = [1, 8];

fn drops_by_policy(chain: &Object) -> bool {
    number(chain.get(&[5])) == Some(0)
}

/// Whether a chain of another program may drop incoming packets of a family. NFTA_CHAIN_USE counts its rules.
pub(super) fn is_filter(chain: &Object, family: Family) -> bool {
    [family, Family::Inet].contains(&chain.family.1)
        && !chain.text(1).starts_with(TABLE)
        && number(chain.get(&[4, 1])) == Some(INPUT_HOOK)
        && (drops_by_policy(chain) || number(chain.get(&[6])).is_some_and(|rules| rules > 0))
}

/// Returns the ports that the rules of this network namespace close to IPv4 clients, and to IPv6 clients.
///
/// # Errors
/// Fails if the rules cannot be read.
pub fn input_filters() -> io::Result<[InputFilter; 2]> {
    let socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;

    let chains = dump(&socket, GET_CHAIN, ANY_FAMILY, &[])?;
    Ok([
        filter_of(&socket, &chains, Family::Ip)?,
        filter_of(&socket, &chains, Family::Ip6)?,
    ])
}

fn filter_of(socket: &Socket, chains: &[Object], family: Family) -> io::Result<InputFilter> {
    let mut filter = InputFilter::default();
    for base in chains.iter().filter(|chain| is_filter(chain, family)) {
        let mut table = ForeignTable {
            socket,
            version: if family == Family::Ip6 { IPV6 } else { IPV4 },
            family: base.family.0,
            name: base.text(1),
            sets: BTreeMap::new(),
        };
        let rules = dump(socket, GET_RULE, table.family, &[text(1, &table.name)])?;
        let own = [table.chains(&rules, TCP)?, table.chains(&rules, UDP)?];
        let own = own.map(|chains| closed(&chains, &base.text(3), drops_by_policy(base)));
        add_chain(&mut filter, own, program(base, chains));
    }

    let is_ipv6 = family == Family::Ip6;
    if let Some(table) = legacy::read(is_ipv6)? {
        let own = [TCP, UDP].map(|protocol| legacy_chains(&table, protocol));
        let base = &table.input;
        let own = own.map(|chains| closed(&chains, &base.chain, base.drops_by_policy));
        add_chain(&mut filter, own, legacy_program(&table, is_ipv6));
    }
    Ok(filter)
}

/// Adds what a base chain closes for TCP and for UDP.
fn add_chain(filter: &mut InputFilter, closed: [ClosedPorts; 2], program: FirewallProgram) {
    let mut blocks_more = false;
    for (all, own) in [&mut filter.tcp, &mut filter.udp].into_iter().zip(closed) {
        blocks_more |= !own.blocked.without(&all.blocked).is_empty();
        all.blocked = all.blocked.union(&own.blocked);
        all.restricted = all.restricted.union(&own.restricted);
    }
    if blocks_more {
        filter.program = program;
    }
}

fn legacy_chains(table: &legacy::Table, protocol: u8) -> Chains {
    let mut chains = Chains::new();
    for entry in &table.entries {
        let mut tests = Tests::none();
        if entry.tests_address_or_interface() {
            tests.doubt();
        }
        if let Some((number, is_inverted)) = entry.protocol {
            tests.require((number == u16::from(protocol)) != is_inverted);
        }
        for (name, info) in &entry.matches {
            tests.extension(name, info);
        }
        let rule = entry
            .verdict
            .clone()
            .map(|verdict| tests.ending_in(verdict));
        chains.entry(entry.chain.clone()).or_default().extend(rule);
    }
    chains
}

fn legacy_program(table: &legacy::Table, is_ipv6: bool) -> FirewallProgram {
    let known = table.names.iter().find_map(|name| match name.as_str() {
        "ufw-user-input" | "ufw6-user-input" => Some(FirewallProgram::Ufw),
        "INPUT_ZONES" => Some(FirewallProgram::Firewalld),
        _ => None,
    });
    known.unwrap_or(if is_ipv6 {
        FirewallProgram::LegacyIp6tables
    } else {
        FirewallProgram::LegacyIptables
    })
}

fn program(base: &Object, chains: &[Object]) -> FirewallProgram {
    let [table, name] = [1, 3].map(|kind| base.text(kind));
    let has = |name| chains.iter().any(|chain| chain.text(3) == name);
    match (table.as_str(), name.as_str(), base.family.1) {
        ("firewalld", ..) => FirewallProgram::Firewalld,
        ("filter", "INPUT", Family::Ip) if has("ufw-user-input") => FirewallProgram::Ufw,
        ("filter", "INPUT", Family::Ip6) if has("ufw6-user-input") => FirewallProgram::Ufw,
        ("filter", "INPUT", Family::Ip) => FirewallProgram::Iptables,
        ("filter", "INPUT", Family::Ip6) => FirewallProgram::Ip6tables,
        (.., Family::Ip) => FirewallProgram::Nftables(format!("ip {table} {name}")),
        (.., Family::Ip6) => FirewallProgram::Nftables(format!("ip6 {table} {name}")),
        _ => FirewallProgram::Nftables(format!("inet {table} {name}")),
    }
}

/// What the first register holds for a new connection.
#[derive(Clone, PartialEq, Eq)]
enum Loaded {
    Known(Vec<u8>),
    /// The destination port.
    Port,
    /// A key of several parts, among them the destination port.
    WithPort,
    Unknown,
}

#[derive(Clone)]
struct Element {
    key: Vec<u8>,
    /// It is the first key after an interval.
    is_end: bool,
    verdict: Option<Verdict>,
}

/// The part of a rule that has been read.
#[derive(Clone)]
struct Tests {
    ports: PortSet,
    condition: Condition,
    loaded: Loaded,
}

impl Tests {
    fn none() -> Self {
        Self {
            ports: PortSet::all(),
            condition: Condition::ALWAYS,
            loaded: Loaded::Unknown,
        }
    }

    fn limit(&mut self, ports: &PortSet, is_inverted: bool) {
        let inverse = is_inverted.then(|| ports.complement());
        self.ports = self.ports.intersection(inverse.as_ref().unwrap_or(ports));
        self.condition.names_port = true;
    }

    fn require(&mut self, matches: bool) {
        if !matches {
            self.ports = PortSet::default();
        }
    }

    fn doubt(&mut self) {
        self.condition.is_certain = false;
        self.condition.names_port |= self.loaded == Loaded::WithPort;
    }

    fn ending_in(&self, verdict: Verdict) -> Rule {
        Rule {
            ports: self.ports.clone(),
            condition: self.condition,
            verdict,
        }
    }

    fn load(&mut self, name: &str, data: &[u8], version: u8, protocol: u8) {
        let field = |kind| number(find(data, &[kind]));
        let protocol_offset = if version == IPV6 { 6 } else { 9 };
        let loaded = match (name, field(2), field(3), field(4)) {
            ("payload", Some(2), Some(2), Some(2)) => Loaded::Port,
            ("payload", Some(1), Some(offset), Some(1)) if offset == protocol_offset => {
                Loaded::Known(vec![protocol])
            }
            ("meta", Some(16), ..) => Loaded::Known(vec![protocol]),
            ("meta", Some(15), ..) => Loaded::Known(vec![version]),
            ("ct", Some(0), ..) => Loaded::Known(NEW.to_ne_bytes().to_vec()),
            _ => Loaded::Unknown,
        };
        let has_port = |loaded: &Loaded| matches!(loaded, Loaded::Port | Loaded::WithPort);
        self.loaded = if field(1).is_some_and(|register| FIRST_REGISTER.contains(&register)) {
            loaded
        } else if has_port(&loaded) || has_port(&self.loaded) {
            Loaded::WithPort
        } else {
            Loaded::Unknown
        };
    }

    fn mask(&mut self, data: &[u8]) {
        self.loaded = match (&self.loaded, find(data, &[4, 1]), find(data, &[5, 1])) {
            (Loaded::Known(bytes), Some(mask), Some(xor)) => {
                let parts = bytes.iter().zip(mask).zip(xor);
                Loaded::Known(parts.map(|((byte, mask), xor)| byte & mask ^ xor).collect())
            }
            _ => Loaded::Unknown,
        };
    }

    fn compare(&mut self, data: &[u8]) {
        let value = find(data, &[3, 1]).unwrap_or_default();
        match (&self.loaded, number(find(data, &[2])), port(value)) {
            (Loaded::Known(bytes), Some(test @ (0 | 1)), _) => {
                self.require((bytes == value) == (test == 0));
            }
            // Equal and not equal, less and at least, at most and greater.
            (Loaded::Port, Some(test @ 0..=5), Some(port)) => {
                let range = match test {
                    0 | 1 => (port, port),
                    2 | 5 => (port, u16::MAX),
                    _ => (0, port),
                };
                self.limit(&PortSet::of([range]), matches!(test, 1 | 2 | 4));
            }
            _ => self.doubt(),
        }
    }

    fn range(&mut self, data: &[u8]) {
        let end = |kind| find(data, &[kind, 1]).and_then(port);
        match end(3).zip(end(4)).filter(|_| self.loaded == Loaded::Port) {
            Some(range) => self.limit(&PortSet::of([range]), number(find(data, &[2])) == Some(1)),
            None => self.doubt(),
        }
    }

    /// Reads a match of iptables, whose numbers are in the byte order of the machine.
    fn extension(&mut self, name: &str, info: &[u8]) {
        const MAX_PORTS: usize = 15;
        const FOR_DESTINATION: u8 = 1;
        const INVERTED_DESTINATION: u8 = 2;

        let byte = |at: usize| info.get(at).copied().unwrap_or(0);
        let word = |at: usize| u16::from_ne_bytes([byte(at), byte(at + 1)]);
        match name {
            "comment" => {}
            "tcp" | "udp" => {
                let inverted = byte(if name == "tcp" { 11 } else { 8 });
                if (word(4), word(6)) != (0, u16::MAX) {
                    let ports = PortSet::of([(word(4), word(6))]);
                    self.limit(&ports, inverted & INVERTED_DESTINATION != 0);
                }
                let tests_flags = name == "tcp" && byte(9) != 0;
                if (word(0), word(2)) != (0, u16::MAX) || tests_flags {
                    self.doubt();
                }
            }
            "multiport" if byte(0) == FOR_DESTINATION => {
                let starts_range = |index: usize| byte(2 + 2 * MAX_PORTS + index) != 0;
                let ranges = (0..usize::from(byte(1)).min(MAX_PORTS)).map(|index| {
                    let last = index + usize::from(starts_range(index));
                    (word(2 + 2 * index), word(2 + 2 * last))
                });
                self.limit(&PortSet::of(ranges), byte(2 + 3 * MAX_PORTS) != 0);
            }
            _ => self.doubt(),
        }
    }
}

fn port(bytes: &[u8]) -> Option<u16> {
    bytes.try_into().ok().map(u16::from_be_bytes)
}

/// Reads the verdict in a data attribute.
fn verdict(data: Option<&[u8]>) -> Option<Verdict> {
    let chain = || text_of(find(data.unwrap_or_default(), &[2, 2]));
    match number(find(data?, &[2, 1]))?.cast_signed() {
        0 => Some(Verdict::Drop),
        1 => Some(Verdict::Accept),
        -3 => Some(Verdict::Jump(chain())),
        -4 => Some(Verdict::Goto(chain())),
        -5 => Some(Verdict::Return),
        _ => None,
    }
}

/// Returns the ports of each element that is not the end of an interval.
fn port_ranges(elements: &[Element]) -> Vec<((u16, u16), &Element)> {
    let has_intervals = elements.iter().any(|element| element.is_end);
    let mut ranges = Vec::new();
    for (index, element) in elements.iter().enumerate() {
        let Some(first) = port(&element.key).filter(|_| !element.is_end) else {
            continue;
        };
        let next = elements.get(index + 1).and_then(|next| port(&next.key));
        let end = next.map_or(u16::MAX, |next| next.saturating_sub(1));
        ranges.push(((first, if has_intervals { end } else { first }), element));
    }
    ranges
}

struct ForeignTable<'a> {
    socket: &'a Socket,
    /// The IP version of the clients.
    version: u8,
    family: u8,
    name: String,
    /// Only those that have been needed. A list of banned addresses may be long, and is not.
    sets: BTreeMap<String, Vec<Element>>,
}

impl ForeignTable<'_> {
    fn chains(&mut self, rules: &[Object], protocol: u8) -> io::Result<Chains> {
        let mut chains = Chains::new();
        for rule in rules {
            let read = self.read_rule(rule.get(&[4]).unwrap_or_default(), protocol)?;
            chains.entry(rule.text(2)).or_default().extend(read);
        }
        Ok(chains)
    }

    /// Returns a rule for each verdict that a list of expressions has.
    fn read_rule(&mut self, expressions: &[u8], protocol: u8) -> io::Result<Vec<Rule>> {
        let mut tests = Tests::none();
        for (_, expression) in attributes(expressions) {
            let name = text_of(find(expression, &[1]));
            let data = find(expression, &[2]).unwrap_or_default();
            match name.as_str() {
                "payload" | "meta" | "ct" | "fib" => {
                    tests.load(&name, data, self.version, protocol)
                }
                "bitwise" => tests.mask(data),
                "cmp" => tests.compare(data),
                "range" => tests.range(data),
                "match" => {
                    let info = find(data, &[3]).unwrap_or_default();
                    tests.extension(&text_of(find(data, &[1])), info);
                }
                // Its destination is the register for verdicts.
                "lookup" if number(find(data, &[3])) == Some(0) => return self.map(&tests, data),
                "lookup" => self.look_up(&mut tests, data)?,
                "immediate" => {
                    if let Some(verdict) = verdict(find(data, &[2])) {
                        return Ok(vec![tests.ending_in(verdict)]);
                    }
                }
                "reject" => return Ok(vec![tests.ending_in(Verdict::Drop)]),
                "target" if text_of(find(data, &[1])) == "REJECT" => {
                    return Ok(vec![tests.ending_in(Verdict::Drop)]);
                }
                "counter" | "log" | "target" => {}
                _ => {
                    tests.doubt();
                    tests.loaded = Loaded::Unknown;
                }
            }
        }
        Ok(Vec::new())
    }

    fn look_up(&mut self, tests: &mut Tests, data: &[u8]) -> io::Result<()> {
        let is_inverted = number(find(data, &[5])).is_some_and(|flags| flags & 1 != 0);
        match &tests.loaded {
            Loaded::Port => {
                let ranges = port_ranges(self.elements(data)?).into_iter();
                tests.limit(&PortSet::of(ranges.map(|(range, _)| range)), is_inverted);
            }
            Loaded::Known(bytes) => {
                let has_it = self
                    .elements(data)?
                    .iter()
                    .any(|element| element.key == *bytes);
                tests.require(has_it != is_inverted);
            }
            Loaded::WithPort | Loaded::Unknown => tests.doubt(),
        }
        Ok(())
    }

    /// Returns a rule for each element of a verdict map.
    fn map(&mut self, tests: &Tests, data: &[u8]) -> io::Result<Vec<Rule>> {
        let elements = self.elements(data)?;
        let mut rules = Vec::new();
        let mut add = |element: &Element, edit: &dyn Fn(&mut Tests)| {
            let mut own = tests.clone();
            edit(&mut own);
            rules.extend(
                element
                    .verdict
                    .clone()
                    .map(|verdict| own.ending_in(verdict)),
            );
        };
        match &tests.loaded {
            Loaded::Port => {
                for (range, element) in port_ranges(elements) {
                    add(element, &|own| own.limit(&PortSet::of([range]), false));
                }
            }
            Loaded::Known(bytes) => {
                for element in elements {
                    add(element, &|own| own.require(element.key == *bytes));
                }
            }
            Loaded::WithPort | Loaded::Unknown => {
                elements
                    .iter()
                    .for_each(|element| add(element, &Tests::doubt));
            }
        }
        Ok(rules)
    }

    /// Returns the elements of the set of a lookup, ascending.
    fn elements(&mut self, lookup: &[u8]) -> io::Result<&[Element]> {
        let name = text_of(find(lookup, &[1]));
        if !self.sets.contains_key(&name) {
            let request = [text(1, &self.name), text(2, &name)];
            let mut elements = Vec::new();
            for part in dump(self.socket, GET_ELEMENTS, self.family, &request)? {
                for (_, element) in attributes(part.get(&[3]).unwrap_or_default()) {
                    elements.push(Element {
                        key: find(element, &[1, 1]).unwrap_or_default().to_vec(),
                        is_end: number(find(element, &[3])).is_some_and(|flags| flags & 1 != 0),
                        verdict: verdict(find(element, &[2])),
                    });
                }
            }
            elements
                .sort_by(|one, other| (&one.key, !one.is_end).cmp(&(&other.key, !other.is_end)));
            self.sets.insert(name.clone(), elements);
        }
        Ok(self.sets.get(&name).map_or(&[], Vec::as_slice))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns for the TCP ports 1 to 6 whether the rules of an input chain block, restrict or open them.
    fn verdicts(family: &str, is_ipv6: bool, rules: &str) -> String {
        let ruleset = format!(
            "table {family} fw {{
                 chain web {{ tcp dport 2 accept; }}
                 chain input {{ type filter hook input priority 0; {rules}; }}
             }}"
        );
        verdicts_after(is_ipv6, format!("nft '{ruleset}'"))
    }

    fn verdicts_after(is_ipv6: bool, script: String) -> String {
        let read = move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
            let status = Command::new("sh").args(["-ec", &script]).status();
            assert!(status.unwrap().success(), "{script}");
            input_filters().unwrap()[usize::from(is_ipv6)].tcp.clone()
        };
        let closed = std::thread::spawn(read).join().unwrap();
        let letter = |port| match (
            closed.blocked.contains(port),
            closed.restricted.contains(port),
        ) {
            (true, _) => 'b',
            (false, true) => 'r',
            (false, false) => '.',
        };
        (1..=6).map(letter).collect()
    }

    #[test]
    fn a_port_is_blocked_unless_a_rule_admits_someone_to_it() {
        for (rules, expected) in [
            ("counter", "......"),
            (
                "policy drop; iif lo accept; ct state established,related accept",
                "bbbbbb",
            ),
            (
                "policy drop; tcp dport { 1, 3 } accept; udp dport 2 accept",
                ".b.bbb",
            ),
            (
                "policy drop; tcp dport { 1, 3-4, 6-65535 } accept",
                ".b..b.",
            ),
            ("ct state new tcp dport 2-4 accept; reject", "b...bb"),
            ("policy drop; tcp dport != 2 accept", ".b...."),
            ("tcp dport > 4 drop; tcp dport < 2 drop", "b...bb"),
            (
                "policy drop; ip saddr 10.0.0.0/8 tcp dport 5 accept; ip saddr 10.0.0.1 accept",
                "bbbbrb",
            ),
            (
                "ip saddr != 10.0.0.0/8 tcp dport 5 drop; ip saddr 10.0.0.1 drop",
                "....r.",
            ),
            (
                "policy drop; meta nfproto ipv6 tcp dport 1 accept; jump web",
                "b.bbbb",
            ),
            (
                "policy drop; iifname vmap { lo : accept, eth0 : goto web }",
                "brbbbb",
            ),
            (
                "ct state vmap { invalid : drop, established : accept }; tcp dport vmap { 3 : drop }",
                "..b...",
            ),
        ] {
            assert_eq!(verdicts("inet", false, rules), expected, "{rules}");
        }
    }

    #[test]
    fn legacy_iptables_is_read_like_nftables() {
        if !std::path::Path::new("/proc/net/ip6_tables_names").exists() {
            println!("SKIPPED legacy iptables: the kernel has not loaded it");
            return;
        }
        for (rules, expected) in [
            ("-P FORWARD DROP; -P OUTPUT DROP; -A INPUT -p tcp", "......"),
            ("-P INPUT DROP; -A INPUT -i lo -j ACCEPT", "bbbbbb"),
            (
                "-A INPUT -p tcp --dport 2:3 -j ACCEPT; -A INPUT -p udp --dport 1 -j ACCEPT; -A INPUT -j REJECT",
                "b..bbb",
            ),
            (
                "-P INPUT DROP; -N web; -A INPUT -j web; -A web -p tcp --dport 1 -j RETURN; \
                 -A web -p tcp -m multiport --dports 1,4 -j ACCEPT; -A INPUT -i eth1 -p tcp --dport 6 -j ACCEPT",
                "bbb.br",
            ),
            (
                "-N none; -A INPUT -p tcp --dport 5 -g none; -A INPUT ! -p udp -j DROP",
                "bbbb.b",
            ),
        ] {
            for (is_ipv6, program) in [(false, "iptables"), (true, "ip6tables")] {
                let each = |rule| format!("xtables-legacy-multi {program} -w {rule}\n");
                let script = rules.split(';').map(each).collect();
                assert_eq!(verdicts_after(is_ipv6, script), expected, "{rules}");
            }
        }
    }

    #[test]
    fn each_ip_version_has_its_own_rules() {
        let by_version =
            "policy drop; meta nfproto ipv6 tcp dport 1 accept; meta nfproto ipv4 jump web";
        for (family, is_ipv6, rules, expected) in [
            ("ip6", false, "policy drop; jump web", "......"),
            ("ip6", true, "policy drop; jump web", "b.bbbb"),
            ("ip6", true, "ip6 nexthdr tcp drop", "bbbbbb"),
            ("ip", true, "policy drop; jump web", "......"),
            ("inet", true, by_version, ".bbbbb"),
            ("inet", false, by_version, "b.bbbb"),
        ] {
            assert_eq!(
                verdicts(family, is_ipv6, rules),
                expected,
                "{family} {rules}"
            );
        }
    }
}

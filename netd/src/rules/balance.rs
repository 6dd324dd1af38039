//! Load-balanced destinations: one verdict map element per destination, and one map element per target.
//!
//! Pure. A change of targets changes only elements. There is one chain per target count, which picks a target uniformly
//! at random.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::spec::Protocol;

use super::expressions::{chain, load, protocol, rule, verdict_map};
use super::{IP, TCP, UDP};
use crate::nft::{Datum, Edit, Expr, Header, Key, Meta, Reg, Table, Value};

/// The maps from a destination to its chain, and from there to a target.
const CHOICES: &str = "choices";
const TARGETS: &str = "targets";
/// The map of destinations that only tasks may answer, never the node or another holder of the address.
const TAKEN: &str = "taken";
/// The map of the VIPs whose services have no tasks, and the chain that it leads to.
const EMPTY: &str = "empty";
const REFUSE: &str = "refuse";
/// A destination that loses this many targets at once leaves their slots in the map for now.
const MIN_UNUSED: usize = 32;

/// Destinations in key order, each with its targets. Clients of a destination without targets are neither routed nor
/// refused, so they retry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BalanceTargets {
    /// Shared, because all containers on the same networks have the same.
    targets: Arc<BTreeMap<Vec<u8>, Vec<Vec<u8>>>>,
    /// Elements of the map of targets that no rule picks any more.
    unused: Arc<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// The elements of all other maps, by table, map and key.
    others: BTreeMap<(Table, &'static str, Vec<u8>), Datum>,
}

impl BalanceTargets {
    /// Adds a VIP and its backends.
    pub fn add_vip(&mut self, vip: Ipv4Addr, tasks: impl IntoIterator<Item = Ipv4Addr>) {
        let tasks = tasks.into_iter().map(|task| task.octets().to_vec());
        Arc::make_mut(&mut self.targets).insert(vip.octets().to_vec(), tasks.collect());
    }

    /// Adds the VIP of a service without tasks. It refuses connections.
    pub(crate) fn add_empty_vip(&mut self, vip: Ipv4Addr) {
        let refuse = Datum::Goto(REFUSE.to_owned());
        self.add_element(IP, EMPTY, vip.octets().to_vec(), refuse);
    }

    /// Adds the destinations of `other`.
    pub(crate) fn add_destinations(&mut self, other: &Self) {
        Arc::make_mut(&mut self.targets).extend(BTreeMap::clone(&other.targets));
    }

    /// Adds a published port and the addresses and ports of its backends.
    pub fn add_port(
        &mut self,
        protocol: Protocol,
        port: u16,
        tasks: impl IntoIterator<Item = (Ipv4Addr, u16)>,
    ) {
        let tasks: Vec<Vec<u8>> = tasks
            .into_iter()
            .map(|(address, port)| {
                let mut target = address.octets().to_vec();
                target.extend(padded(&port.to_be_bytes()));
                target
            })
            .collect();
        Arc::make_mut(&mut self.targets).insert(port_key(protocol, port), tasks);
    }

    /// Whether a published port leads to any task.
    pub(crate) fn has_port(&self, protocol: Protocol, port: u16) -> bool {
        let tasks = self.targets.get(&port_key(protocol, port));
        tasks.is_some_and(|tasks| !tasks.is_empty())
    }

    /// Reorders the targets so that as many as possible keep their slot from `before`. A target that comes or goes then
    /// changes one or two elements, instead of all that follow it.
    pub fn keep_slots(&mut self, before: &Self) {
        for (key, targets) in Arc::make_mut(&mut self.targets) {
            let Some(old) = before.targets.get(key).filter(|old| *old != targets) else {
                continue;
            };
            let mut rest: BTreeSet<Vec<u8>> = std::mem::take(targets).into_iter().collect();
            let slots = (0..rest.len()).map(|slot| rest.take(old.get(slot)?));
            let slots: Vec<Option<Vec<u8>>> = slots.collect();
            targets.extend(
                slots
                    .into_iter()
                    .filter_map(|kept| kept.or_else(|| rest.pop_first())),
            );
        }
    }

    /// Keeps the slots that many targets of a VIP have left, until none of their tasks `exists`. Those tasks have this
    /// table too, so deleting the slots while they stop would cost the square of their number.
    pub(crate) fn keep_unused_slots(&mut self, before: &Self, exists: impl Fn(Ipv4Addr) -> bool) {
        let mut unused = BTreeMap::clone(&before.unused);
        for (key, old) in before.targets.iter() {
            let count = self.targets.get(key).map_or(0, Vec::len);
            if old.len().saturating_sub(count) >= MIN_UNUSED {
                let left = (0u32..).zip(old).skip(count);
                unused.extend(left.map(|(place, target)| (slot_of(key, place), target.clone())));
            }
        }
        if unused.is_empty() {
            return;
        }
        let mut used = BTreeSet::new();
        for (key, targets) in self.targets.iter() {
            for (place, target) in (0u32..).zip(targets) {
                unused.remove(&slot_of(key, place));
                used.insert(target);
            }
        }
        let is_stopping = |target: &Vec<u8>| {
            let address = <[u8; 4]>::try_from(&target[..]);
            !used.contains(target) && address.is_ok_and(|it| exists(it.into()))
        };
        if unused.values().any(is_stopping) {
            self.unused = Arc::new(unused);
        }
    }

    pub(super) fn add_element(
        &mut self,
        table: Table,
        map: &'static str,
        key: Vec<u8>,
        value: Datum,
    ) {
        self.others.insert((table, map, key), value);
    }

    /// Returns the edits that add the elements of other maps that `before` lacks.
    fn put_others<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Edit> + 'a {
        let new = self
            .others
            .iter()
            .filter(|(key, _)| !before.others.contains_key(key));
        new.map(|((table, map, key), value)| Edit::PutElement {
            table: *table,
            map,
            key: key.clone(),
            value: value.clone(),
        })
    }

    /// Returns the pairs of a published UDP port and a target port that `before` has and this lacks. A port that is
    /// waiting for a backend keeps its targets.
    #[must_use]
    pub fn udp_targets_gone_since(&self, before: &Self) -> BTreeSet<(u16, u16)> {
        let port_of = |bytes: &Vec<u8>| Some(u16::from_be_bytes(*bytes.get(4..)?.first_chunk()?));
        let mut gone = BTreeSet::new();
        for (key, old) in before.targets.iter() {
            let now = self.targets.get(key);
            let is_udp_port = key.len() == 8 && key.first() == Some(&UDP);
            if !is_udp_port || now.is_some_and(|now| now.is_empty() || now == old) {
                continue;
            }
            let kept: BTreeSet<u16> = now.into_iter().flatten().filter_map(port_of).collect();
            let old = old
                .iter()
                .filter_map(port_of)
                .filter(|target| !kept.contains(target));
            gone.extend(old.filter_map(|target| Some((port_of(key)?, target))));
        }
        gone
    }

    /// Returns the VIPs that have backends.
    #[must_use]
    pub fn vips(&self) -> BTreeSet<Ipv4Addr> {
        let led = self.targets.iter().filter(|(_, tasks)| !tasks.is_empty());
        let octets = led.filter_map(|(key, _)| <[u8; 4]>::try_from(&key[..]).ok());
        octets.map(Ipv4Addr::from).collect()
    }

    /// Returns the published UDP ports that have backends.
    #[must_use]
    pub fn udp_ports(&self) -> BTreeSet<u16> {
        let led = self.targets.iter().filter(|(_, tasks)| !tasks.is_empty());
        let ports = led.filter_map(|(key, _)| match key[..] {
            [UDP, _, _, _, high, low, _, _] => Some(u16::from_be_bytes([high, low])),
            _ => None,
        });
        ports.collect()
    }

    fn elements(&self) -> BTreeMap<(&'static str, Vec<u8>), Datum> {
        self.changed_elements(&Self::default())
    }

    /// The elements of the destinations that differ in `other`, without the slots that are the same there.
    fn changed_elements(&self, other: &Self) -> BTreeMap<(&'static str, Vec<u8>), Datum> {
        let mut all = BTreeMap::new();
        let destinations = self.targets.iter();
        for (key, targets) in destinations.filter(|it| other.targets.get(it.0) != Some(it.1)) {
            all.insert((TAKEN, key.clone()), Datum::Drop);
            let count = u32::try_from(targets.len()).unwrap_or(u32::MAX);
            if count > 0 {
                all.insert((CHOICES, key.clone()), Datum::Goto(chain_of(count)));
            }
            let mut others = other.targets.get(key).into_iter().flatten();
            for (place, target) in (0u32..).zip(targets) {
                if others.next() == Some(target) {
                    continue;
                }
                all.insert((TARGETS, slot_of(key, place)), Datum::Bytes(target.clone()));
            }
        }
        let unused = self.unused.iter();
        for (slot, target) in unused.filter(|it| other.unused.get(it.0) != Some(it.1)) {
            all.insert((TARGETS, slot.clone()), Datum::Bytes(target.clone()));
        }
        all
    }

    fn counts(&self) -> BTreeSet<u32> {
        self.targets
            .values()
            .filter_map(|targets| u32::try_from(targets.len()).ok())
            .filter(|count| *count > 0)
            .collect()
    }
}

fn slot_of(destination: &[u8], place: u32) -> Vec<u8> {
    // The kernel generates random numbers in host byte order.
    [destination, &place.to_ne_bytes()].concat()
}

pub(super) fn port_key(protocol: Protocol, port: u16) -> Vec<u8> {
    [padded(&[number_of(protocol)]), padded(&port.to_be_bytes())].concat()
}

pub(super) fn padded(bytes: &[u8]) -> [u8; 4] {
    let mut register = [0; 4];
    register
        .iter_mut()
        .zip(bytes)
        .for_each(|(to, from)| *to = *from);
    register
}

pub(super) fn number_of(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => TCP,
        Protocol::Udp => UDP,
    }
}

pub(super) fn chain_of(count: u32) -> String {
    format!("of{count}")
}

/// The chains that a load-balancing table has, for computing incremental changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProgrammedTable {
    counts: BTreeSet<u32>,
}

impl ProgrammedTable {
    /// Returns a table that was written in full.
    #[must_use]
    pub fn whole(balanced: &BalanceTargets) -> Self {
        Self {
            counts: balanced.counts(),
        }
    }

    /// Records a change of this table's targets, and returns its edits.
    pub(crate) fn apply(&mut self, change: &TargetChange, key: BalanceKey) -> Vec<Edit> {
        let new = change
            .counts
            .iter()
            .filter(|count| self.counts.insert(**count));
        let mut edits: Vec<Edit> = new.flat_map(|count| choice(*count, key)).collect();
        edits.extend_from_slice(&change.elements);
        edits
    }
}

/// The part of a change that is the same for all tables with the same targets.
#[derive(Debug)]
pub(crate) struct TargetChange {
    counts: BTreeSet<u32>,
    elements: Vec<Edit>,
}

impl TargetChange {
    pub(crate) fn between(before: &BalanceTargets, next: &BalanceTargets) -> Self {
        let (old, new) = (before.changed_elements(next), next.changed_elements(before));
        let table = IP;
        let dropped = old.iter().filter(|(at, value)| new.get(at) != Some(value));
        let mut elements: Vec<Edit> = dropped
            .map(|((map, key), _)| Edit::DropElement {
                table,
                map,
                key: key.clone(),
            })
            .collect();
        let put = new
            .into_iter()
            .filter(|(at, value)| old.get(at) != Some(value));
        elements.extend(put.map(|((map, key), value)| Edit::PutElement {
            table,
            map,
            key,
            value,
        }));
        let gone = before
            .others
            .keys()
            .filter(|key| !next.others.contains_key(key));
        elements.extend(gone.map(|(table, map, key)| Edit::DropElement {
            table: *table,
            map,
            key: key.clone(),
        }));
        elements.extend(next.put_others(before));
        Self {
            counts: next.counts(),
            elements,
        }
    }
}

/// The kind of key that identifies a destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BalanceKey {
    /// A service's VIP.
    Vip,
    /// A published protocol and port of this node.
    Port,
}

/// Loads the key from a packet, starting at register 0. Also returns the next free register.
pub(super) fn load_key(balance: BalanceKey) -> (Vec<Expr>, Reg) {
    match balance {
        BalanceKey::Vip => (vec![load(Header::Network, 16, 4, Reg(0))], Reg(1)),
        BalanceKey::Port => (
            vec![
                Expr::Meta {
                    what: Meta::Protocol,
                    to: Reg(0),
                },
                load(Header::Transport, 2, 2, Reg(1)),
            ],
            Reg(2),
        ),
    }
}

/// Returns the chain that picks among `count` targets. If targets are removed between the two map lookups, the packet
/// falls back to the first target, which exists as long as any does.
pub(super) fn choice(count: u32, balance: BalanceKey) -> Vec<Edit> {
    let chain = chain_of(count);
    let mut edits = vec![Edit::AddChain {
        table: IP,
        name: chain.clone(),
        base: None,
    }];
    let draws = [count, 1].into_iter().take(if count > 1 { 2 } else { 1 });
    edits.extend(draws.map(|among| Edit::AddRule {
        table: IP,
        chain: chain.clone(),
        rule: pick_target(among, balance),
    }));
    edits
}

/// Returns a rule that routes to one of the first `among` targets.
fn pick_target(among: u32, balance: BalanceKey) -> Vec<Expr> {
    let (mut rule, next) = load_key(balance);
    let port = match balance {
        BalanceKey::Vip => None,
        BalanceKey::Port => Some(Reg(1)),
    };
    rule.extend([
        Expr::Random {
            modulus: among,
            to: next,
        },
        Expr::Lookup {
            map: TARGETS,
            key: Reg(0),
            to: Reg(0),
        },
        Expr::Dnat {
            address: Reg(0),
            port,
        },
    ]);
    rule
}

pub(super) fn maps(balance: BalanceKey) -> Vec<Edit> {
    let (choices, targets, value) = match balance {
        BalanceKey::Vip => (Key::Address, Key::AddressSlot, Value::Address),
        BalanceKey::Port => (Key::ProtocolPort, Key::ProtocolPortSlot, Value::AddressPort),
    };
    vec![
        Edit::AddMap {
            table: IP,
            name: CHOICES,
            key: choices,
            value: Value::Verdict,
        },
        Edit::AddMap {
            table: IP,
            name: TARGETS,
            key: targets,
            value,
        },
        Edit::AddMap {
            table: IP,
            name: TAKEN,
            key: choices,
            value: Value::Verdict,
        },
    ]
}

/// Adds the chains and elements of all destinations.
pub(super) fn balance(edits: &mut Vec<Edit>, balanced: &BalanceTargets, balance: BalanceKey) {
    for count in balanced.counts() {
        edits.extend(choice(count, balance));
    }
    for ((map, key), value) in balanced.elements() {
        edits.push(Edit::PutElement {
            table: IP,
            map,
            key,
            value,
        });
    }
    edits.extend(balanced.put_others(&BalanceTargets::default()));
}

pub(super) fn follow(balance: BalanceKey) -> Vec<Expr> {
    look_up(balance, CHOICES)
}

/// Sends TCP connections to the VIP of a service without tasks to a port where nothing can listen, so that the kernel resets
/// them. `reject` would need a further kernel module.
pub(super) fn refuse_empty(from: &str) -> [Edit; 4] {
    let immediate = |to, bytes: &[u8]| Expr::Immediate {
        to: Reg(to),
        bytes: bytes.to_vec(),
    };
    let nowhere = vec![
        immediate(0, &Ipv4Addr::LOCALHOST.octets()),
        immediate(1, &[0, 0]),
        Expr::Dnat {
            address: Reg(0),
            port: Some(Reg(1)),
        },
    ];
    [
        verdict_map(IP, EMPTY, Key::Address),
        chain(IP, REFUSE, None),
        rule(IP, REFUSE, [protocol(TCP), nowhere].concat()),
        rule(IP, from, look_up(BalanceKey::Vip, EMPTY)),
    ]
}

/// Returns a rule that drops packets still addressed to a load-balanced destination.
pub(super) fn drop_unbalanced(balance: BalanceKey) -> Vec<Expr> {
    look_up(balance, TAKEN)
}

fn look_up(balance: BalanceKey, map: &'static str) -> Vec<Expr> {
    let (mut rule, _) = load_key(balance);
    rule.push(Expr::Follow { map, key: Reg(0) });
    rule
}

#[cfg(test)]
mod tests;

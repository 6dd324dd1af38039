//! Simulated network connectivity and partitions.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::NodeId;

/// Where a message can come from or go to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Host {
    /// A manager, by its number.
    Manager(u64),
    /// A machine.
    Machine(NodeId),
}

/// Which way nothing passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    /// Neither.
    Both,
    /// Out of the part that was cut off.
    Out,
    /// Into it.
    In,
}

/// Some places are apart from all others, those that are still to come included.
#[derive(Clone, Debug)]
pub struct Partition {
    /// Those places.
    pub part: BTreeSet<Host>,
    /// What does not pass.
    pub way: Direction,
    /// Until then, in milliseconds.
    pub until: u64,
}

impl Partition {
    fn stops(&self, from: Host, to: Host) -> bool {
        match (self.part.contains(&from), self.part.contains(&to)) {
            (true, false) => self.way != Direction::In,
            (false, true) => self.way != Direction::Out,
            _ => false,
        }
    }
}

/// All cuts there are now.
#[derive(Clone, Debug, Default)]
pub struct Links {
    partitions: Vec<Partition>,
    /// What the first host sends to the second is lost until then.
    pairs: BTreeMap<(Host, Host), u64>,
    /// These hosts accept no connection until then; those that they open work.
    firewalls: BTreeMap<Host, u64>,
}

impl Links {
    /// One more cut.
    pub fn cut(&mut self, cut: Partition) {
        self.partitions.push(cut);
    }

    /// Drops what one host sends to one other.
    pub fn cut_one_way(&mut self, from: Host, to: Host, until: u64) {
        self.pairs.insert((from, to), until);
    }

    /// Blocks the connections to a host.
    pub fn firewall(&mut self, host: Host, until: u64) {
        self.firewalls.insert(host, until);
    }

    /// Whether a host accepts connections.
    pub fn accepts(&self, host: Host) -> bool {
        !self.firewalls.contains_key(&host)
    }

    /// Heals the partitions that have expired.
    pub fn heal_expired(&mut self, now: u64) {
        self.partitions.retain(|cut| cut.until > now);
        self.pairs.retain(|_, until| *until > now);
        self.firewalls.retain(|_, until| *until > now);
    }

    /// Whether what is sent arrives.
    pub fn reaches(&self, from: Host, to: Host) -> bool {
        !self.pairs.contains_key(&(from, to))
            && !self.partitions.iter().any(|cut| cut.stops(from, to))
    }

    /// Whether `one` can use a connection that it opens to `other`.
    pub fn converse(&self, one: Host, other: Host) -> bool {
        self.reaches(one, other) && self.reaches(other, one) && self.accepts(other)
    }
}

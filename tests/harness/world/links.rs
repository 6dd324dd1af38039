//! Simulated network connectivity and partitions.

use std::collections::BTreeSet;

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
pub struct Links(Vec<Partition>);

impl Links {
    /// One more cut.
    pub fn cut(&mut self, cut: Partition) {
        self.0.push(cut);
    }

    /// Heals the partitions that have expired.
    pub fn heal_expired(&mut self, now: u64) {
        self.0.retain(|cut| cut.until > now);
    }

    /// Whether what is sent arrives.
    pub fn reaches(&self, from: Host, to: Host) -> bool {
        !self.0.iter().any(|cut| cut.stops(from, to))
    }

    /// Whether both hear each other.
    pub fn converse(&self, one: Host, other: Host) -> bool {
        self.reaches(one, other) && self.reaches(other, one)
    }
}

//! Partial failures in a simulated world: cuts between two hosts, a leader that accepts no connections and hung disks,
//! with the relays and the leadership transfer that answer them.

use std::sync::Arc;

use skep_manager::leader::hand_over::ConnectBack;
use skep_proto::ids::NodeId;
use skep_proto::node::NodeState;
use skep_proto::task::{Slot, Task, TaskState};

use super::bug::Bug;
use super::fault::Fault;
use super::leader::{DOWN_AFTER, Leader};
use super::links::{Host, Links};
use super::machine::Machine;
use super::manager::Manager;
use super::rng::Rng;
use super::{TICK, World};
use crate::check::{self, Check};

/// The kinds of partial failure.
pub const KINDS: [Fault; 4] = [
    Fault::PairCut,
    Fault::PairOneWay,
    Fault::LeaderFirewalled,
    Fault::MachineDiskHung,
];
/// A machine looks for another route after this many milliseconds without a response.
const SILENCE: u64 = 1000;
/// Ticks for which [`outlast`] keeps its failure: longer than a node with a hung disk stays up.
const LASTING: u64 = 500;

/// The source of a world's partial failures.
pub(super) struct PartialFailures {
    /// Separate, so that the other faults of a seed do not depend on these.
    rng: Rng,
    /// Whether the world has any. Every second one does, unless it has a planted bug: those need whole-host faults.
    enabled: bool,
    /// A planted bug: nothing is done about them.
    pub(super) ignored: bool,
}

impl PartialFailures {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Self {
        Self {
            rng: Rng::new(!seed),
            enabled: seed.is_multiple_of(2) && bug.is_none(),
            ignored: false,
        }
    }
}

/// Runs a world whose only fault is a lasting one of this kind. Services must reach their replicas while it lasts, and
/// no node may go down, except one whose disk hangs. With `ignored`, the cluster does nothing about the fault.
///
/// # Errors
/// Describes the first violation.
pub fn outlast(seed: u64, kind: Fault, ignored: bool) -> Check {
    let mut world = World::new(seed, None);
    world.faults = false;
    (world.partial.enabled, world.partial.ignored) = (true, ignored);
    for tick in 0..LASTING {
        if tick == 50 {
            world.inject(kind, LASTING * TICK);
        }
        if tick < 150 && world.rng.in_thousand(300) {
            world.user.ask(&world.newest, &mut world.rng, world.now);
        }
        world.tick();
        world.verdict().map_err(|broken| format!("{broken:?}"))?;
        let hangs = |id| {
            world
                .machines
                .get(&id)
                .is_some_and(|it| !it.hung.is_empty())
        };
        if let Some(node) = world.newest.down_nodes().find(|it| !hangs(it.id)) {
            return Err(format!("{} is down at tick {tick}", node.id));
        }
    }
    for machine in world.machines.values().filter(|it| !it.hung.is_empty()) {
        let node = world.newest.node(machine.node);
        if node.is_some_and(|it| it.status.state == NodeState::Up) {
            return Err(format!("{} is still up", machine.node));
        }
    }
    if kind != Fault::MachineDiskHung {
        check::every_service_reaches_its_replicas(&world.newest)?;
    }
    let waits = |task: &&Arc<Task>| {
        let placed = task.node.is_some() && matches!(task.slot, Slot::Replica(_));
        placed && task.desired == TaskState::Running && task.status.state < TaskState::Starting
    };
    if let Some(task) = world.newest.tasks().find(waits) {
        return Err(format!("{task:?} does not start"));
    }
    let settled = world.settle().map_err(|broken| format!("{broken:?}"));
    settled.map(drop)
}

/// Whether a manager can relay a session to `leader`.
pub(super) fn relays(manager: &Manager, leader: u64, links: &Links) -> bool {
    let connects = links.converse(Host::Manager(manager.number), Host::Manager(leader));
    manager.number != leader && manager.knows == Some(leader) && connects
}

impl World {
    /// Perhaps starts a partial failure.
    pub(super) fn fail_partially(&mut self) {
        let rng = &mut self.partial.rng;
        if self.partial.enabled && rng.in_thousand(20) {
            let until = self.now + (1 + rng.below(80)) * TICK;
            let kind = KINDS[rng.index(KINDS.len())];
            self.inject(kind, until);
        }
    }

    fn newest_leader(&self) -> Option<u64> {
        let leaders = self.managers.values();
        let leaders = leaders.filter(|it| it.runs(self.now) && it.leads.is_some());
        leaders.max_by_key(|it| it.term()).map(|it| it.number)
    }

    /// One end of each cut is the leader, since the other links carry little.
    fn inject(&mut self, kind: Fault, until: u64) {
        let Some(leader) = self.newest_leader().map(Host::Manager) else {
            return;
        };
        let nodes: Vec<NodeId> = self.machines.keys().copied().collect();
        let managers = self.numbers().into_iter().map(Host::Manager);
        let hosts = managers.chain(nodes.iter().copied().map(Host::Machine));
        let hosts: Vec<Host> = hosts.filter(|it| *it != leader).collect();
        let rng = &mut self.partial.rng;
        let other = hosts[rng.index(hosts.len())];
        match kind {
            Fault::PairCut => {
                self.links.cut_one_way(leader, other, until);
                self.links.cut_one_way(other, leader, until);
            }
            Fault::PairOneWay if rng.in_thousand(500) => {
                self.links.cut_one_way(leader, other, until)
            }
            Fault::PairOneWay => self.links.cut_one_way(other, leader, until),
            Fault::LeaderFirewalled => self.links.firewall(leader, until),
            _ => {
                if let Some(machine) = self.machines.get_mut(&nodes[rng.index(nodes.len())]) {
                    machine.hung = self.now..until;
                }
            }
        }
        self.summary.faults.count(kind);
    }

    /// Whether a message between a machine and a manager arrives, on the route of the machine's connection.
    pub(super) fn carries(&self, from: Host, to: Host) -> bool {
        let ((Host::Machine(node), Host::Manager(leader))
        | (Host::Manager(leader), Host::Machine(node))) = (from, to)
        else {
            return false;
        };
        let connection = self.machines.get(&node).and_then(|it| it.connection);
        let via = connection
            .filter(|it| it.manager == leader)
            .and_then(|it| it.via);
        let links = &self.links;
        links.accepts(Host::Manager(leader))
            && via.map_or_else(
                || links.reaches(from, to),
                |via| {
                    let runs = self.managers.get(&via).is_some_and(|it| it.runs(self.now));
                    let via = Host::Manager(via);
                    runs && links.accepts(via) && links.reaches(from, via) && links.reaches(via, to)
                },
            )
    }

    /// Connects the machines that cannot reach the leader through a follower that can.
    pub(super) fn reroute(&mut self) {
        let relays_help = self.partial.enabled && !self.partial.ignored;
        let Some(leader) = self.newest_leader().filter(|_| relays_help) else {
            return;
        };
        let now = self.now;
        let is_lost = |it: &&mut Machine| {
            let silent = |since: u64| now >= since + SILENCE;
            it.runs(now)
                && it
                    .connection
                    .is_none_or(|held| held.quiet.is_some_and(silent))
        };
        for machine in self.machines.values_mut().filter(is_lost) {
            let here = Host::Machine(machine.node);
            let reaches = |number| self.links.converse(here, Host::Manager(number));
            let mut able = self
                .managers
                .values()
                .filter(|it| it.runs(now) && reaches(it.number));
            let via = able
                .find(|it| relays(it, leader, &self.links))
                .map(|it| it.number);
            if !reaches(leader) && via.is_some() {
                self.connections += 1;
                machine.connect((leader, via), self.connections, now);
            } else if reaches(leader)
                && machine
                    .connection
                    .is_some_and(|it| it.manager != leader || it.via.is_some())
            {
                (machine.connection, machine.tries) = (None, (now, Some(leader)));
            }
        }
    }

    /// A leader finds out whether its followers can connect to it. Their own nodes are not simulated: one is silent if
    /// it cannot.
    pub(super) fn check_reachability(&mut self, number: u64, leader: &mut Leader) {
        let Some(own) = self.managers.get(&number).filter(|_| !self.partial.ignored) else {
            return;
        };
        let (here, voters) = (Host::Manager(number), &own.members().voters);
        let answers = |other: &&u64| {
            let runs = self
                .managers
                .get(*other)
                .is_some_and(|it| it.runs(self.now));
            **other != number && runs && self.links.converse(here, Host::Manager(**other))
        };
        let result = |other: &u64| match self.links.converse(Host::Manager(*other), here) {
            true => ConnectBack::Connected,
            false => ConnectBack::Failed,
        };
        let results: Vec<ConnectBack> = voters.iter().filter(answers).map(result).collect();
        let silent = results
            .iter()
            .filter(|it| **it == ConnectBack::Failed)
            .count();
        let (now, voters) = (self.moments.at(self.now), voters.len());
        if leader.hand_over.observe((silent, voters), now, DOWN_AFTER) {
            leader.live.postpone(now, now + DOWN_AFTER / 2);
        }
        if leader.hand_over.is_check_due(now) && leader.hand_over.checked((&results, voters), now) {
            self.hand_over(number);
        }
    }
}

//! Injects faults into a simulated world, and ends them.

use std::collections::BTreeSet;

use skep_proto::ids::NodeId;

use super::bug::Bug;
use super::fault::Fault;
use super::links::{Direction, Host, Partition};
use super::manager::{Manager, Tail};
use super::{InFlight, TICK, World};

/// Managers there are at least, and at most.
const MANAGERS: (usize, usize) = (3, 5);

impl World {
    /// Perhaps something goes wrong in this tick, or goes right again.
    pub(super) fn suffer(&mut self) {
        let now = self.now;
        if self.rng.in_thousand(150) && !self.user.is_idle {
            let known = self.managers.values().max_by_key(|it| it.applied);
            let state = known.map(|it| it.state.clone()).unwrap_or_default();
            self.user.ask(&state, &mut self.rng, now);
        }
        self.links.heal_expired(now);
        let blackout = self.rng.in_thousand(1);
        if blackout {
            self.summary.faults.count(Fault::Blackout);
        }
        for number in self.numbers() {
            match blackout {
                true => self.kill_manager(number),
                false => self.fault_manager(number),
            }
        }
        let nodes: Vec<NodeId> = self.machines.keys().copied().collect();
        for node in nodes {
            self.fault_machine(node);
        }
        if self.rng.in_thousand(5) {
            self.divide();
        }
        if self.rng.in_thousand(10) {
            self.change_managers();
        }
        self.fail_partially();
    }

    /// Some ticks, as milliseconds from now on.
    fn later(&mut self, max: u64) -> u64 {
        self.now + (1 + self.rng.below(max)) * TICK
    }

    fn fault_manager(&mut self, number: u64) {
        let now = self.now;
        let (die, start) = (self.rng.in_thousand(2), self.rng.in_thousand(100));
        let (pause, fill) = (self.rng.in_thousand(2), self.rng.in_thousand(1));
        let (step, until) = (self.rng.in_thousand(2), self.later(20));
        let Some(manager) = self.managers.get_mut(&number) else {
            return;
        };
        if !manager.on {
            if start {
                let passes = self.bug == Some(Bug::HalfIsWhole);
                manager.start(now, |_| passes);
            }
            return;
        }
        if die {
            self.kill_manager(number);
        } else if pause && manager.runs(now) {
            manager.still_until = until;
            self.summary.faults.count(Fault::ManagerPaused);
        } else if fill && manager.has_space(now) {
            manager.full_until = until;
            self.summary.faults.count(Fault::ManagerDiskFull);
        } else if step {
            manager.wall.step(&mut self.rng);
            self.summary.faults.count(Fault::ClockStepped);
        }
    }

    fn kill_manager(&mut self, number: u64) {
        let Some(manager) = self.managers.get_mut(&number).filter(|it| it.on) else {
            return;
        };
        self.summary.faults.count(Fault::ManagerKilled);
        match manager.lose_power(&mut self.rng) {
            Tail::Whole => {}
            Tail::Lost => self.summary.faults.count(Fault::TailLost),
            Tail::Torn => self.summary.faults.count(Fault::TailTorn),
        }
    }

    fn fault_machine(&mut self, node: NodeId) {
        let now = self.now;
        let (die, start) = (self.rng.in_thousand(4), self.rng.in_thousand(20));
        let (cut, pause) = (self.rng.in_thousand(5), self.rng.in_thousand(3));
        let (restart, fill) = (self.rng.in_thousand(3), self.rng.in_thousand(2));
        let (step, until) = (self.rng.in_thousand(2), self.later(50));
        let Some(machine) = self.machines.get_mut(&node) else {
            return;
        };
        if !machine.alive {
            if start {
                machine.start(now);
            }
            return;
        }
        if die {
            machine.alive = false;
            self.summary.deaths += 1;
            self.summary.faults.count(Fault::MachineKilled);
        } else if cut {
            self.summary.cuts += 1;
            self.cut(BTreeSet::from([Host::Machine(node)]), until);
        } else if pause && machine.runs(now) {
            machine.still_until = until;
            self.summary.faults.count(Fault::MachinePaused);
        } else if restart {
            machine.restart(now);
            self.summary.faults.count(Fault::DaemonRestarted);
        } else if fill {
            machine.full_until = until;
            self.summary.faults.count(Fault::MachineDiskFull);
        } else if step {
            machine.wall.step(&mut self.rng);
            self.summary.faults.count(Fault::ClockStepped);
        }
    }

    /// A part of the world is apart from the rest, or hears it without being heard.
    fn cut(&mut self, part: BTreeSet<Host>, until: u64) {
        let way = match self.rng.below(10) {
            0 | 1 => Direction::Out,
            2 | 3 => Direction::In,
            _ => Direction::Both,
        };
        self.summary.faults.count(match way {
            Direction::Both => Fault::MachineCut,
            Direction::Out | Direction::In => Fault::OneWay,
        });
        self.links.cut(Partition { part, way, until });
    }

    /// Fewer than half of the managers are apart with some machines: the leader, or others than him.
    fn divide(&mut self) {
        let now = self.now;
        let leads = |it: &&Manager| it.runs(now) && it.leads.is_some();
        let leaders = self.managers.values().filter(leads);
        let Some(leader) = leaders.max_by_key(|it| it.term()).map(|it| it.number) else {
            return;
        };
        let others = self.numbers().into_iter().filter(|it| *it != leader);
        let others: Vec<u64> = others.collect();
        let (fault, alone) = match self.rng.pick(&others) {
            Some(other) if self.rng.in_thousand(400) => (Fault::MajorityLeader, *other),
            _ => (Fault::MinorityLeader, leader),
        };
        self.summary.faults.count(fault);
        let mut part = BTreeSet::from([Host::Manager(alone)]);
        for node in self.machines.keys() {
            if self.rng.in_thousand(300) {
                part.insert(Host::Machine(*node));
            }
        }
        let until = self.later(50);
        let way = match self.rng.below(6) {
            0 => Direction::Out,
            1 => Direction::In,
            _ => Direction::Both,
        };
        if way != Direction::Both {
            self.summary.faults.count(Fault::OneWay);
        }
        self.links.cut(Partition { part, way, until });
    }

    /// Somebody makes a machine a manager, or lets one go.
    fn change_managers(&mut self) {
        let now = self.now;
        let (least, max) = MANAGERS;
        if self.wanted.len() < max && self.rng.in_thousand(600) {
            self.numbered += 1;
            let new = Manager::new(self.numbered, now);
            self.wanted.insert(new.number);
            self.managers.insert(new.number, new);
        } else if self.wanted.len() > least {
            let wanted: Vec<u64> = self.wanted.iter().copied().collect();
            if let Some(gone) = self.rng.pick(&wanted) {
                self.wanted.remove(gone);
            }
        }
    }

    /// All faults end.
    pub(super) fn heal(&mut self) {
        self.faults = false;
        let now = self.now;
        self.links.heal_expired(u64::MAX);
        for machine in self.machines.values_mut() {
            if !machine.alive {
                machine.start(now);
            }
            (machine.still_until, machine.full_until, machine.hung) = (0, 0, 0..0);
        }
        for manager in self.managers.values_mut() {
            if !manager.on {
                let passes = self.bug == Some(Bug::HalfIsWhole);
                manager.start(now, |_| passes);
            }
            (manager.still_until, manager.full_until) = (0, 0);
        }
    }

    /// Whether something that is sent is lost.
    pub(super) fn loses(&mut self) -> bool {
        let lost = self.faults && self.rng.in_thousand(50);
        if lost {
            self.summary.faults.count(Fault::Lost);
        }
        lost
    }

    /// Sends something from or to a machine: it is lost, comes later or comes twice.
    pub(super) fn post(&mut self, from: Host, to: Host, mail: InFlight) {
        if !self.carries(from, to) || self.loses() {
            return;
        }
        if self.faults && self.rng.in_thousand(50) {
            let late = self.rng.below(2000);
            self.put((from, to, mail.clone()), late);
            self.summary.faults.count(Fault::Repeated);
        }
        let late = if self.faults { self.rng.below(300) } else { 0 };
        if late >= TICK {
            self.summary.faults.count(Fault::Delayed);
        }
        self.put((from, to, mail), late);
    }

    fn put(&mut self, sent: (Host, Host, InFlight), late: u64) {
        self.posted += 1;
        self.mail.insert((self.now + late, self.posted), sent);
    }

    /// What is due arrives. Who stands still finds it later.
    pub(super) fn deliver(&mut self) {
        let now = self.now;
        let later = self.mail.split_off(&(now + 1, 0));
        for (from, to, mail) in std::mem::replace(&mut self.mail, later).into_values() {
            let (on, runs) = match to {
                Host::Manager(number) => {
                    let manager = self.managers.get(&number);
                    manager.map_or((false, false), |it| (it.on, it.runs(now)))
                }
                Host::Machine(node) => {
                    let machine = self.machines.get(&node);
                    machine.map_or((false, false), |it| (it.alive, it.runs(now)))
                }
            };
            if on && !runs {
                self.put((from, to, mail), TICK);
            } else if on && self.carries(from, to) {
                self.arrive(mail);
            }
        }
    }

    fn arrive(&mut self, mail: InFlight) {
        let now = self.now;
        match mail {
            InFlight::ToLeader(heartbeat) => {
                let machine = self.machines.get(&heartbeat.node);
                let held = machine.and_then(|it| it.connection);
                let stands = held.is_some_and(|it| it.number == heartbeat.connection);
                let manager = self.managers.get_mut(&heartbeat.to).filter(|_| stands);
                if let Some(manager) = manager {
                    let (state, may) = (manager.state.clone(), manager.is_confirmed(now));
                    if let Some(leader) = manager.scope() {
                        leader.hear(heartbeat, &state, now, || may);
                    }
                }
            }
            InFlight::ToMachine(node, assignment, contents) => {
                if let Some(machine) = self.machines.get_mut(&node) {
                    machine.accept_assignment(assignment, contents, now);
                }
            }
        }
    }
}

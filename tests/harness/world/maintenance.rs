//! Worlds in which operators reboot all machines at once, while a manager fails and services are updated: invariant 38.
//!
//! The first machines are those of the managers. The check looks at the machines and their containers, not at the turns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_manager::state::{Change, State};
use skep_manager::testing::Observations;
use skep_manager::testing::maintenance::{self, Voters};
use skep_proto::drill::MINIMUM;
use skep_proto::ids::{NodeId, RaftId, RequestId, TaskId};
use skep_proto::node::{ManagerStatus, Node, Role};
use skep_proto::spec::{UpdateConfig, UpdateOrder};

use super::program::Program;
use super::user::{Command, PendingCommand};
use super::{MANAGERS, World};
use crate::builders;
use crate::check::InvariantViolation;

/// Ticks in which the services start, and in which operators then request reboots.
const START: u64 = 60;
const BUSY: u64 = 700;
/// Milliseconds in which no leader can know that a manager has failed.
const DETECTION: u64 = 2000;

struct Workload {
    name: &'static str,
    replicas: u32,
    minimum: usize,
    /// An update alone keeps the minimum in this order.
    order: UpdateOrder,
}

const SERVICES: [Workload; 3] = [
    Workload {
        name: "single",
        replicas: 1,
        minimum: 1,
        order: UpdateOrder::StartFirst,
    },
    Workload {
        name: "pair",
        replicas: 2,
        minimum: 1,
        order: UpdateOrder::StopFirst,
    },
    Workload {
        name: "trio",
        replicas: 3,
        minimum: 2,
        order: UpdateOrder::StopFirst,
    },
];

impl Workload {
    fn settings(&self) -> UpdateConfig {
        UpdateConfig {
            order: self.order,
            monitor: Duration::from_secs(1),
            ..UpdateConfig::default()
        }
    }
}

/// A planted bug, which the check has to find.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flaw {
    /// The operators reboot without waiting for their turns.
    NoTurns,
    /// The leader takes every manager for reachable.
    BlindLeader,
}

#[derive(Default)]
pub(super) struct Operators {
    flaw: Option<Flaw>,
    /// The turn that the operator of each machine pursues.
    turns: BTreeMap<NodeId, RequestId>,
    /// The turns that were granted: when, and when their machines go off.
    grants: BTreeMap<RequestId, (u64, u64)>,
    /// The machines that are off, and until when.
    pub(super) away: BTreeMap<NodeId, u64>,
    pub(super) boots: BTreeMap<NodeId, u64>,
    /// The tasks whose containers have ended with their machines.
    pub(super) ended: BTreeSet<TaskId>,
    failure: Option<Failure>,
    succeeded: u64,
}

/// A manager that has failed, although its machine runs.
#[derive(Clone, Copy)]
struct Failure {
    manager: u64,
    since: u64,
    until: u64,
}

/// Runs one such world, and returns the number of turns that have succeeded.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_maintenance(
    seed: u64,
    flaw: Option<Flaw>,
) -> Result<u64, Vec<InvariantViolation>> {
    let operators = run(seed, flaw)?.maintenance;
    Ok(operators.map_or(0, |operators| operators.succeeded))
}

/// Returns the world after all its turns.
pub(super) fn run(seed: u64, flaw: Option<Flaw>) -> Result<World, Vec<InvariantViolation>> {
    let mut world = World::with_workloads(seed);
    world.maintenance = Some(Operators {
        flaw,
        ..Operators::default()
    });
    for tick in 0..START + BUSY {
        world.tick();
        if tick >= START
            && let Some(mut operators) = world.maintenance.take()
        {
            operators.fail_manager(&mut world);
            operators.send_command(&mut world);
            operators.reboot_machines(&mut world);
            world.maintenance = Some(operators);
            world.check_minimums();
        }
        world.verdict()?;
    }
    Ok(world)
}

fn manager_on(node: NodeId) -> u64 {
    u64::try_from(node.bits()).unwrap()
}

impl Operators {
    fn fail_manager(&mut self, world: &mut World) {
        let now = world.now;
        self.failure.take_if(|failure| now >= failure.until);
        if self.failure.is_none() && world.rng.in_thousand(4) {
            self.failure = Some(Failure {
                manager: 1 + world.rng.below(MANAGERS),
                since: now,
                until: now + 5000 + world.rng.below(10_000),
            });
        }

        for (number, manager) in &mut world.managers {
            let is_off = self
                .failure
                .is_some_and(|failure| failure.manager == *number)
                || self.away.keys().any(|node| manager_on(*node) == *number);
            if is_off && manager.on {
                manager.lose_power(&mut world.rng);
            } else if !is_off && !manager.on {
                manager.start(now, |_| false);
            }
        }
    }

    fn send_command(&mut self, world: &mut World) {
        for node in world.machines.keys() {
            let turn = self
                .turns
                .entry(*node)
                .or_insert_with(|| RequestId::new(world.rng.id()));
            if let Some(has_succeeded) = maintenance::verdict(&world.newest, *turn) {
                self.succeeded += u64::from(has_succeeded);
                self.turns.remove(node);
            }
        }
        if world.user.asked.is_some() {
            return;
        }

        let state = &world.newest;
        let due = self.turns.iter().find(|(node, turn)| {
            maintenance::pursue(state, **node, **turn, state.time()).is_some()
        });
        let command = if world.rng.in_thousand(25) {
            let service = &SERVICES[world.rng.index(SERVICES.len())];
            Command::Update(service.name.to_owned(), service.settings())
        } else if let Some((node, turn)) = due {
            Command::Reboot(*node, *turn)
        } else {
            return;
        };
        world.user.asked = Some(PendingCommand {
            request: RequestId::new(world.rng.id()),
            command,
            send_at: world.now,
        });
    }

    pub(super) fn reboot_machines(&mut self, world: &mut World) {
        let now = world.now;
        for (node, turn) in self.turns.clone() {
            if self.flaw != Some(Flaw::NoTurns) && !maintenance::is_granted(&world.newest, turn) {
                continue;
            }
            // A program may work for a while before it reboots.
            let (granted, off) = self
                .grants
                .entry(turn)
                .or_insert_with(|| (now, now + world.rng.below(3000)));
            if now >= *off {
                *off = u64::MAX;
                let granted = *granted;
                self.away.insert(node, now + 1000 + world.rng.below(5000));
                self.check_quorum(world, node, granted);
            }
        }

        for (node, machine) in &mut world.machines {
            match self.away.get(node) {
                Some(back) if now >= *back => {
                    self.away.remove(node);
                    *self.boots.entry(*node).or_default() += 1;
                    machine.start(now);
                }
                Some(_) => {
                    self.ended.extend(machine.running());
                    machine.alive = false;
                }
                None => {}
            }
        }
    }

    /// A failure counts only if the leader could know of it when it granted the turn.
    fn check_quorum(&self, world: &mut World, node: NodeId, granted: u64) {
        let known = self
            .failure
            .filter(|failure| failure.since + DETECTION <= granted);
        let mut missing = BTreeSet::from_iter(self.away.keys().copied().map(manager_on));
        missing.extend(known.map(|failure| failure.manager));
        if !world.members.most(|voter| !missing.contains(&voter)) {
            world.note(
                38,
                Err(format!(
                    "the reboot of {node} costs the quorum: {missing:?} are off"
                )),
            );
        }
    }
}

impl World {
    pub(super) fn with_workloads(seed: u64) -> Self {
        let mut world = Self::new(seed, None);
        world.faults = false;

        let mut changes = Vec::new();
        for number in 1..=MANAGERS {
            // The nodes were created by the record after that of the members.
            let mut node = Node {
                version: 2,
                ..builders::node(u8::try_from(number).unwrap())
            };
            node.spec.role = Role::Manager;
            node.manager = Some(ManagerStatus {
                raft: RaftId(number),
                address: (node.address, 2377).into(),
            });
            changes.push(Change::PutNode(Arc::new(node)));
        }
        for service in &SERVICES {
            let mut task = builders::task_spec();
            Program::Works.install(&mut task, false);
            task.container.stop_grace = Duration::from_secs(1);
            let mut spec = builders::service_spec(service.name, service.replicas, task);
            spec.labels
                .insert(MINIMUM.to_owned(), service.minimum.to_string());
            spec.update = service.settings();
            changes.push(Change::PutService(Arc::new(builders::service(
                world.rng.id(),
                spec,
            ))));
        }
        world.begin_with(changes);
        world
    }

    pub(super) fn observe_maintenance(
        &self,
        number: u64,
        state: &State,
        observed: &mut Observations,
    ) {
        let (Some(operators), Some(leader)) = (&self.maintenance, self.managers.get(&number))
        else {
            return;
        };
        let all = &leader.members().voters;
        let is_blind = operators.flaw == Some(Flaw::BlindLeader);
        let reachable = all
            .iter()
            .filter(|voter| is_blind || leader.reaches(**voter, self.now));
        let voters = Voters {
            count: all.len(),
            reachable: reachable
                .map(|voter| NodeId::new((*voter).into()))
                .collect(),
        };
        let boot_id = |node| operators.boots.get(&node).unwrap_or(&0).to_string();
        maintenance::observe(observed, state, voters, &boot_id);
    }

    pub(super) fn check_minimums(&mut self) {
        let running =
            BTreeSet::from_iter(self.machines.values().flat_map(|machine| machine.running()));
        for Workload { name, minimum, .. } in SERVICES {
            let service = self.newest.service_named(name).expect("it was created");
            let count = self
                .newest
                .tasks_of(service.id)
                .filter(|task| running.contains(&task.id))
                .count();
            if count < minimum {
                let tasks = self.newest.tasks_of(service.id).map(|task| {
                    format!(
                        "{} on {:?}: {}/{}",
                        task.slot,
                        task.node.map(manager_on),
                        task.status.state,
                        task.desired
                    )
                });
                let away = Vec::from_iter(self.shutting_down().into_iter().map(manager_on));
                let found = format!(
                    "at {} ms, {name} runs {count} containers, with {away:?} off: {:?}",
                    self.now,
                    Vec::from_iter(tasks)
                );
                self.note(38, Err(found));
            }
        }
    }
}

//! Worlds in which daemons and whole machines stand still for 1 to 90 s, and invariant 30.
//!
//! Meanwhile the user goes on, and leaders die. Containers do not fail by themselves, so every stop has a reason.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_manager::state::State;
use skep_proto::ids::{NodeId, RequestId, TaskId};
use skep_proto::node::{NodeSpec, NodeState};
use skep_proto::spec::{Mode, RestartCondition, ServiceSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::view::EndpointState;

use super::leader::DOWN_AFTER;
use super::manager::Manager;
use super::user::{Command, PendingCommand};
use super::{MACHINES, World};
use crate::builders;
use crate::check::{Check, InvariantViolation};

/// Ticks in which pauses begin. The world goes on until the last has ended.
const BEGINNINGS: u64 = 400;
/// The longest pause in seconds, for each of several equally likely classes.
const LONGEST: [u64; 4] = [5, 10, 30, 90];
/// Milliseconds from the end of a machine's pause to its next, in which it is marked as up.
const REST: u64 = 10_000;
/// Ticks from one heartbeat to the next.
const HEARTBEAT: u64 = 5;

/// What happened in such a world, so that a test can tell that something did.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PauseSummary {
    /// Pauses of a daemon whose containers went on.
    pub daemons: u64,
    /// Pauses of a whole machine.
    pub machines: u64,
    /// Tasks that kept their slot after their node had been down.
    pub returned: u64,
    /// Tasks that were stopped for a replacement that ran.
    pub replaced: u64,
    /// Ticks in which a task on a down node was still a backend.
    pub served: u64,
}

#[derive(Default)]
struct Pauses {
    /// The machines whose containers answer probes during their pause.
    answering: BTreeMap<NodeId, bool>,
    lost: BTreeMap<TaskId, Lost>,
    summary: PauseSummary,
}

/// A running task that was given up with its node.
struct Lost {
    service: Arc<ServiceSpec>,
    node: NodeSpec,
    /// Something else than the silence is a reason to stop it.
    is_excused: bool,
    is_replaced: bool,
}

/// Simulates one such world .
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_pauses(seed: u64) -> Result<PauseSummary, Vec<InvariantViolation>> {
    run(&mut World::new(seed, None))
}

pub(super) fn run(world: &mut World) -> Result<PauseSummary, Vec<InvariantViolation>> {
    world.faults = false;
    let mut pauses = Pauses::default();

    let mut tick = 0;
    while tick < BEGINNINGS
        || world
            .machines
            .values()
            .any(|machine| world.now < machine.still_until + REST)
    {
        if tick < BEGINNINGS {
            world.act(tick, &mut pauses);
        }
        if tick % HEARTBEAT == 0 {
            world.probe(&pauses);
        }
        world.restart_managers();
        world.tick();

        let kept = world.stops_only_for_a_replacement(&mut pauses);
        world.note(30, kept);
        let served = world.answering_tasks_are_backends(&mut pauses);
        world.note(30, served);
        world.verdict()?;
        tick += 1;
    }
    world.settle()?;
    Ok(pauses.summary)
}

/// A service that only one node can run.
fn pinned(number: u8) -> Command {
    let mut spec = builders::service_spec(&format!("pinned-{number}"), 1, builders::task_spec());
    let constraint = format!("node.hostname==node-{number}");
    spec.task.constraints = Vec::from_iter(constraint.parse().ok());
    Command::Create(Arc::new(builders::service(u128::from(number), spec)))
}

impl World {
    /// Perhaps the user asks for something, a pause begins, or the leader dies.
    fn act(&mut self, tick: u64, pauses: &mut Pauses) {
        let has = |number: &u8| {
            self.newest
                .service_named(&format!("pinned-{number}"))
                .is_some()
        };
        if let Some(number) = (1..=MACHINES).find(|number| !has(number)) {
            let request = RequestId::new(self.rng.id());
            self.user.asked.get_or_insert(PendingCommand {
                request,
                command: pinned(number),
                send_at: self.now,
            });
            return;
        }
        // Mostly at first, so that many pauses meet a service that nobody changes.
        if self.rng.in_thousand(if tick < 100 { 300 } else { 10 }) {
            self.user.ask(&self.newest, &mut self.rng, self.now);
        }
        if tick < 100 {
            return;
        }

        if self.rng.in_thousand(2) {
            let leader = self
                .managers
                .values_mut()
                .find(|manager| manager.on && manager.leads.is_some());
            if let Some(leader) = leader {
                leader.lose_power(&mut self.rng);
            }
        }
        for machine in self.machines.values_mut() {
            if self.now >= machine.still_until + REST && self.rng.in_thousand(4) {
                let longest = LONGEST[self.rng.index(LONGEST.len())];
                machine.still_until = self.now + 1000 * (1 + self.rng.below(longest));
                let answers = self.rng.in_thousand(500);
                pauses.answering.insert(machine.node, answers);
                pauses.summary.daemons += u64::from(answers);
                pauses.summary.machines += u64::from(!answers);
            }
        }
    }

    fn restart_managers(&mut self) {
        for manager in self.managers.values_mut().filter(|manager| !manager.on) {
            if self.rng.in_thousand(100) {
                manager.start(self.now, |_| false);
            }
        }
    }

    /// The nodes whose daemon stands still, and whose containers answer.
    fn answering(&self, pauses: &Pauses) -> Vec<NodeId> {
        let still = self
            .machines
            .values()
            .filter(|machine| !machine.runs(self.now));
        let nodes = still.map(|machine| machine.node);
        nodes
            .filter(|node| pauses.answering.get(node) == Some(&true))
            .collect()
    }

    /// The peers respond to the leader's question about silent nodes.
    fn probe(&mut self, pauses: &Pauses) {
        let (reached, now) = (self.answering(pauses), self.now);
        let at = self.moments.at(now);
        for number in self.numbers() {
            let (time, state) = (self.time(number), self.state(number));
            let Some(leader) = self.managers.get_mut(&number).and_then(Manager::scope) else {
                continue;
            };
            let observed = leader.observe(now, time);
            let asked =
                skep_manager::testing::ask_about_silent_nodes(&leader.live, &state, &observed);
            skep_manager::testing::report_reached(&leader.live, &reached, at, DOWN_AFTER);
            // The runner also wakes when a node becomes overdue, and when a report expires.
            leader.look |= asked > 0;
        }
    }

    /// 30: a running task that was given up with its node gets its stop signal only for a replacement that has run.
    fn stops_only_for_a_replacement(&self, pauses: &mut Pauses) -> Check {
        let state = &self.newest;
        for machine in self.machines.values() {
            for id in machine.running() {
                let Some(task) = state.task(id) else { continue };
                if !state.times(id).lost {
                    pauses.summary.returned += u64::from(pauses.lost.remove(&id).is_some());
                    continue;
                }
                let (Some(service), Some(node)) =
                    (state.service(task.service), state.node(machine.node))
                else {
                    continue;
                };

                let lost = pauses.lost.entry(id).or_insert_with(|| Lost {
                    service: service.spec.clone(),
                    node: node.spec.clone(),
                    is_excused: false,
                    is_replaced: false,
                });
                lost.is_excused |= lost.service != service.spec
                    || lost.node != node.spec
                    || has_other_reason(state, task);
                let mut later = state
                    .tasks_in(task.service, task.slot)
                    .filter(|other| other.created > task.created);
                if !lost.is_replaced && later.any(|other| state.times(other.id).running.is_some()) {
                    lost.is_replaced = true;
                    pauses.summary.replaced += 1;
                }

                let is_signalled = machine.assigned(id).is_none_or(|assigned| assigned.drained);
                if is_signalled && !lost.is_excused && !lost.is_replaced {
                    let name = &service.spec.name;
                    return Err(format!(
                        "{name}.{} is stopped after a pause, and no replacement has run",
                        task.slot
                    ));
                }
            }
        }
        Ok(())
    }

    /// 30: a wanted task that answers stays a backend, unless its own backends are outdated and another replica serves.
    fn answering_tasks_are_backends(&self, pauses: &mut Pauses) -> Check {
        let state = &self.newest;
        for node in self.answering(pauses) {
            let is_down = state
                .node(node)
                .is_some_and(|node| node.status.state == NodeState::Down);
            let wanted = state.tasks_on(node).filter(|task| {
                (task.desired, task.status.state) == (TaskState::Running, TaskState::Running)
                    && !task.attachments.is_empty()
            });
            for task in wanted.filter(|_| is_down) {
                let is_backend = |task: &Task| state.endpoint(task) == Some(EndpointState::Live);
                let yields = skep_manager::testing::is_outdated(state, task)
                    && state.tasks_of(task.service).any(|other| is_backend(other));
                if !is_backend(task) && !yields {
                    return Err(format!("{} answers on {node}, and is no backend", task.id));
                }
                pauses.summary.served += 1;
            }
        }
        Ok(())
    }
}

/// Whether a task would be stopped although its node had never been silent, or is of a kind that cannot return.
fn has_other_reason(state: &State, task: &Task) -> bool {
    let (Some(service), Some(node)) = (
        state.service(task.service),
        task.node.and_then(|id| state.node(id)),
    ) else {
        return true;
    };
    let spec = &service.spec.task;
    let is_unwanted = match (task.slot, service.spec.mode) {
        (Slot::Replica(slot), Mode::Replicated { replicas }) => slot > replicas,
        _ => true,
    };
    is_unwanted
        || service.removed.is_some()
        || service.unfinished().is_some()
        || task.template != service.template
        || task.status.state != TaskState::Running
        || node.spec.availability.drains()
        || !spec
            .constraints
            .iter()
            .all(|constraint| constraint.met_by(node))
        || spec.restart.condition == RestartCondition::None
}

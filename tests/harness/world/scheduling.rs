//! Worlds with all faults and local volumes, in which services also have schedules, affinity rules and priorities.
//!
//! 22. A scheduled time starts at most one run.
//! 23. No task without a volume is placed against a required affinity rule.
//! 24. A pending task does not displace the same slot again and again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::plan::{Plan, check_affinity};
use skep_manager::state::{Change, Entry, RunStatus, State};
use skep_manager::testing::cron;
use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::Node;
use skep_proto::option::AffinityRule;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::WallTime;

use super::leader::{Kind, Leader};
use super::rng::Rng;
use super::{World, volumes};
use crate::builders::{self, MIB};
use crate::check::InvariantViolation;

/// Faults may take a freed place away a few times.
const MAX_DISPLACEMENTS: usize = 4;

/// A planted bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchedulingBug {
    /// A run is started for the time of the one before it.
    DoubleRun,
    /// The scheduler ignores affinity rules.
    IgnoresAffinity,
    /// A freed place goes back to a displaced service.
    PreemptionLoop,
}

/// What has happened so far.
#[derive(Default)]
pub(super) struct Oracle {
    bug: Option<SchedulingBug>,
    /// The number of the run for each scheduled time.
    runs: BTreeMap<(ServiceId, WallTime), u64>,
    /// The tasks that each pending task has displaced, by their name.
    displaced: BTreeMap<(TaskId, String), BTreeSet<TaskId>>,
}

/// Runs one such world. Returns how many runs were started and how many slots were displaced.
///
/// # Errors
/// The invariants that broke first.
pub fn simulate_with_scheduling(
    seed: u64,
    bug: Option<SchedulingBug>,
) -> Result<(usize, usize), Vec<InvariantViolation>> {
    let mut world = World::with_scheduling(seed, bug);
    world.simulate()?;
    Ok((
        world.scheduling.runs.len(),
        world.scheduling.displaced.len(),
    ))
}

/// Gives a new service some of the options.
pub(super) fn give(mut service: Arc<Service>, state: &State, rng: &mut Rng) -> Arc<Service> {
    if rng.in_thousand(250) {
        service = volumes::give(&service, rng);
    }
    let mut spec = ServiceSpec::clone(&service.spec);
    let mut label =
        |name: &str, value: &str| spec.labels.insert(format!("skep.{name}"), value.to_owned());
    if service.spec.mode.is_job() {
        label("schedule", "*/3 * * * * *");
        label(
            "schedule-overlap",
            ["forbid", "allow", "replace"][rng.index(3)],
        );
        label("max-run-time", ["2s", "5s"][rng.index(2)]);
    }
    if !service.spec.mode.is_global() && rng.in_thousand(500) {
        let rest = ["", "", ",by=node.labels.zone", ",preferred"][rng.index(4)];
        label(
            "affinity",
            &format!("{}=s{}{rest}", ["with", "away"][rng.index(2)], rng.below(4)),
        );
        label("placement-strategy", ["spread", "binpack"][rng.index(2)]);
    }
    label("priority", &rng.below(4).to_string());
    label("preempt", "lower");
    spec.task.reservations.memory = (300 + rng.below(500)) * MIB;
    if check_affinity(state, &spec, None).is_err() {
        spec.labels.remove("skep.affinity");
    }
    Arc::new(builders::service(service.id.bits(), spec))
}

/// Returns a required rule that keeps `task` off `node`. Only the tasks that `repels` accepts keep it away.
pub(crate) fn broken_rule(
    state: &State,
    task: &Task,
    node: &Node,
    repels: impl Fn(&Task) -> bool,
) -> Option<AffinityRule> {
    let name = &state.service(task.service)?.spec.name;
    let is_there = |rule: &AffinityRule, name: &str| {
        let tasks = state
            .service_named(name)
            .into_iter()
            .flat_map(|it| state.tasks_of(it.id));
        let tasks = tasks.filter(|it| {
            it.id != task.id && it.desired <= TaskState::Running && !it.status.state.ended()
        });
        let mut nodes = tasks
            .filter(|it| !rule.away || repels(it))
            .filter_map(|it| state.node(it.node?));
        nodes.any(|it| {
            rule.by.as_ref().map_or(it.id == node.id, |key| {
                key.of(it).is_some() && key.of(it) == key.of(node)
            })
        })
    };
    state
        .services()
        .filter(|it| it.removed.is_none())
        .find_map(|owner| {
            let rules = owner.spec.options().placement.affinity.iter();
            let found = rules.filter(|it| !it.preferred).find(|rule| {
                if owner.id == task.service {
                    rule.by.as_ref().is_some_and(|it| it.of(node).is_none())
                        || is_there(rule, &rule.service) == rule.away
                } else {
                    rule.away && rule.service == *name && is_there(rule, &owner.spec.name)
                }
            });
            found.cloned()
        })
}

fn displaces(task: &Task) -> bool {
    task.status.error.starts_with("taking the place of")
}

impl World {
    pub(super) fn with_scheduling(seed: u64, bug: Option<SchedulingBug>) -> Self {
        let mut world = Self::with_volumes(seed);
        (world.user.scheduling, world.scheduling.bug) = (true, bug);
        world
    }

    /// Once the faults have ended, the user suspends the jobs, so that the world comes to rest.
    pub(super) fn suspend_jobs(&mut self, number: u64, leader: &mut Leader) {
        if !self.user.scheduling || self.faults || leader.proposed(Kind::Jobs) {
            return;
        }
        let (state, now @ (time, wall)) = (self.state(number), self.time(number));
        let active = state.jobs().filter(|(_, job)| !job.suspended);
        let operations =
            active.filter_map(|(service, _)| cron::suspend(&state, service, true, now).unwrap());
        let operations = Vec::from_iter(operations);
        if !operations.is_empty() {
            let entry = Entry {
                time,
                wall,
                ..Entry::default()
            };
            self.propose(number, leader, entry.with(operations), Kind::Jobs);
        }
    }

    pub(super) fn plant_scheduling_bug(&self, entry: &mut Entry) {
        if let Some(Change::PutJob(_, job)) = entry.changes.first_mut()
            && self.scheduling.bug == Some(SchedulingBug::DoubleRun)
            && let [.., before, last] = &mut Arc::make_mut(job).runs[..]
        {
            last.scheduled = before.scheduled;
        }
    }

    /// Checks the placements of a plan for `state`, after planting the bug in it.
    pub(super) fn review_placements(&mut self, state: &State, plan: &mut Plan) {
        if !self.user.scheduling {
            return;
        }
        let mut placed = Vec::new();
        for change in &mut plan.changes {
            let Change::PutTask(task) = change else {
                continue;
            };
            let old = state.task(task.id);
            if task.node.is_none() || old.is_some_and(|it| it.node.is_some()) {
                continue;
            }
            match (self.scheduling.bug, old.filter(|it| displaces(it))) {
                (Some(SchedulingBug::IgnoresAffinity), _) => {
                    let wrong = state
                        .nodes()
                        .find(|it| broken_rule(state, task, it, |_| true).is_some());
                    Arc::make_mut(task).node = wrong.map(|it| it.id).or(task.node);
                }
                (Some(SchedulingBug::PreemptionLoop), Some(old)) => {
                    if let Some(other) = state
                        .pending()
                        .find(|it| old.status.error.contains(&name(state, it)))
                    {
                        *task = Arc::new(Task {
                            node: task.node,
                            status: task.status.clone(),
                            ..Task::clone(other)
                        });
                    }
                }
                _ => {}
            }
            placed.push(task.clone());
        }
        let mut after = state.draft();
        after.apply(
            state.applied() + 1,
            &plan.clone().into_entry(state.time(), WallTime::default()),
        );
        for task in placed {
            let node = task.node.and_then(|it| after.node(it)).unwrap();
            let spec = after.template(task.service, task.template).unwrap();
            if !spec.container.mounts.is_empty() {
                continue;
            }
            let broken = |state| {
                broken_rule(state, &task, node, |it| {
                    (it.service, it.slot) != (task.service, task.slot)
                })
            };
            // The same plan may go on to stop the task that it follows.
            if let Some(rule) = broken(&after).filter(|it| it.away || broken(state).is_some()) {
                self.note(
                    23,
                    Err(format!("{} is placed against {rule}", name(state, &task))),
                );
            }
        }
    }

    pub(super) fn check_scheduling(&mut self, before: &State, after: &State) {
        for (service, job) in after.jobs() {
            let started = job.runs.iter().filter(|it| it.status != RunStatus::Skipped);
            for (time, number) in started.filter_map(|it| Some((it.scheduled?, it.number))) {
                let first = *self
                    .scheduling
                    .runs
                    .entry((service.id, time))
                    .or_insert(number);
                if first != number {
                    self.note(
                        22,
                        Err(format!("runs {first} and {number} are both for {time:?}")),
                    );
                }
            }
        }
        for task in after.pending().filter(|it| displaces(it)) {
            let wanted = before.tasks().filter(|it| it.desired <= TaskState::Running);
            let stopped = wanted.filter(|it| {
                after
                    .task(it.id)
                    .is_some_and(|it| it.desired > TaskState::Running)
            });
            for other in stopped.filter(|it| {
                it.service != task.service && task.status.error.contains(&name(before, it))
            }) {
                let all = self
                    .scheduling
                    .displaced
                    .entry((task.id, name(before, other)))
                    .or_default();
                if all.insert(other.id) && all.len() > MAX_DISPLACEMENTS {
                    self.note(
                        24,
                        Err(format!(
                            "{} keeps displacing {}",
                            name(after, task),
                            name(before, other)
                        )),
                    );
                }
            }
        }
    }
}

fn name(state: &State, task: &Task) -> String {
    format!(
        "{}.{}",
        state.service(task.service).unwrap().spec.name,
        task.slot
    )
}

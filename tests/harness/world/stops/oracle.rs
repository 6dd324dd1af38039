//! 21. Unless forced, no combination of planned stops leaves a service with fewer healthy tasks than its settings allow,
//!     or stops a task whose replacement is known to be impossible.
//!
//! Healthy tasks are counted from the containers on the machines. A stop is judged when it is planned, and reported when
//! its container has exited. The settings allow as many slots without a healthy task as the update's parallelism, besides
//! those that cannot be expected to have one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_manager::plan::Plan;
use skep_manager::state::State;
use skep_manager::testing::volume_move;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::{Availability, Node, NodeState};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{FailureAction, RestartCondition, TaskSpec};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::WallTime;

use super::StopCounts;
use super::moves::volume_of;
use crate::check::Check;
use crate::world::program::Program;

/// Milliseconds for which the leader may not know that a container has exited.
const REPORT_DELAY: u64 = 1000;

/// What the containers did, and the stops that must not happen.
#[derive(Default)]
pub(super) struct Oracle {
    /// When each container was last seen running.
    last_seen: BTreeMap<TaskId, u64>,
    wrong: BTreeMap<TaskId, String>,
    pub(super) counts: StopCounts,
    /// The image of [`Program::Missing`] still cannot be pulled.
    pub(super) images_are_missing: bool,
}

impl Oracle {
    /// Fails if a container has exited that should not have been stopped.
    pub(super) fn observe(&mut self, running: &BTreeSet<TaskId>, now: u64) -> Check {
        self.last_seen.retain(|_, at| now - *at <= REPORT_DELAY);
        self.last_seen.extend(running.iter().map(|id| (*id, now)));
        let stopped = self.wrong.iter().find(|(id, _)| !running.contains(id));
        stopped.map_or(Ok(()), |(_, why)| Err(why.clone()))
    }

    /// Judges each stop of a working container in a plan for `before`.
    pub(super) fn review(
        &mut self,
        before: &State,
        plan: &Plan,
        rebooting: &BTreeSet<NodeId>,
        now: u64,
    ) {
        if plan.changes.is_empty() {
            return;
        }
        let mut after = before.clone();
        let entry = plan.clone().into_entry(before.time(), WallTime::default());
        after.apply(before.applied() + 1, &entry);
        let is_stopped = |task: &&Arc<Task>| {
            (task.status.state, task.desired) == (TaskState::Running, TaskState::Running)
                && self.last_seen.contains_key(&task.id)
                && after.task(task.id).is_some_and(|it| !is_wanted(it))
        };
        for task in before.tasks().filter(is_stopped) {
            let Some(service) = after.service(task.service) else {
                continue;
            };
            let stop = Stop {
                states: [before, &after],
                service,
                task,
                last_seen: &self.last_seen,
                rebooting,
                images_are_missing: self.images_are_missing,
            };
            let cause = stop.cause();
            *self.counts.entry(cause.name()).or_default() += 1;
            if let Err(why) = stop.judge(cause) {
                let (name, cause) = (&service.spec.name, cause.name());
                let why = format!("at {now} ms, {cause} stopped {name}.{}: {why}", task.slot);
                self.wrong
                    .insert(task.id, format!("{why}\n{}", stop.describe()));
            }
        }
    }
}

fn is_wanted(task: &Task) -> bool {
    task.desired <= TaskState::Running
}

/// Why a task is stopped, as far as the states show it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Forced,
    Reboot,
    ScaleDown,
    VolumeMove,
    Drain,
    Update,
    Move,
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Self::Forced => "force",
            Self::Reboot => "reboot",
            Self::ScaleDown => "scale-down",
            Self::VolumeMove => "volume move",
            Self::Drain => "drain",
            Self::Update => "update",
            Self::Move => "rebalance",
        }
    }
}

/// One planned stop.
struct Stop<'a> {
    /// Before and after the plan.
    states: [&'a State; 2],
    service: &'a Service,
    task: &'a Task,
    last_seen: &'a BTreeMap<TaskId, u64>,
    rebooting: &'a BTreeSet<NodeId>,
    images_are_missing: bool,
}

impl Stop<'_> {
    fn cause(&self) -> Cause {
        let ([before, after], task) = (self.states, self.task);
        let Some(node) = task.node.and_then(|id| after.node(id)) else {
            return Cause::Forced;
        };
        let volume = volume_of(before, task).unwrap_or_default();
        let mut moves = volume_move::all(before).iter();
        let is_global = self.service.spec.mode.is_global();
        if self.rebooting.contains(&node.id) || node.status.state == NodeState::Down {
            Cause::Reboot
        } else if node.spec.availability == Availability::Drain
            || is_global && node.spec.availability.drains()
        {
            Cause::Forced
        } else if !self.slots().contains(&task.slot) {
            Cause::ScaleDown
        } else if moves.any(|it| it.phase.holds_tasks() && it.has(&volume)) {
            Cause::VolumeMove
        } else if self
            .replacement()
            .is_some_and(|it| it.template != task.template)
        {
            Cause::Update
        } else if node.spec.availability == Availability::Surge {
            Cause::Drain
        } else {
            Cause::Move
        }
    }

    fn judge(&self, cause: Cause) -> Check {
        // A global task that an update has skipped is replaced as soon as its node takes tasks again.
        let catches_up = self.service.spec.mode.is_global() && self.updates().next().is_none();
        let is_replaced = cause != Cause::ScaleDown && self.serves(self.task.slot);
        if matches!(cause, Cause::Forced | Cause::Reboot) || is_replaced || catches_up {
            return Ok(());
        }
        if cause != Cause::ScaleDown {
            self.can_be_replaced(cause)?;
        }
        let [_, after] = self.states;
        let tasks = after.tasks_of(self.service.id);
        let serving = tasks.filter(|it| self.is_serving(it)).map(|it| it.slot);
        let mut healthy = serving.collect::<BTreeSet<Slot>>().len();
        let slots = self.slots();
        let expected = slots.iter().filter(|it| !self.is_excused(**it, cause));
        let mut minimum = expected.count();
        if cause == Cause::ScaleDown {
            // Other stops of the same plan are judged by themselves.
            healthy += slots.iter().filter(|it| self.loses_task(**it)).count();
        } else {
            minimum = minimum.saturating_sub(self.parallelism());
        }
        if healthy < minimum {
            return Err(format!(
                "{healthy} healthy tasks are left of at least {minimum}"
            ));
        }
        Ok(())
    }

    fn can_be_replaced(&self, cause: Cause) -> Check {
        let [_, after] = self.states;
        let spec = self.replacement();
        let Some(spec) = spec.and_then(|it| after.template(it.service, it.template)) else {
            return Err("nothing replaces it".to_owned());
        };
        if !after.nodes().any(|node| self.could_run(spec, node)) {
            return Err("no node can run its replacement".to_owned());
        }
        let tolerates = |it: &Update| {
            it.config.failure_action == FailureAction::Continue
                || it.config.max_failure_millionths > 0
        };
        let is_missing = self.images_are_missing && Program::of(spec) == Some(Program::Missing);
        if is_missing && cause == Cause::Update && !self.updates().any(tolerates) {
            return Err("the image of its replacement is missing".to_owned());
        }
        Ok(())
    }

    /// Whether a node has room for the replacement once the tasks that are told to stop have stopped.
    fn could_run(&self, spec: &TaskSpec, node: &Node) -> bool {
        let [before, after] = self.states;
        if self
            .replacement()
            .is_some_and(|it| it.node == Some(node.id))
        {
            return true;
        }
        let stays = |task: &&Arc<Task>| {
            let task = after.task(task.id);
            task.is_some_and(|it| is_wanted(it) && !it.status.state.ended())
        };
        let staying = || before.tasks_on(node.id).filter(stays);
        let specs = staying().filter_map(|it| before.template(it.service, it.template));
        let reserved: u64 = specs.map(|it| it.reservations.memory).sum();
        let own = staying().filter(|it| it.service == self.service.id).count();
        node.status.state == NodeState::Up
            && node.spec.availability == Availability::Active
            && !matches!(self.task.slot, Slot::Node(home) if home != node.id)
            && spec.constraints.iter().all(|it| it.met_by(node))
            && reserved + spec.reservations.memory <= node.description.resources.memory
            && spec.max_per_node.is_none_or(|max| own < max as usize)
    }

    fn replacement(&self) -> Option<&Arc<Task>> {
        let mut tasks = self.states[1].tasks_in(self.service.id, self.task.slot);
        tasks.find(|it| is_wanted(it))
    }

    fn slots(&self) -> Vec<Slot> {
        if let Some(replicas) = self.service.spec.mode.replicas() {
            return (1..=replicas).map(Slot::Replica).collect();
        }
        let nodes = self.states[1].nodes().filter(|it| {
            let is_active = it.spec.availability == Availability::Active;
            is_active && it.status.state == NodeState::Up
        });
        nodes.map(|it| Slot::Node(it.id)).collect()
    }

    fn updates(&self) -> impl Iterator<Item = &Update> {
        let services = self
            .states
            .iter()
            .filter_map(|it| it.service(self.service.id));
        services.filter_map(|it| it.unfinished())
    }

    fn parallelism(&self) -> usize {
        let of = |state: &&State| {
            let service = state.service(self.service.id)?;
            let config = service
                .unfinished()
                .map_or(&service.spec.update, |it| &it.config);
            Some(match config.parallelism {
                0 => usize::MAX,
                some => some as usize,
            })
        };
        self.states.iter().filter_map(of).max().unwrap_or(1)
    }

    fn is_serving(&self, task: &Task) -> bool {
        is_wanted(task) && !task.status.state.ended() && self.last_seen.contains_key(&task.id)
    }

    fn serves(&self, slot: Slot) -> bool {
        let mut tasks = self.states[1].tasks_in(self.service.id, slot);
        tasks.any(|it| self.is_serving(it))
    }

    fn loses_task(&self, slot: Slot) -> bool {
        let mut tasks = self.states[0].tasks_in(self.service.id, slot);
        !self.serves(slot) && tasks.any(|it| self.is_serving(it))
    }

    /// Whether a slot has no healthy task, and waiting would not give it one.
    fn is_excused(&self, slot: Slot, cause: Cause) -> bool {
        if self.serves(slot) || self.loses_task(slot) {
            return false;
        }
        let has_failed = self.updates().any(|it| it.failed.contains(&slot));
        let is_hopeless = |state: &&State| {
            let tasks = state.tasks_in(self.service.id, slot);
            tasks.filter(|it| is_wanted(it)).all(|task| {
                let spec = state.template(task.service, task.template);
                let once = spec.is_some_and(|it| it.restart.condition == RestartCondition::None);
                let ended = task.status.state.ended();
                let crashes = ended || task.start_at.is_some();
                task.node.is_none() && !task.status.error.is_empty()
                    || ended && once
                    || crashes && !matches!(cause, Cause::Update | Cause::ScaleDown)
            })
        };
        has_failed && cause != Cause::ScaleDown || self.states.iter().any(is_hopeless)
    }

    fn describe(&self) -> String {
        let describe = |state: &State| {
            let tasks = state.tasks_of(self.service.id);
            let tasks = tasks.filter(|it| is_wanted(it) || !it.status.state.ended());
            let lines = tasks.map(|it| {
                let (status, node) = (&it.status, it.node.map(NodeId::bits));
                format!(
                    "  slot {} of template {} on {node:?}: {}, desired {} {}\n",
                    it.slot, it.template, status.state, it.desired, status.error
                )
            });
            lines.collect::<Vec<_>>().concat()
        };
        let [before, after] = self.states.map(describe);
        format!("before:\n{before}after:\n{after}{:?}", self.service.update)
    }
}

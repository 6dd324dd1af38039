//! The services that a stop takes down or below their minimum, and whether a move or a wait avoids that. Pure.

use std::collections::BTreeSet;

use skep_proto::drill::MINIMUM;
use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::node::Availability;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};

use super::{Cost, Effect, Kind, Review, listed};
use crate::plan::drain::predict_drain;
use crate::plan::rebalance::{self, NoMove};
use crate::plan::{silent_peers, standby_copy, task_counts, volume_home};
use crate::state::{State, Stop};

fn serves(state: &State, task: &Task) -> bool {
    task.desired == TaskState::Running && state.serving(task).is_reachable()
}

/// Counts the slots of a service with a task that serves, and is to go on serving, on one of these nodes.
pub(crate) fn serving_slots(
    state: &State,
    service: ServiceId,
    counts: &dyn Fn(NodeId) -> bool,
) -> u32 {
    let tasks = state
        .tasks_of(service)
        .filter(|task| task.node.is_some_and(counts) && serves(state, task));
    let slots = BTreeSet::from_iter(tasks.map(|task| task.slot));
    u32::try_from(slots.len()).unwrap_or(u32::MAX)
}

/// Says so if a service cannot do with `left` of its tasks.
pub(crate) fn below_minimum(service: &Service, left: u32, of: u32) -> Option<String> {
    let name = &service.spec.name;
    let minimum = service.spec.labels.get(MINIMUM).map_or("1", String::as_str);
    let Ok(minimum) = minimum.parse::<u32>() else {
        return Some(format!(
            "service \"{name}\" has the label {MINIMUM}={minimum}, which is not a number"
        ));
    };
    (left < minimum).then(|| {
        format!(
            "service \"{name}\" would be left with {left} of {of} tasks, and its minimum is {minimum}: scale it, or \
             allow it with: skep service update --label-add {MINIMUM}={left} {name}"
        )
    })
}

impl Review<'_> {
    /// The replacements of the node's tasks may not reach a service on a silent node.
    pub(super) fn silent_peers(&mut self) {
        let state = self.state;
        let replicas = state
            .tasks_on(self.node.id)
            .filter(|task| volume_home::is_live(task) && matches!(task.slot, Slot::Replica(_)));
        let ids = BTreeSet::from_iter(replicas.map(|task| task.service));
        for text in ids
            .into_iter()
            .filter_map(|id| silent_peers::warning(state, state.service(id)?))
        {
            self.add(Kind::Service, Effect::Warn, text);
        }
    }

    pub(super) fn services(&mut self) {
        if self.drains() {
            return self.unplaced();
        }

        // A service whose task has been moved still counts, because the new task may fail.
        let state = self.state;
        let turn = state.turn(self.node.id).filter(|turn| turn.is_active());
        let here = state
            .tasks_on(self.node.id)
            .filter(|task| serves(state, task));
        let mut ids = BTreeSet::from_iter(here.map(|task| task.service));
        ids.extend(turn.iter().flat_map(|turn| turn.moves.keys()));

        for service in ids.into_iter().filter_map(|id| state.service(id)) {
            if service.removed.is_some() || service.spec.mode.is_job() {
                continue;
            }
            let left = serving_slots(state, service.id, &|node| self.stays(node));
            let cost = if self.stop == Stop::Reboot {
                self.in_reboot(
                    service,
                    left,
                    turn.and_then(|turn| turn.moves.get(&service.id).copied()),
                )
            } else {
                let all = serving_slots(state, service.id, &|_| true);
                below_minimum(service, left, all).map(|text| (Effect::Refuse, text))
            };
            if let Some((effect, text)) = cost {
                let here = state
                    .tasks_on(self.node.id)
                    .filter(|task| task.service == service.id);
                let mut volumes = here.flat_map(|task| state.volumes_of(task.id));
                let has_standby =
                    |name: &&String| standby_copy::active(state).any(|copy| copy.has(name));
                self.costs.push(Cost {
                    volume: volumes.find(has_standby).cloned(),
                    ..Cost::new(Kind::Service, effect, text)
                });
            }
        }
    }

    /// `moved` is the last task of the service that this node's turn has tried to move.
    fn in_reboot(
        &self,
        service: &Service,
        left: u32,
        moved: Option<TaskId>,
    ) -> Option<(Effect, String)> {
        let state = self.state;
        let name = &service.spec.name;
        // A minimum of 0 allows drills. It is no reason for an outage that a move avoids.
        let minimum = service
            .spec
            .labels
            .get(MINIMUM)
            .and_then(|text| text.parse().ok());
        let minimum = minimum
            .unwrap_or(1_u32)
            .max(1)
            .min(task_counts(state, service).desired);

        // A move includes the monitor time of its new task.
        let moving = format!("moving a task of {name} to another node");
        if service.rebalance.is_some() && (moved.is_some() || left < minimum) {
            return Some((Effect::Moving, moving));
        }
        if left >= minimum {
            return None;
        }

        let loss = if left == 0 {
            format!("{name} runs only here")
        } else {
            format!("{name} would be left with {left} of its minimum of {minimum} tasks")
        };
        let is_updated = service.updating().is_some();
        if !is_updated
            && moved
                .and_then(|task| state.task(task))
                .is_some_and(|task| serves(state, task))
        {
            return Some((
                Effect::Refuse,
                format!(
                    "no task of {name} has started on another node; see: skep service ps {name}"
                ),
            ));
        }

        let planned = if self.with_image_volumes.contains(&service.id) {
            Err(NoMove::Never("its tasks have an anonymous volume"))
        } else {
            rebalance::move_off(state, service, self.node)
        };
        Some(match planned {
            Ok(planned) => (Effect::Move(planned), moving),
            Err(_) if self.expects_others(service, left) => (
                Effect::Wait,
                format!("{loss} until its tasks on other nodes serve; see: skep service ps {name}"),
            ),
            Err(NoMove::Never(reason)) => (
                Effect::Warn,
                format!(
                    "{loss}, and its task stops with the node; it cannot move, because {reason}"
                ),
            ),
            Err(NoMove::NotNow(reason)) => {
                let passes = is_updated
                    || !service.moving.is_empty()
                    || self.node.spec.availability.drains()
                    || state
                        .active_turn()
                        .is_some_and(|turn| turn.node != self.node.id);
                let effect = if passes { Effect::Wait } else { Effect::Refuse };
                (effect, format!("{loss}, and cannot move now: {reason}"))
            }
        })
    }

    /// Whether more than `left` slots belong on other nodes: their tasks start, are being replaced, or wait for their node.
    fn expects_others(&self, service: &Service, left: u32) -> bool {
        let state = self.state;
        let is_elsewhere = |task: &Task| task.node.is_some_and(|node| node != self.node.id);
        let is_expected = |task: &Task| {
            let mut slot = state.tasks_in(service.id, task.slot);
            is_elsewhere(task)
                || task.node.is_none()
                    && slot.any(|earlier| is_elsewhere(earlier) && !earlier.status.state.ended())
        };
        let expected = state
            .tasks_of(service.id)
            .filter(|task| volume_home::is_live(task) && is_expected(task));
        let slots = BTreeSet::from_iter(expected.map(|task| task.slot));
        u32::try_from(slots.len()).unwrap_or(u32::MAX) > left
    }

    /// A drain replaces tasks at the pace of an update, so it costs only those that fit on no other node.
    fn unplaced(&mut self) {
        let state = self.state;
        let predict = |availability| {
            predict_drain(
                state,
                self.facts.liveness,
                self.facts.conditions.now,
                self.node.id,
                availability,
            )
        };
        // Those that wait for their data have a cost of their own.
        let tied = state
            .tasks_on(self.node.id)
            .filter(|task| volume_home::is_live(task) && volume_home::waits_for(state, task));
        let tied = BTreeSet::from_iter(tied.map(|task| self.task_name(task)));
        let mut unplaced = predict(Availability::Surge).unplaced;
        unplaced.retain(|(name, _)| !tied.contains(name));
        let Some((_, why)) = unplaced.first() else {
            return;
        };

        let mut displaced = predict(Availability::Drain).displaced;
        displaced.sort();
        let why = if displaced.is_empty() {
            why.clone()
        } else {
            format!(
                "{why}; displacing {} would leave too few tasks running",
                listed(&displaced)
            )
        };
        let names = Vec::from_iter(unplaced.iter().map(|(name, _)| name.clone()));
        let text = format!("{} could not be rescheduled, {why}", listed(&names));
        self.refuse(
            Kind::Service,
            text,
            "add capacity, or use --force to stop them anyway",
        );
    }
}

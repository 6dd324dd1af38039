//! Whether the replacement of a task would find a node. Pure.

use std::collections::BTreeMap;

use skep_proto::ids::TaskId;
use skep_proto::image::BUILT_IN;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::{TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::WallTime;

use super::{Guard, Refusal, settings, victims};
use crate::plan::suitability::{self, Unfit};
use crate::plan::{PullProgress, data, filter, volume_home};
use crate::state::{Change, Entry, State};

impl Guard<'_> {
    /// An update may stop a task at once only if the new one fits on the same node. Other tasks may take a place elsewhere
    /// first.
    pub(in crate::plan) fn check_place_for_update(
        &self,
        service: &Service,
        old: &Task,
    ) -> Result<(), Refusal> {
        let state = self.state;
        let Some(node) = old.node.and_then(|id| state.node(id)) else {
            return Ok(());
        };
        if unfit(state, service, old.slot, node).is_none() {
            return Ok(());
        }
        let tasks = state
            .tasks_on(node.id)
            .filter(|it| !it.status.state.ended());
        let ending = tasks.filter(|it| it.id == old.id || it.desired > TaskState::Running);
        let later = without(state, ending.map(|it| it.id));
        let Some(reason) = unfit(&later, service, old.slot, node) else {
            return Ok(());
        };
        let is_global = matches!(old.slot, Slot::Node(_));
        if is_global && !suitability::takes_tasks(node) {
            return Err(Refusal::NodeFault);
        }
        let turned_away = BTreeMap::from([(reason, 1)]);
        let elsewhere = if is_global || volume_home::waits_for(state, old) {
            Err(Refusal::NoPlace(suitability::explain(&turned_away)))
        } else {
            self.check_other_nodes(service, &service.spec.task, old, turned_away)
        };
        match elsewhere {
            Err(_) if self.can_displace(&later, service, node) => Ok(()),
            Err(refusal) if !self.can_displace_beside(service, old) => Err(refusal),
            _ => Err(Refusal::Unprepared),
        }
    }

    /// Whether the new task of an update would fit on `node` in the state `later`, by displacing others if need be.
    fn can_displace(&self, later: &State, service: &Service, node: &Node) -> bool {
        self.starts_tasks(node.id)
            && victims::has_place(
                Guard::new(self.state, self.conditions),
                later,
                service,
                node,
            )
    }

    /// Whether the new task of an update can displace others while `old` goes on running.
    fn can_displace_beside(&self, service: &Service, old: &Task) -> bool {
        let state = self.state;
        if !victims::preempts(state, service.id) {
            return false;
        }
        let is_bound = matches!(old.slot, Slot::Node(_)) || data::writes(state, old);
        state
            .nodes()
            .filter(|node| !is_bound || Some(node.id) == old.node)
            .any(|node| self.can_displace(state, service, node))
    }

    /// Whether the new task of an update would fit on the node of `old`, but only without it. A start-first update rather
    /// displaces other tasks, if it may.
    pub(in crate::plan) fn needs_place_of(&self, service: &Service, old: &Task) -> bool {
        let starts_first = settings(service).order == UpdateOrder::StartFirst;
        if starts_first && self.can_displace_beside(service, old) {
            return false;
        }
        let node = old.node.and_then(|id| self.state.node(id));
        node.is_some_and(|node| {
            let later = without(self.state, [old.id].into_iter());
            unfit(self.state, service, old.slot, node).is_some()
                && (unfit(&later, service, old.slot, node).is_none()
                    || self.can_displace(&later, service, node))
        })
    }

    /// Whether a pending task of the newest spec is about to get a node. Its error is that of an earlier pass.
    pub(super) fn places_new_task(&self, service: &Service) -> bool {
        let state = self.state;
        let mut tasks = state.tasks_of(service.id);
        let new = tasks.find(|it| {
            it.node.is_none() && it.template == service.template && it.desired <= TaskState::Running
        });
        new.is_some_and(|new| {
            state
                .nodes()
                .any(|it| unfit(state, service, new.slot, it).is_none())
        })
    }

    /// Refuses if no node other than that of `old` takes a task with this spec.
    pub(super) fn check_other_nodes(
        &self,
        service: &Service,
        spec: &TaskSpec,
        old: &Task,
        mut turned_away: BTreeMap<Unfit, usize>,
    ) -> Result<(), Refusal> {
        for node in self.state.nodes().filter(|it| Some(it.id) != old.node) {
            let leaves = (!self.starts_tasks(node.id)).then_some(Unfit::NotUp);
            match leaves.or_else(|| filter::unfit(self.state, service, spec, node)) {
                Some(unfit) => filter::count(&mut turned_away, unfit),
                None => return Ok(()),
            }
        }
        Err(Refusal::NoPlace(suitability::explain(&turned_away)))
    }

    /// Refuses until another node that takes the task has pulled its image, unless nodes can fetch that from each other.
    pub(super) fn check_image(
        &self,
        service: &Service,
        (template, spec): (u64, &TaskSpec),
        old: &Task,
    ) -> Result<(), Refusal> {
        let Some(pulls) = self.conditions.pulls.filter(|_| is_unresolved(spec)) else {
            return Ok(());
        };
        let others = self
            .state
            .nodes()
            .filter(|it| Some(it.id) != old.node && self.starts_tasks(it.id));
        let fit = others.filter(|it| filter::unfit(self.state, service, spec, it).is_none());
        let mut progress = fit.map(|it| pulls.ask(service.id, template, it));
        match progress.find(|it| !matches!(it, Some(PullProgress::Failed(_)))) {
            Some(Some(PullProgress::Done)) => Ok(()),
            _ => Err(Refusal::NoImage),
        }
    }
}

/// Whether each node has to find the image by its name.
pub(super) fn is_unresolved(spec: &TaskSpec) -> bool {
    let image = &spec.container.image;
    image.digest.is_none() && image.name != BUILT_IN
}

/// Why the node of a slot's current task would refuse a task with the service's newest spec.
fn unfit(state: &State, service: &Service, slot: Slot, node: &Node) -> Option<Unfit> {
    if volume_home::has_record(state, service, slot) {
        return filter::unfit_with_data(state, service, &service.spec.task, node);
    }
    filter::unfit(state, service, &service.spec.task, node)
}

/// The state once these tasks have stopped.
fn without(state: &State, tasks: impl Iterator<Item = TaskId>) -> State {
    let changes = tasks.map(|task| Change::Observed {
        task,
        status: TaskStatus::of(TaskState::Shutdown, WallTime::default()),
    });
    let entry = Entry {
        time: state.time(),
        changes: changes.collect(),
        ..Entry::default()
    };
    let mut later = state.draft();
    later.apply(state.applied().saturating_add(1), &entry);
    later
}

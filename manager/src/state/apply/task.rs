//! Applies task changes and ensures that task states only advance. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level::Feature;
use skep_proto::node::{Availability, NodeState};
use skep_proto::spec::{TaskSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};

use super::check_version;
use crate::state::volumes::Binding;
use crate::state::{
    ApplyError, Change, Entry, FAILURES_KEPT, Holder, Mark, RESTARTS_KEPT, Restarts, STEADY_AFTER,
    State, TaskTimes, VolumeUser, local_endpoint, slot_volumes,
};

impl State {
    pub(super) fn put_task(&mut self, task: &Arc<Task>) -> Result<(), ApplyError> {
        let old = self.task(task.id).cloned();
        check_version(
            || name(task.id),
            task.version,
            old.as_ref().map(|old| old.version),
        )?;
        let Some(spec) = self.template(task.service, task.template).cloned() else {
            return Err(ApplyError::Missing {
                object: format!("the service or spec of task {}", task.id),
            });
        };
        match old.as_deref() {
            Some(old) => check_transition(self.as_kept(old, task)?.as_ref(), task)?,
            None => self.check_slot(task)?,
        }
        for at in &task.attachments {
            self.check_address(at.network, at.address, Some(Holder::Task(task.id)))?;
        }
        if let Some(node) = task
            .node
            .filter(|_| old.as_ref().is_none_or(|old| old.node.is_none()))
        {
            self.check_space(task, node, &spec)?;
        }
        if old.is_none() && task.start_at.is_some() {
            self.note_restart(task);
        }
        self.replace_task(old.as_ref(), Task::clone(task));
        Ok(())
    }

    /// Refuses a placement from a plan that was made before a choice, a restore or a promotion gave the task's slot a copy on
    /// another node. The task would make the old copy current again, or start without its data.
    pub(super) fn check_placement(&self, change: &Change, entry: &Entry) -> Result<(), ApplyError> {
        let Change::PutTask(task) = change else {
            return Ok(());
        };
        let is_new = self.task(task.id).is_none_or(|old| old.node.is_none());
        let placed = task.node.filter(|_| is_new && self.has(Feature::SlotData));
        let Some((node, service)) = placed.zip(self.service(task.service)) else {
            return Ok(());
        };

        let is_newer = |binding: &Binding| {
            // A truncated plan does not say which state it has seen, so only its return to the old copy is refused.
            let may_be_stale = entry.looked.is_some() || binding.previous == Some(node);
            may_be_stale && binding.node != node && binding.generation > self.meta.looked
        };
        let volumes = slot_volumes::owned_by_task(self, task);
        let mut records = volumes
            .iter()
            .filter_map(|volume| self.volume(&volume.name));
        let user = || VolumeUser::new(&service.spec.name, task.slot);
        if records.any(|record| record.users.get(&user()).is_some_and(is_newer)) {
            let reason = "another copy of its volume has just become current";
            return Err(ApplyError::NodeRefuses { node, reason });
        }
        Ok(())
    }

    /// `old` with the slot and task spec of `new`, where it may take them without a new container: a lower slot when its
    /// own is scaled away, and the task spec in force when only the constraints differ.
    fn as_kept<'a>(&self, old: &'a Task, new: &Task) -> Result<Cow<'a, Task>, ApplyError> {
        let mut kept = Cow::Borrowed(old);
        let differs = (old.slot, old.template) != (new.slot, new.template);
        let Some(service) = self.services.get(&old.service).filter(|_| differs) else {
            return Ok(kept);
        };
        let last = service.spec.mode.replicas().map(Slot::Replica);
        if last.is_some_and(|last| new.slot <= last && last < old.slot) {
            self.check_slot(new)?;
            kept.to_mut().slot = new.slot;
        }
        let specs = service
            .templates
            .get(&old.template)
            .zip(service.templates.get(&new.template));
        if new.template == service.template
            && specs.is_some_and(|(old, new)| old.differs_only_in_constraints(new))
        {
            kept.to_mut().template = new.template;
        }
        Ok(kept)
    }

    /// Checks that a slot has at most one task that should run. The exceptions are a task that stops once its
    /// replacement runs, and a task with the new spec during a start-first update.
    fn check_slot(&self, task: &Task) -> Result<(), ApplyError> {
        let wanted = |task: &Task| task.desired <= TaskState::Running;
        let others = self.tasks_in(task.service, task.slot);
        let others: Vec<_> = others
            .filter(|other| wanted(other) && !self.gives_way(other))
            .collect();
        let beside = match others.as_slice() {
            [] => return Ok(()),
            [only] => only.template != task.template && self.starts_first(task),
            _ => false,
        };
        if wanted(task) && !beside {
            return Err(ApplyError::SlotTaken {
                slot: task.slot.to_string(),
            });
        }
        Ok(())
    }

    fn starts_first(&self, new: &Task) -> bool {
        let service = self.services.get(&new.service);
        service.is_some_and(|service| {
            let update = service.unfinished();
            new.template == service.template
                && update.is_some_and(|update| update.config.order == UpdateOrder::StartFirst)
        })
    }

    /// Checks that the node is up, is active and has enough free resources for the task. A paused node still takes the
    /// tasks whose data it has.
    fn check_space(&self, task: &Task, id: NodeId, spec: &TaskSpec) -> Result<(), ApplyError> {
        let refuses = |reason| Err(ApplyError::NodeRefuses { node: id, reason });
        let Some(node) = self.nodes.get(&id) else {
            return refuses("it does not exist");
        };
        if node.status.state != NodeState::Up {
            return refuses("it is not up");
        }
        let resumes = node.spec.availability == Availability::Pause && self.has_data_for(task, id);
        if node.spec.availability != Availability::Active && !resumes {
            return refuses("it is not active");
        }
        let free = node.description.resources.less(self.load_of(id).reserved);
        if !free.holds(spec.reservations) {
            return refuses("insufficient resources");
        }
        let lacks = |(kind, amount): (&String, &u64)| {
            let has = node.description.generic.get(kind).copied();
            let free = has
                .unwrap_or_default()
                .saturating_sub(self.generic_taken(id, kind));
            free < *amount
        };
        if spec.generic.iter().any(lacks) {
            return refuses("insufficient generic resources");
        }
        Ok(())
    }

    pub(super) fn set_desired(&mut self, id: TaskId, desired: TaskState) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        let mut task = Task::clone(&old);
        task.desired = desired;
        if desired == TaskState::Running && self.can_return(&old) {
            return self.take_back(&old, task);
        }
        if desired < old.desired {
            return Err(ApplyError::Backwards {
                task: id,
                from: old.desired,
                to: desired,
            });
        }
        self.replace_task(Some(&old), task);
        Ok(())
    }

    /// Whether a task that was lost with its node may be desired to run again: nothing has signalled it, and its data is
    /// still its slot's. This is the one case in which a desired state moves back.
    pub(crate) fn can_return(&self, task: &Task) -> bool {
        let times = self.times(task.id);
        times.lost
            && !times.drained
            && (task.status.state, task.desired) == (TaskState::Running, TaskState::Shutdown)
            && task.lease_end.is_none()
            && self.rules().lets_lost_tasks_return()
            && !self.has_run_since(task)
            && self.has_current_volumes(task)
    }

    fn take_back(&mut self, old: &Task, task: Task) -> Result<(), ApplyError> {
        self.check_slot(&task)?;
        let times = TaskTimes {
            stopping: None,
            lost: false,
            ..self.times(task.id)
        };
        self.write_task(Some(old), task, times);
        Ok(())
    }

    /// Stops a task that should run, unless it has ended.
    pub(in crate::state) fn shut_down(&mut self, id: TaskId) {
        let live = |it: &&Arc<Task>| it.desired <= TaskState::Running && !it.status.state.ended();
        if let Some(old) = self.task(id).filter(live).cloned() {
            let mut task = Task::clone(&old);
            task.desired = TaskState::Shutdown;
            self.replace_task(Some(&old), task);
        }
    }

    pub(super) fn replaced(&mut self, id: TaskId, revision: u64) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        if !self.accepts_replaced(&old, revision) {
            return Err(ApplyError::NotReplaced { task: id, revision });
        }
        self.set_desired(id, TaskState::Shutdown.max(old.desired))
    }

    /// Whether the update to `revision` is in force, and either goes on in the slot of `old` or has a successor running there.
    pub(crate) fn accepts_replaced(&self, old: &Task, revision: u64) -> bool {
        let service = self.services.get(&old.service);
        let update = service.and_then(|service| service.update.as_ref());
        let goes_on = update.is_some_and(|update| {
            let given_up = update.replacing.contains(&old.slot);
            let lost_nothing = given_up || old.status.state != TaskState::Running;
            update.state.goes_on() && lost_nothing
        });
        let leads_to = update.map_or(0, |update| update.to);
        leads_to == revision && (goes_on || self.successor_runs(old))
    }

    /// Returns whether a valid replacement is running in the slot of `old`: a task with the current template or that of
    /// `old`, or any task if `old` is being replaced for a drain.
    fn successor_runs(&self, old: &Task) -> bool {
        let in_force = self.services.get(&old.service).map(|it| it.template);
        let gives_way = self.gives_way(old);
        self.tasks_in(old.service, old.slot).any(|task| {
            let runs =
                (task.status.state, task.desired) == (TaskState::Running, TaskState::Running);
            let fits =
                gives_way || task.template == old.template || Some(task.template) == in_force;
            task.id != old.id && runs && fits && !self.gives_way(task)
        })
    }

    pub(super) fn observe(&mut self, id: TaskId, status: &TaskStatus) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        if status.state < old.status.state || status.state == TaskState::Remove {
            return Err(ApplyError::Backwards {
                task: id,
                from: old.status.state,
                to: status.state,
            });
        }
        if old.status == *status {
            return Ok(());
        }
        if old.status.state.ended() {
            return Err(ApplyError::SetOnce {
                object: name(id),
                what: "the final status",
            });
        }
        let mut task = Task::clone(&old);
        task.status = status.clone();
        self.replace_task(Some(&old), task);
        Ok(())
    }

    pub(super) fn drained(&mut self, id: TaskId) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        if old.desired <= TaskState::Running {
            return Err(ApplyError::NotEnded {
                task: id,
                state: old.status.state,
            });
        }
        let times = TaskTimes {
            drained: true,
            ..self.times(id)
        };
        self.write_task(Some(&old), Task::clone(&old), times);
        if times.lost {
            // It was a live backend until now.
            for at in &old.attachments {
                self.touch(at.network);
            }
        }
        Ok(())
    }

    pub(super) fn release(&mut self, id: TaskId) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        if !old.status.state.ended() {
            return Err(ApplyError::NotEnded {
                task: id,
                state: old.status.state,
            });
        }
        let mut task = Task::clone(&old);
        task.attachments.clear();
        self.replace_task(Some(&old), task);
        Ok(())
    }

    pub(super) fn delete_task(&mut self, id: TaskId, version: u64) -> Result<(), ApplyError> {
        let old = self.found(id)?;
        check_version(|| name(id), version, Some(old.version))?;
        if old.node.is_some() && !old.status.state.ended() {
            return Err(ApplyError::NotEnded {
                task: id,
                state: old.status.state,
            });
        }
        self.index_task(id, None);
        self.leases.remove(&id);
        self.index.strays.remove(&id);
        self.touch_endpoints(Some(&old), None);
        if self.tasks_in(old.service, old.slot).next().is_none() {
            self.restarts.remove(&(old.service, old.slot));
        }
        self.mark(Mark::Slot(old.service, old.slot));
        Ok(())
    }

    fn found(&self, id: TaskId) -> Result<Arc<Task>, ApplyError> {
        let found = self.task(id).cloned();
        found.ok_or_else(|| ApplyError::Missing { object: name(id) })
    }

    fn replace_task(&mut self, old: Option<&Arc<Task>>, task: Task) {
        let mut times = old.map_or_else(TaskTimes::default, |old| self.times(old.id));
        let now = self.meta.time;
        if task.desired > TaskState::Running && times.stopping.is_none() {
            times.stopping = Some(now);
            let node = task.node.and_then(|id| self.nodes.get(&id));
            times.lost = node.is_some_and(|node| node.status.state == NodeState::Down);
        }
        let begins = task.status.state == TaskState::Running && times.running.is_none();
        if begins {
            times.running = Some(now);
            self.touch_replaced(&task);
        }
        if task.status.state.ended() && times.ended.is_none() {
            times.ended = Some(now);
            let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
            // A task that was told to stop, or was lost with its node, does not count as a failure of the service on
            // that node.
            if failed && times.stopping.is_none() && !self.killed_by_drill(&task, times.ended) {
                self.note_failure(&task);
            }
        }
        for at in &task.attachments {
            if old.is_none_or(|old| !old.attachments.contains(at)) {
                self.note_given(at.network, at.address);
            }
        }
        self.write_task(old.map(AsRef::as_ref), task, times);
    }

    fn write_task(&mut self, old: Option<&Task>, mut task: Task, times: TaskTimes) {
        task.version = self.meta.index;
        task.condition = self.task(task.id).and_then(|stored| stored.condition);
        self.mark(Mark::Slot(task.service, task.slot));
        let task = Arc::new(task);
        self.touch_endpoints(old, Some(&task));
        if let Some(old) = old.filter(|old| old.slot != task.slot) {
            // The indexes by slot and the task's DNS name follow.
            self.index_task(old.id, None);
            self.mark(Mark::Slot(old.service, old.slot));
            self.restarts.remove(&(old.service, old.slot));
            for at in &old.attachments {
                self.touch(at.network);
            }
        }
        self.index_task(task.id, Some((task.clone(), times)));
        self.track_volumes(old, &task);
    }

    /// Bumps the revision of the networks on which the task's endpoint changed.
    fn touch_endpoints(&mut self, old: Option<&Task>, new: Option<&Task>) {
        if old
            .into_iter()
            .chain(new)
            .all(|it| it.attachments.is_empty())
        {
            return;
        }
        let shown = |task: Option<&Task>| {
            let task = task?;
            Some((local_endpoint(task)?, self.endpoint(task), task.node))
        };
        let same_place = old.map(|task| &task.attachments) == new.map(|task| &task.attachments);
        let (before, after) = (shown(old), shown(new));
        if before == after && (same_place || before.is_none()) {
            return;
        }
        let both = old
            .into_iter()
            .chain(new)
            .flat_map(|task| task.attachments.iter());
        let networks: BTreeSet<_> = both.map(|at| at.network).collect();
        for network in networks {
            self.touch(network);
        }
    }

    /// Bumps the networks of earlier tasks in the slot: a lost task's endpoint is removed once a later task runs.
    fn touch_replaced(&mut self, task: &Task) {
        let earlier = self.tasks_in(task.service, task.slot);
        let earlier = earlier.filter(|it| it.id != task.id && !it.status.state.ended());
        let attached = earlier.flat_map(|it| it.attachments.iter().map(|at| at.network));
        let networks: BTreeSet<_> = attached.collect();
        for network in networks {
            self.touch(network);
        }
    }

    fn note_failure(&mut self, task: &Task) {
        let Some(node) = task.node else { return };
        if !self.nodes.contains_key(&node) {
            return;
        }
        let mut times = self.failures(task.service, node).to_vec();
        times.push(self.meta.time);
        if times.len() > FAILURES_KEPT {
            times.remove(0);
        }
        self.failures.insert((task.service, node), Arc::new(times));
    }

    fn note_restart(&mut self, task: &Task) {
        let key = (task.service, task.slot);
        let known = self
            .restarts
            .get(&key)
            .filter(|found| found.template == task.template);
        let mut restarts = known.map_or_else(Restarts::default, |found| Restarts::clone(found));
        let earlier = self.tasks_in(task.service, task.slot);
        let earlier = earlier.filter(|it| it.id != task.id && it.template == task.template);
        let last = earlier.max_by_key(|it| (it.created, it.id));
        if last.is_some_and(|it| self.killed_by_drill(it, self.times(it.id).ended)) {
            return;
        }
        restarts.failed = last.map_or(0, |last| self.failures_in_row(last));
        restarts.template = task.template;
        restarts.total = restarts.total.saturating_add(1);
        restarts.times.push(self.meta.time);
        if restarts.times.len() > RESTARTS_KEPT {
            restarts.times.remove(0);
        }
        self.restarts.insert(key, Arc::new(restarts));
    }
}

impl State {
    /// Returns the number of consecutive failures of this task's spec in its slot, including this task. Returns 0 if it
    /// did not fail, or failed only after `STEADY_AFTER`.
    pub(crate) fn failures_in_row(&self, task: &Task) -> u32 {
        let failed = matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
        let started = task.start_at.unwrap_or(task.created);
        let ended = self.times(task.id).ended;
        let steady = ended.is_none_or(|ended| ended.since(started) >= STEADY_AFTER);
        if !failed || steady || self.killed_by_drill(task, ended) {
            return 0;
        }
        let before = self.restarts(task.service, task.slot);
        let before = before.filter(|it| it.template == task.template);
        before.map_or(0, |it| it.failed).saturating_add(1)
    }
}

/// Checks that a task keeps its identity and its assigned node, and that its states never go backwards.
fn check_transition(old: &Task, new: &Task) -> Result<(), ApplyError> {
    let same = (
        old.service,
        old.slot,
        old.template,
        old.created,
        old.start_at,
    ) == (
        new.service,
        new.slot,
        new.template,
        new.created,
        new.start_at,
    );
    let set_once = |what| {
        Err(ApplyError::SetOnce {
            object: name(old.id),
            what,
        })
    };
    if !same {
        return set_once("the identity");
    }
    if old.status.state.ended() && old.status != new.status {
        return set_once("the final status");
    }
    if old.lease_end.is_some() && old.lease_end != new.lease_end {
        return set_once("the end of the lease");
    }
    if old.node.is_some() && old.node != new.node {
        return set_once("the node");
    }
    if new.status.state < old.status.state {
        let (from, to) = (old.status.state, new.status.state);
        return Err(ApplyError::Backwards {
            task: old.id,
            from,
            to,
        });
    }
    if new.desired < old.desired {
        return Err(ApplyError::Backwards {
            task: old.id,
            from: old.desired,
            to: new.desired,
        });
    }
    if !old.attachments.is_empty() && old.attachments != new.attachments {
        return set_once("the addresses");
    }
    Ok(())
}

fn name(id: TaskId) -> String {
    format!("task {id}")
}

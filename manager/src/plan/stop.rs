//! Decides whether a working task may be stopped on purpose. Pure.
//!
//! Updates, scale-downs, drains, moves and drills all ask [`Guard::check`], so each sees what the others have stopped. A
//! forced drain, a shutdown, the loss of a node and the removal of a service do not ask.

mod census;
mod displace;
mod place;
mod reasons;
pub(crate) mod victims;

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::network::Predefined;
use skep_proto::node::Availability;
use skep_proto::service::Service;
use skep_proto::spec::{PublishMode, RestartCondition, ServiceSpec, UpdateConfig, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::claim::{Claim, claim};
use super::{
    Pulls, UnresponsiveNodes, attempt, data, filter, regression, restart_policy, slot_template,
    suitability, volume_home, volume_obstacles,
};
use crate::state::{Serving, State};
use census::Census;
pub(super) use displace::moves_start_first;
pub(crate) use reasons::{Purpose, Refusal};

/// What a stop depends on besides the state. A pass and a user's request both get it from the leader, so they agree.
#[derive(Clone, Copy)]
pub(crate) struct Conditions<'a> {
    pub(crate) now: ClusterTime,
    /// The nodes whose machines are shutting down.
    pub(crate) shutting_down: &'a BTreeSet<NodeId>,
    /// No replacement would start on them.
    pub(crate) unresponsive: &'a UnresponsiveNodes,
    /// Without them, no stop waits for a pull.
    pub(crate) pulls: Option<&'a Pulls>,
}

impl Conditions<'_> {
    /// For a prediction, or a program that has only a state.
    pub(crate) fn without_leader(now: ClusterTime) -> Self {
        static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();
        static ALL_RESPOND: UnresponsiveNodes = UnresponsiveNodes::new();
        Self {
            now,
            shutting_down: &NO_NODES,
            unresponsive: &ALL_RESPOND,
            pulls: None,
        }
    }
}

/// Judges stops in one state. Each stop that it grants counts against the later ones.
pub(crate) struct Guard<'a> {
    state: &'a State,
    conditions: Conditions<'a>,
    /// Taken when first needed, because it reads all slots of the service.
    censuses: BTreeMap<ServiceId, Census>,
}

impl<'a> Guard<'a> {
    pub(crate) fn new(state: &'a State, conditions: Conditions<'a>) -> Self {
        Self {
            state,
            conditions,
            censuses: BTreeMap::new(),
        }
    }

    /// Decides whether `task` may be stopped now.
    ///
    /// # Errors
    /// Fails with the reason why it must keep running.
    pub(crate) fn check(&mut self, task: &Task, purpose: Purpose) -> Result<(), Refusal> {
        let Some(service) = self.state.service(task.service) else {
            return Ok(());
        };
        let leaves_a_gap = matches!(
            purpose,
            Purpose::Update
                | Purpose::Drain
                | Purpose::VolumeMove
                | Purpose::Affinity
                | Purpose::Preemption
        );
        self.check_purpose(service, task, purpose)?;
        if leaves_a_gap && service.removed.is_none() {
            self.check_reboot(task)?;
        }
        Ok(())
    }

    /// A reboot is granted on the tasks that run on other nodes, so those stay while it may stop one of their service.
    fn check_reboot(&self, task: &Task) -> Result<(), Refusal> {
        let rebooting = self.state.rebooting_node();
        let Some(node) = rebooting.filter(|node| task.node != Some(*node) && self.is_healthy(task))
        else {
            return Ok(());
        };
        let mut there = self.state.tasks_on(node);
        let sibling =
            there.find(|other| other.service == task.service && volume_home::is_live(other));
        sibling.map_or(Ok(()), |other| Err(Refusal::Unavailable(other.slot)))
    }

    fn check_purpose(
        &mut self,
        service: &Service,
        task: &Task,
        purpose: Purpose,
    ) -> Result<(), Refusal> {
        match purpose {
            Purpose::Kill | Purpose::NodeLoss => self.check_fault(service, task, purpose),
            _ if service.removed.is_some() => Ok(()),
            Purpose::Update => self.check_update(service, task),
            Purpose::ScaleDown => self.check_scale_down(service, task),
            Purpose::Drain => self.check_drain(service, task),
            Purpose::Handover => self.check_handover(task),
            Purpose::VolumeMove => self.check_volume_move(service, task),
            Purpose::Affinity => self.check_affinity(service, task),
            Purpose::Preemption => self.check_movable(service, task).map(drop),
        }
    }

    /// Like [`Guard::check`], for a caller that stops the task if it may.
    pub(super) fn grant(&mut self, task: &Task, purpose: Purpose) -> bool {
        let is_granted = self.check(task, purpose).is_ok();
        if is_granted {
            self.count(task);
        }
        is_granted
    }

    /// Counts a task as stopped. It must have been checked.
    pub(super) fn count(&mut self, task: &Task) {
        if self.is_healthy(task)
            && let Some(service) = self.state.service(task.service)
            && let Some(census) = self.censuses.get_mut(&task.service)
        {
            census.remove(task.slot, claim(self.state, service, task.slot));
        }
    }

    /// Whether a task serves and is to go on serving. A worker reports it as running only once its health check passes.
    pub(super) fn is_healthy(&self, task: &Task) -> bool {
        task.desired == TaskState::Running
            && self.state.serving(task) != Serving::No
            && task.node.is_some_and(|id| self.stays_up(id))
    }

    /// When the passing of time alone may change one of its decisions.
    pub(super) fn next_change(&self) -> Option<ClusterTime> {
        self.censuses.values().filter_map(|it| it.next_proof).min()
    }

    /// Returns until when a running task may be about to crash: it has been restarted, or its version is being tried.
    fn unproven_until(&self, service: &Service, task: &Task) -> Option<ClusterTime> {
        let is_doubted = match task.start_at {
            Some(_) => !attempt::has_done_its_work(self.state, service, task),
            None => {
                task.template == service.template
                    && service.updating().is_some_and(|it| !it.state.rolls_back())
            }
        };
        let stable_at = is_doubted.then(|| attempt::stable_at(self.state, service, task))??;
        (stable_at > self.conditions.now).then_some(stable_at)
    }

    fn stays_up(&self, node: NodeId) -> bool {
        !self.state.is_down(node) && !self.conditions.shutting_down.contains(&node)
    }

    /// Whether a node would start a task now.
    fn starts_tasks(&self, node: NodeId) -> bool {
        self.stays_up(node) && !self.conditions.unresponsive.contains_key(&node)
    }

    fn census(&mut self, service: &Service) -> Census {
        let known = self.censuses.get(&service.id).copied();
        let census = known.unwrap_or_else(|| Census::take(self, service));
        self.censuses.insert(service.id, census);
        census
    }

    /// Refuses if as many slots lack a healthy task as the update settings allow.
    fn check_pace(&mut self, service: &Service) -> Result<(), Refusal> {
        let census = self.census(service);
        // An update replaces failing tasks, or counts them as its failures. Nothing else would end a wait for them.
        let failing = if service.updating().is_some() {
            census.restarting
        } else {
            0
        };
        if census
            .starting
            .saturating_add(census.waiting)
            .saturating_add(failing)
            >= max_unavailable(service)
            && let Some(slot) = census.awaited
        {
            return Err(Refusal::Unavailable(slot));
        }
        Ok(())
    }

    fn check_update(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        let (state, is_healthy) = (self.state, self.is_healthy(task));
        if is_healthy {
            self.check_pace(service)?;
        }
        let is_new =
            |it: &Task| it.template == service.template && it.desired <= TaskState::Running;
        if let Some(new) = state.tasks_in(service.id, task.slot).find(|it| is_new(it)) {
            return self.check_prepared(service, task, new);
        }
        let old = service.templates.get(&task.template);
        if let Some(reason) =
            old.and_then(|old| volume_obstacles::obstacle(state, service, task.slot, old))
        {
            return Err(Refusal::DataUnreachable(reason));
        }
        match settings(service).order {
            _ if !is_healthy => Ok(()),
            UpdateOrder::StartFirst => Err(Refusal::NotReplaced),
            UpdateOrder::StopFirst => self.check_place_for_update(service, task),
        }
    }

    /// The old task of an update stops once the new one needs nothing else to start.
    fn check_prepared(&self, service: &Service, old: &Task, new: &Task) -> Result<(), Refusal> {
        let stops_first = settings(service).order == UpdateOrder::StopFirst;
        let is_blocked = !new.status.error.is_empty();
        let is_due = match new.status.state {
            // It lacks an address, and the old task has one.
            TaskState::New => stops_first && is_blocked,
            TaskState::Pending => is_blocked && self.needs_place_of(service, old),
            TaskState::Ready => {
                stops_first
                    && new.node.is_some_and(|id| self.starts_tasks(id))
                    && (service
                        .unfinished()
                        .is_some_and(|update| update.failed.contains(&new.slot))
                        || regression::of(self.state, service, new).is_none())
            }
            _ => false,
        };
        if is_due {
            Ok(())
        } else {
            Err(Refusal::Unprepared)
        }
    }

    /// A surplus task stands in for a remaining slot whose task does not work yet, and may never do so.
    fn check_scale_down(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        if service.spec.mode.replicas().is_none() || !self.is_healthy(task) {
            return Ok(());
        }
        // A slot without a node does not count, because it may need a surplus task's place.
        let census = self.census(service);
        if census.surplus <= census.starting.saturating_add(census.unreliable())
            || census.surplus == 1 && self.stakes_all_slots(service)
        {
            return Err(Refusal::StandsIn);
        }
        Ok(())
    }

    /// Whether the first batch of an update is about to take every slot that remains, and needs no surplus task's place.
    fn stakes_all_slots(&mut self, service: &Service) -> bool {
        let Some(update) = service.updating().filter(|it| !it.state.rolls_back()) else {
            return false;
        };
        let replicas = service.spec.mode.replicas().unwrap_or_default();
        let limits = [
            Some(update.config.parallelism).filter(|it| *it > 0),
            update.canary_of(),
        ];
        // A job that runs first may need the capacity.
        let may_block = update.holds_back() && !suitability::reserves_nothing(&service.spec.task);
        if may_block || limits.into_iter().flatten().any(|it| it < replicas) {
            return false;
        }
        let is_replacing = self.census(service).waiting > 0 || self.places_new_task(service);
        let slots = (1..=replicas).map(Slot::Replica);
        let tasks = slots.flat_map(|slot| self.state.tasks_in(service.id, slot));
        let mut healthy = tasks.filter(|it| self.is_healthy(it)).peekable();
        (is_replacing || healthy.peek().is_some())
            && healthy.all(|it| {
                if it.template == service.template {
                    self.unproven_until(service, it).is_some()
                } else {
                    self.check_place_for_update(service, it).is_ok()
                }
            })
    }

    fn check_drain(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        let state = self.state;
        let is_replicated = service.spec.mode.replicas().is_some();
        if is_replicated && claim(state, service, task.slot) == Claim::Empty {
            // The scale-down decides.
            return if self.is_healthy(task) {
                self.check_scale_down(service, task)
                    .and(Err(Refusal::NotReplaced))
            } else {
                Ok(())
            };
        }
        if volume_home::waits_for(state, task) {
            return Err(Refusal::DataOnNode(state.volumes_of(task.id).join(", ")));
        }
        let has_started = task.status.state >= TaskState::Starting;
        if has_started && service.spec.mode.is_job() {
            return Err(Refusal::JobRunning);
        }
        if has_started && attempt::runs_once(state, task) && !service.spec.mode.is_global() {
            return Err(Refusal::RunsOnce);
        }
        if !self.is_healthy(task) {
            return Ok(());
        }
        if !is_replicated {
            return self.check_others_have_left(task);
        }
        let mut slot = state.tasks_in(service.id, task.slot);
        let has_successor = slot.any(|it| it.id != task.id && it.desired <= TaskState::Running);
        if !stops_first(state, task) || has_successor && service.updating().is_some() {
            return Err(Refusal::NotReplaced);
        }
        self.check_failures(service, task)?;
        self.check_pace(service)?;
        // An update may take the slot as soon as nothing runs in it.
        if service.updating().is_some()
            && task.template != service.template
            && let Err(refusal @ Refusal::NoPlace(_)) = self.check_place_for_update(service, task)
        {
            return Err(refusal);
        }
        let template = slot_template::template_for(state, service, task.slot);
        let spec = service.templates.get(&template);
        spec.map_or(Ok(()), |spec| {
            self.check_other_nodes(service, spec, task, BTreeMap::new())?;
            self.check_image(service, (template, spec), task)
        })
    }

    /// A global task may serve the others on its node, as a log shipper or a proxy does.
    fn check_others_have_left(&self, task: &Task) -> Result<(), Refusal> {
        let state = self.state;
        let node = task.node.filter(|_| state.is_draining(task));
        let mut there = node.into_iter().flat_map(|node| state.tasks_on(node));
        let is_needed = there.any(|other| {
            matches!(other.slot, Slot::Replica(_)) && other.status.state == TaskState::Running
        });
        if is_needed {
            return Err(Refusal::OthersLeaveFirst);
        }
        Ok(())
    }

    /// Refuses to restart a task elsewhere while the failures of its service suggest that it would not come back.
    fn check_failures(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        let census = self.census(service);
        let is_last = census.healthy.saturating_sub(census.unproven) <= 1
            && self.unproven_until(service, task).is_none();
        if is_last && census.unreliable() > 0 {
            return Err(Refusal::LastHealthy);
        }
        let template = slot_template::template_for(self.state, service, task.slot);
        let failed = service.update.as_ref().map(|it| &it.failed);
        if template != task.template && failed.is_some_and(|it| it.contains(&task.slot)) {
            return Err(Refusal::FailedVersion);
        }
        Ok(())
    }

    fn check_handover(&self, task: &Task) -> Result<(), Refusal> {
        let stays =
            |other: &Task| other.node == task.node || other.node != self.state.rebooting_node();
        let takes_over = |other: &Task| {
            other.id != task.id
                && self.is_healthy(other)
                && !self.state.gives_way(other)
                && stays(other)
        };
        let mut slot = self.state.tasks_in(task.service, task.slot);
        if self.is_healthy(task) && !slot.any(|it| takes_over(it)) {
            return Err(Refusal::NotReplaced);
        }
        Ok(())
    }

    fn check_volume_move(&mut self, service: &Service, task: &Task) -> Result<(), Refusal> {
        if service.spec.is_scheduled() && !service.spec.mode.is_global() {
            return Err(Refusal::RunActive);
        }
        if service.spec.mode.replicas().is_none() || attempt::runs_once(self.state, task) {
            return Err(Refusal::CannotMove);
        }
        if !self.is_healthy(task) {
            return Ok(());
        }
        if claim(self.state, service, task.slot) == Claim::Empty {
            // It would not start again.
            return self.check_scale_down(service, task);
        }
        let mut slot = self.state.tasks_in(service.id, task.slot);
        // An update may take the slot as soon as nothing runs in it.
        if service.updating().is_some()
            && (slot.any(|it| it.template != task.template && it.desired <= TaskState::Running)
                || filter::no_suitable_node(self.state, &service.spec.task).is_some())
        {
            return Err(Refusal::BeingUpdated);
        }
        self.check_failures(service, task)?;
        // The slot would get a version that has neither been pulled for it nor proved itself.
        if task.template != service.template
            && service.updating().is_some_and(|it| !it.holds_back())
        {
            return Err(Refusal::AwaitsUpdate);
        }
        self.check_pace(service)
    }

    fn check_fault(&self, service: &Service, task: &Task, purpose: Purpose) -> Result<(), Refusal> {
        if task.desired > TaskState::Running {
            return Err(Refusal::Stopping);
        }
        if attempt::runs_once(self.state, task) {
            return Err(Refusal::RunsOnce);
        }
        let needs_restart = purpose == Purpose::Kill && self.is_healthy(task);
        if needs_restart && !restart_policy::tries_again(self.state, service, task) {
            return Err(Refusal::NoAttempts);
        }
        Ok(())
    }

    /// Returns what keeps a task running on a node that is drained, other than its own replacement.
    pub(crate) fn drain_delay(&mut self, task: &Task) -> Option<Refusal> {
        let state = self.state;
        let is_drained = state.node(task.node?)?.spec.availability == Availability::Surge;
        if !is_drained
            || (task.status.state, task.desired) != (TaskState::Running, TaskState::Running)
        {
            return None;
        }
        match self.check(task, Purpose::Drain) {
            Err(Refusal::NotReplaced) => None,
            Err(refusal) => Some(refusal),
            Ok(()) if self.conditions.pulls.is_some() => None,
            // Without the leader's pulls, this is the only reason that is left.
            Ok(()) => place::is_unresolved(state.template(task.service, task.template)?)
                .then_some(Refusal::NoImage),
        }
    }
}

/// The settings of the unfinished update, or else those for the next one.
fn settings(service: &Service) -> &UpdateConfig {
    service
        .unfinished()
        .map_or(&service.spec.update, |it| &it.config)
}

/// How many slots may lack a healthy task because of planned stops.
fn max_unavailable(service: &Service) -> usize {
    match settings(service).parallelism {
        0 => usize::MAX,
        some => usize::try_from(some).unwrap_or(usize::MAX),
    }
}

/// Whether no replacement may be started while this task runs.
pub(crate) fn stops_first(state: &State, task: &Task) -> bool {
    data::writes(state, task) || attempt::runs_once(state, task)
}

/// Returns why a task of a service never runs beside its replacement on another node, if so.
pub(crate) fn why_no_overlap(spec: &ServiceSpec) -> Option<&'static str> {
    Some(match () {
        () if spec.mode.replicas().is_none() => "it is not a replicated service",
        () if data::has_local_data(&spec.task) => {
            "its tasks have a volume or a writable bind mount"
        }
        () if spec.task.fenced => "its tasks are fenced, so a replacement cannot start first",
        () if spec.task.restart.condition == RestartCondition::None => {
            "its tasks are never started again"
        }
        () => return None,
    })
}

/// Returns why the tasks of a service are never moved just to spread them, if so.
pub(super) fn why_immovable(spec: &ServiceSpec) -> Option<&'static str> {
    let on_host = spec.ports.iter().any(|port| port.mode == PublishMode::Host)
        || spec.task.predefined_network() == Some(Predefined::Host);
    why_no_overlap(spec).or(match () {
        () if spec.options().placement.binpack => Some("its placement strategy is binpack"),
        () if on_host => Some("clients reach its tasks at the addresses of their nodes"),
        () => None,
    })
}

//! The outcome of a rollout request: classifies each slot, then lets [`skep_proto::rollout::outcome`] decide. Pure.

mod capacity;
mod ports;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::rollout::{
    self, Outcome, OutcomeState, Request, RequestKind, SlotState, Tasks, Until,
};
use skep_proto::service::{Service, Update};
use skep_proto::spec::Mode;
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::claim::{self, Claim, claim};
use super::heard::{LastHeard, POLL_INTERVAL};
use super::stop::{Conditions, Guard, Refusal};
use super::{attempt, fence, filter, restart_policy, routes, silent_peers, suitability, update};
use crate::state::slot_volumes::written_names;
use crate::state::{Serving, State};

/// A task without a node gets this long for one to join, return or be labelled.
const PLACEMENT_GRACE: Duration = Duration::from_secs(10);
/// A slot whose task failed this often in a row does not start. With the default delay it has had half a minute to find
/// what it needs, and the delays double from here on.
const FAILED_ATTEMPTS: u32 = 5;
/// The same for a slot that has already failed an update with too many failures.
const FAILED_ATTEMPTS_AFTER_UPDATE: u32 = 2;
/// A restart after a failure that is further away than this is not waited for.
const LONGEST_RESTART_WAIT: Duration = Duration::from_secs(60);
/// Time that one attempt may take to start, when recent restarts are counted.
const START_ALLOWANCE: Duration = Duration::from_secs(30);

/// The outcome of `request` at `now`, and when time alone may change it.
pub fn outcome(
    state: &State,
    service: &Service,
    request: Request,
    now: ClusterTime,
) -> (Outcome, Option<ClusterTime>) {
    confirmed_outcome(state, service, request, now, LastHeard::UNKNOWN)
}

/// Like [`outcome`], but a monitor time passes only once the task's node was heard after it.
pub(crate) fn confirmed_outcome(
    state: &State,
    service: &Service,
    request: Request,
    now: ClusterTime,
    heard: &LastHeard,
) -> (Outcome, Option<ClusterTime>) {
    let mut survey = Survey {
        heard,
        state,
        any_version: request.kind == RequestKind::Scale,
        now: now.max(state.time()),
        wake_at: None,
        frees_up: BTreeMap::new(),
    };
    let tasks = survey.tasks(service);
    let mut outcome = rollout::outcome(request, service, &tasks);
    if outcome.state == OutcomeState::Succeeded
        && !survey.any_version
        && let Some(reason) = unfenced(state, service)
    {
        let state = OutcomeState::InProgress;
        outcome = Outcome { state, reason };
    }
    if outcome.state == OutcomeState::Succeeded
        && request.until == Until::Stays
        && !survey.any_version
        && let Some(wait) = ports::unserved(state, service)
    {
        outcome = wait.outcome(survey.reached(wait.deadline));
    }
    if outcome.state == OutcomeState::Succeeded
        && request.until == Until::Stays
        && !service.spec.mode.is_job()
        && let Some((reason, deadline)) = silent_peers::doubt(state, service)
    {
        let state = if survey.reached(deadline) {
            OutcomeState::Failed
        } else {
            OutcomeState::InProgress
        };
        outcome = Outcome { state, reason };
    }
    match outcome.state {
        OutcomeState::Succeeded
            if request.until == Until::Stays
                && silent_peers::is_undecided(state, service, heard, now) =>
        {
            survey.reached(survey.now.after(POLL_INTERVAL));
            outcome.state = OutcomeState::Verifying;
        }
        // Clients print the reason of a success as a warning.
        OutcomeState::Succeeded => {
            let warnings = [
                unserved_requests(service),
                silent_peers::final_warning(state, service),
                isolated_proxy(state, service),
            ];
            outcome.reason += &Vec::from_iter(warnings.into_iter().flatten()).join("; ");
        }
        OutcomeState::Paused if lacks_place(state, service, now) => {
            outcome.state = OutcomeState::Unschedulable
        }
        _ => {}
    }
    (outcome, survey.wake_at)
}

fn isolated_proxy(state: &State, service: &Service) -> Option<String> {
    state.conditions().next()?;
    routes::requested(state, &service.spec).first()?;
    routes::proxies::isolation_warning(state)
}

fn unserved_requests(service: &Service) -> Option<String> {
    let name = &service.spec.name;
    let condition = service.condition?;
    (condition.has_unserved_requests && condition.revision == service.revision).then(|| {
        format!("most requests to the new tasks of {name} had no response when its update ended; to find the cause: skep service logs {name}")
    })
}

/// Whether an update has paused before its next task, because that fits no node. It cannot keep such a task pending.
fn lacks_place(state: &State, service: &Service, now: ClusterTime) -> bool {
    let guard = Guard::new(state, Conditions::without_leader(now));
    let next = state
        .tasks_of(service.id)
        .find(|task| task.template != service.template && guard.is_healthy(task));
    service
        .unfinished()
        .is_some_and(|update| update.failed.is_empty())
        && next.is_some_and(|task| {
            matches!(
                guard.check_place_for_update(service, task),
                Err(Refusal::NoPlace(_))
            )
        })
}

/// Why the fencing that a service asks for does not hold yet: a task from before it has no lease that could expire.
fn unfenced(state: &State, service: &Service) -> Option<String> {
    if !service.spec.task.fenced {
        return None;
    }
    let (task, node) = state.tasks_of(service.id).find_map(|task| {
        let node = state.node(task.node.filter(|id| state.is_down(*id))?)?;
        let may_run = !task.status.state.ended() && !fence::is_fenced(state, task);
        may_run.then_some((task, &node.description.hostname))
    })?;
    Some(format!(
        "fencing does not hold yet: the earlier task of {} is not fenced and may still run on node {node}, which is \
         down; bring the node back, or switch it off and remove it with: skep node rm {node}",
        name(service, task.slot)
    ))
}

struct Survey<'a> {
    state: &'a State,
    heard: &'a LastHeard,
    /// Tasks of older specs count too.
    any_version: bool,
    now: ClusterTime,
    wake_at: Option<ClusterTime>,
    /// Whether a place frees up, by task spec: the same for all replicas.
    frees_up: BTreeMap<u64, bool>,
}

fn lacks_node(slot: &SlotState) -> bool {
    matches!(slot, SlotState::Unplaced(_) | SlotState::Unschedulable(_))
}

impl Survey<'_> {
    fn tasks(&mut self, service: &Service) -> Tasks {
        if service.spec.is_scheduled() {
            // A deploy neither starts a run nor waits for one.
            return Tasks {
                slots: Vec::new(),
                stopping: false,
                update_advances: false,
            };
        }
        let state = self.state;
        let update = service.updating().filter(|_| !self.any_version);
        if let Some(job) = update.and_then(Update::waits_for) {
            let job = state.service(job).map(|job| self.slots(job));
            let slots: Vec<SlotState> = job.into_iter().flat_map(BTreeMap::into_values).collect();
            let blocked = slots.iter().any(lacks_node);
            return Tasks {
                slots: if blocked {
                    slots
                } else {
                    vec![SlotState::Queued]
                },
                stopping: false,
                update_advances: !blocked,
            };
        }
        let slots = self.slots(service);
        let update_advances = update.is_some_and(|it| advances(state, service, it, &slots));
        let stops = |task: &Arc<Task>| {
            let unwanted = task.desired > TaskState::Running
                || claim(state, service, task.slot) == Claim::Empty;
            unwanted && !task.status.state.ended() && task.node.is_some_and(|id| !state.is_down(id))
        };
        // A task that is kept for a replacement without a node is not about to stop.
        let mut kept = service
            .moving
            .iter()
            .map(|id| state.task(*id).and_then(|task| slots.get(&task.slot)));
        let moves = kept.any(|slot| !slot.is_some_and(lacks_node));

        let mut slots: Vec<SlotState> = slots.into_values().collect();
        if slots.is_empty() {
            slots.extend(no_node_takes_part(state, service).map(SlotState::Unschedulable));
        }
        Tasks {
            slots,
            stopping: moves || state.tasks_of(service.id).any(stops),
            update_advances,
        }
    }

    fn slots(&mut self, service: &Service) -> BTreeMap<Slot, SlotState> {
        let state = self.state;
        let all = claim::all_slots(state, service).into_iter();
        let wanted = all.filter(|slot| claim(state, service, *slot) == Claim::Fill);
        wanted
            .map(|slot| (slot, self.slot(service, slot)))
            .collect()
    }

    fn slot(&mut self, service: &Service, slot: Slot) -> SlotState {
        let (state, job) = (self.state, service.spec.mode.is_job());
        let any_version = self.any_version && !job;
        let counts = |task: &&Arc<Task>| any_version || task.template == service.template;
        let wanted = || {
            let tasks = state.tasks_in(service.id, slot);
            tasks.filter(|task| task.desired <= TaskState::Running)
        };
        let best = wanted().filter(counts);
        let best = best.max_by_key(|it| (it.status.state == TaskState::Running, it.created));
        if let Some(task) = best {
            return self.task(service, task);
        }
        if let Some(task) = attempt::interrupted(state, service, slot).filter(counts) {
            return match attempt::succeeded(state, service, task) {
                true => SlotState::Done,
                false => given_up(service, task),
            };
        }
        let failed = |update: &Update| update.failed.contains(&slot);
        match (wanted().next(), &service.update) {
            _ if job => SlotState::Queued,
            (Some(_), Some(update)) if !update.state.finished() => SlotState::Queued,
            (Some(_), Some(update)) if failed(update) => {
                SlotState::Failed(left_behind(state, service, slot))
            }
            _ => SlotState::Preparing,
        }
    }

    fn task(&mut self, service: &Service, task: &Task) -> SlotState {
        let (state, status) = (self.state, &task.status);
        if attempt::has_done_its_work(state, service, task) {
            return SlotState::Done;
        }
        if status.state.ended() {
            return match restart_policy::tries_again(state, service, task) {
                true => SlotState::Preparing,
                false => given_up(service, task),
            };
        }
        let serves_without_daemon = |node| {
            state.serving_since(node).is_some()
                && state.serving(task) != Serving::No
                && !state.is_evacuated(task)
        };
        if task
            .node
            .is_some_and(|id| state.is_down(id) && !serves_without_daemon(id))
        {
            return SlotState::Preparing;
        }
        if let Some(slot) = self.unreachable(service, task) {
            return slot;
        }
        if let Some(at) = attempt::stable_at(state, service, task) {
            let due = if self.heard.confirms(state, task, at) {
                at
            } else {
                at.max(self.now.after(POLL_INTERVAL))
            };
            let is_stable = self.reached(due) && !state.is_unconfirmed_at(task, at);
            return if is_stable {
                SlotState::Running
            } else {
                SlotState::Verifying
            };
        }
        if task.node.is_none() && !status.error.is_empty() {
            return self.without_node(service, task);
        }
        match self
            .keeps_failing(service, task)
            .or_else(|| self.too_slow(service, task))
        {
            Some(why) => SlotState::Failed(why),
            None if status.state == TaskState::Starting => SlotState::Starting,
            None => SlotState::Preparing,
        }
    }

    /// Judges a task that is reported as running, if it does not serve the other nodes.
    fn unreachable(&mut self, service: &Service, task: &Task) -> Option<SlotState> {
        let state = self.state;
        if state.unreported_exit(task).is_some() {
            return Some(SlotState::Preparing);
        }
        let isolation = state.serving(task).cut_off()?;
        let serves_elsewhere =
            |other: &Arc<Task>| other.node != task.node && state.serving(other).is_reachable();
        if service.spec.mode.is_job() || state.tasks_of(service.id).any(serves_elsewhere) {
            return None;
        }

        let is_replacement = |other: &&Arc<Task>| {
            other.created > task.created && other.desired <= TaskState::Running
        };
        if let Some(replacement) = state.tasks_in(service.id, task.slot).find(is_replacement) {
            return Some(self.task(service, replacement));
        }
        let since = isolation.lasting_at().max(state.times(task.id).running?);
        if !self.reached(since.after(PLACEMENT_GRACE)) {
            return Some(SlotState::Preparing);
        }
        Some(SlotState::Failed(format!(
            "task {} {}; to find the cause: skep network doctor",
            name(service, task.slot),
            isolation.describe(&state.host(task.node?))
        )))
    }

    fn without_node(&mut self, service: &Service, task: &Task) -> SlotState {
        let frees_up = || capacity::frees_up(self.state, service, task);
        let frees_up = match (task.slot, task.status.state) {
            // Each slot has its own node with its data.
            (Slot::Replica(_), TaskState::Pending)
                if written_names(&service.spec.task).next().is_none() =>
            {
                *self.frees_up.entry(task.template).or_insert_with(frees_up)
            }
            _ => frees_up(),
        };
        if frees_up {
            return SlotState::Preparing;
        }
        let why = format!("{}: {}", name(service, task.slot), task.status.error);
        // The progress deadline will fail the update, and its failure action decides the outcome.
        let update = service.updating().filter(|_| !self.any_version);
        let expires = update.is_some_and(|update| {
            update.config.progress_deadline.is_some() && !update.failed.contains(&task.slot)
        });
        match !expires && self.reached(task.created.after(PLACEMENT_GRACE)) {
            true => SlotState::Unschedulable(why),
            false => SlotState::Unplaced(why),
        }
    }

    /// Why the restart that `task` is will not be waited for.
    fn keeps_failing(&self, service: &Service, task: &Task) -> Option<String> {
        let start_at = task
            .start_at
            .filter(|_| task.status.state < TaskState::Starting)?;
        let restarts = attempt::restarts(self.state, task)?;
        let delay = service.templates.get(&task.template)?.restart.delay;
        let cycle = attempt::monitor(service).saturating_add(delay);
        let window = cycle
            .saturating_add(START_ALLOWANCE)
            .saturating_mul(FAILED_ATTEMPTS);
        let recent = restarts
            .times
            .iter()
            .filter(|at| self.now.since(**at) < window);
        let failed = match service.spec.mode.is_job() {
            true => restarts.total,
            false => u64::try_from(recent.count()).unwrap_or(u64::MAX),
        };
        let failed = failed.max(u64::from(restarts.failed));
        let limit = match failed_update(service, task.slot) {
            Some(update) if update::too_many(update) => FAILED_ATTEMPTS_AFTER_UPDATE,
            _ => FAILED_ATTEMPTS,
        };
        let (name, wait) = (name(service, task.slot), start_at.since(self.now));
        let last = attempt::previous(self.state, task);
        let last = last.map_or_else(
            || "failed".to_owned(),
            |last| attempt::end_with_advice(service, last),
        );
        if failed >= u64::from(limit) {
            return Some(format!(
                "the tasks of {name} end again and again, {failed} so far; the last {last}"
            ));
        }
        let seconds = wait.as_secs();
        (wait > LONGEST_RESTART_WAIT)
            .then(|| format!("task {name} {last}; the next attempt is in {seconds}s"))
    }

    /// An update that continued past its progress deadline leaves such a task behind.
    fn too_slow(&mut self, service: &Service, task: &Task) -> Option<String> {
        let deadline = failed_update(service, task.slot)?
            .config
            .progress_deadline?;
        let late = self.reached(task.start_at.unwrap_or(task.created).after(deadline));
        let (name, state) = (name(service, task.slot), task.status.state);
        late.then(|| format!("task {name} does not run after {deadline:?}: it is {state}"))
    }

    fn reached(&mut self, at: ClusterTime) -> bool {
        if at > self.now {
            self.wake_at = Some(self.wake_at.map_or(at, |known| known.min(at)));
        }
        at <= self.now
    }
}

fn name(service: &Service, slot: Slot) -> String {
    format!("{}.{slot}", service.spec.name)
}

/// The finished update in which the new task of `slot` failed.
fn failed_update(service: &Service, slot: Slot) -> Option<&Update> {
    let update = service.update.as_ref();
    update.filter(|it| it.state.finished() && it.failed.contains(&slot))
}

fn given_up(service: &Service, task: &Task) -> SlotState {
    let what = match service.spec.mode.is_job() {
        true => "the job failed",
        false => "not tried again",
    };
    let (name, end) = (name(service, task.slot), attempt::end_of(task));
    SlotState::Failed(format!("{what}: task {name} {end}"))
}

fn left_behind(state: &State, service: &Service, slot: Slot) -> String {
    let tasks = state.tasks_in(service.id, slot);
    let over = |it: &Task| it.status.state.ended() || it.desired > TaskState::Running;
    let new = tasks.filter(|it| it.template == service.template && over(it));
    let end = new
        .max_by_key(|it| it.created)
        .map(|it| attempt::end_of(it));
    format!(
        "{} still runs the previous version: its new task {}",
        name(service, slot),
        end.as_deref().unwrap_or("failed")
    )
}

/// Whether the update has a step left that needs no task which lacks a node.
fn advances(
    state: &State,
    service: &Service,
    update: &Update,
    slots: &BTreeMap<Slot, SlotState>,
) -> bool {
    let mut replacing = update.replacing.iter();
    let queued = slots.values().any(|it| *it == SlotState::Queued);
    replacing.any(|slot| !slots.get(slot).is_some_and(lacks_node))
        || queued && update::takes_another_slot(state, service, update)
        || update::has_unnoticed_failure(state, service, update)
}

/// Why a global service without slots is not where it should be. One that no node is meant for asks for no task, but a
/// job has to run somewhere.
fn no_node_takes_part(state: &State, service: &Service) -> Option<String> {
    let spec = &service.spec.task;
    let suits = || {
        state
            .nodes()
            .any(|node| suitability::unsuitable(spec, node).is_none())
    };
    let expected = match service.spec.mode {
        Mode::Global => suits(),
        Mode::GlobalJob => true,
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => false,
    };
    let job = service.spec.mode.is_job();
    let serves = |task: &Arc<Task>| {
        let up = task.node.is_some_and(|id| !state.is_down(id));
        let runs = !job && up && task.status.state == TaskState::Running;
        task.template == service.template
            && task.desired <= TaskState::Running
            && (runs || attempt::succeeded(state, service, task))
    };
    let waits = service.updating().is_some() || !state.tasks_of(service.id).any(serves);
    if !(expected && waits) {
        return None;
    }
    let mut turned_away = BTreeMap::new();
    for unfit in state
        .nodes()
        .filter_map(|node| filter::unfit(state, service, spec, node))
    {
        filter::count(&mut turned_away, unfit);
    }
    Some(format!(
        "{}: {}",
        service.spec.name,
        suitability::explain(&turned_away)
    ))
}

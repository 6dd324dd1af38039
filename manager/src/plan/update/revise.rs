//! Revises a service: creates the revision for a new spec, and the update that rolls it out. Pure.
//!
//! Used by the control API, and by the planner for the automatic rollback of a failed update.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::limits::{HISTORY, spec_size};
use skep_proto::service::{REVISIONS_KEPT, Revision, Service, Update, UpdateState};
use skep_proto::spec::{FailureAction, ServiceSpec, UpdateOrder};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::time::{ClusterTime, WallTime};

use super::rollback_target::{RollbackError, earlier, passed_over, served};
use super::{conflicts, inherit, job_state, start_order, version};
use crate::plan::routes::{requested, trial};
use crate::plan::{MAX_ENTRY_BYTES, MAX_PASS_OBJECTS, volumes};
use crate::record::encode_entry;
use crate::state::routes::is_route_label;
use crate::state::{ApplyError, Change, Entry, State, needs_vips, sentences, update_condition};

/// Maximum size in bytes of a service that is rolled back automatically. The rest of the entry is left for its update,
/// which grows with each slot that it replaces or that fails.
const MAX_SERVICE_BYTES: usize = MAX_ENTRY_BYTES - (64 << 10);

/// Who changes a service, when and why.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Author {
    /// For example `user@host`; empty if not given.
    pub by: String,
    /// The reason that the user gave.
    pub why: String,
    /// The time on the manager that handled the request.
    pub at: WallTime,
}

/// Returns the first revision of a service.
pub fn first_revision(spec: &Arc<ServiceSpec>, author: Author) -> Revision {
    Revision {
        number: 1,
        spec: spec.clone(),
        at: author.at,
        by: author.by,
        why: author.why,
        abandoned: false,
    }
}

/// Returns `old` revised to `spec` by `author`. Tasks are replaced if their spec has changed.
pub fn revised(state: &State, old: &Service, spec: ServiceSpec, author: Author) -> Service {
    follow(state, old, spec, author, Direction::Forth)
}

/// `old` with the version of an earlier revision, by default the last other one that ran. Its settings stay.
///
/// # Errors
/// When that is not kept.
pub fn rolled_back(
    state: &State,
    old: &Service,
    to: Option<u64>,
    author: Author,
) -> Result<Service, RollbackError> {
    let target = version::target(state, old, to)?;
    let spec = version::with_version(state, &old.spec, &target.spec);
    Ok(return_to(state, old, target, spec, author))
}

/// `old` with the whole spec of an earlier revision, by default the last one that ran.
///
/// # Errors
/// When that is not kept.
pub fn reverted(
    state: &State,
    old: &Service,
    to: Option<u64>,
    author: Author,
) -> Result<Service, RollbackError> {
    let target = earlier(old, to)?;
    let mut spec = ServiceSpec::clone(&target.spec);
    version::rebind(state, &mut spec.task);
    Ok(return_to(state, old, target, spec, author))
}

fn return_to(
    state: &State,
    old: &Service,
    target: &Revision,
    mut spec: ServiceSpec,
    mut author: Author,
) -> Service {
    let is_stopped = old
        .unfinished()
        .is_some_and(|update| update.state.paused() || !update.failed.is_empty());
    keep_rotations(state, old, is_stopped, &mut spec, &mut author);

    let is_default = old
        .rollback_target()
        .is_some_and(|default| default.number == target.number);
    let direction = if old.is_abandoned(target) && !is_default {
        Direction::Retry
    } else {
        Direction::Back
    };
    follow(state, old, spec, author, direction)
}

/// Gives `spec` the rotations since. If the update of `old` has failed and has changed nothing else, its last rotation
/// is what failed.
fn keep_rotations(
    state: &State,
    old: &Service,
    has_failed: bool,
    spec: &mut ServiceSpec,
    author: &mut Author,
) {
    let mut failed = BTreeSet::new();
    if has_failed && inherit::only_rotates(&old.spec, spec) {
        failed = inherit::last_rotated(old);
        if failed.is_empty() {
            return;
        }
    }
    for note in inherit::keep_rotations(state, &old.spec.task, &mut spec.task, &failed) {
        add_note(&mut author.why, &note);
    }
}

fn add_note(reason: &mut String, note: &str) {
    if !reason.is_empty() {
        reason.push_str("; ");
    }
    reason.push_str(note);
}

/// Builds the automatic rollback of an update: its changes are reverted, and later changes (such as the replica count)
/// stay. Returns `None` if either revision is no longer in the history, or if the tasks would not change.
pub(super) fn undone(
    state: &State,
    old: &Service,
    update: &Update,
    mut author: Author,
) -> Option<Service> {
    let (from, to) = (old.kept(update.from)?, old.kept(update.to)?);
    let (now, from, to) = (&*old.spec, &*from.spec, &*to.spec);
    // The rollback target may be several revisions old, but the replica count is reverted for this update only.
    let before = old.history.iter().rev().find(|it| it.number < update.to);
    let before = before.map_or(now.mode, |it| it.spec.mode);
    let mut spec = ServiceSpec {
        name: now.name.clone(),
        labels: merged_labels(&now.labels, &to.labels, &from.labels).into(),
        mode: merged(&now.mode, &to.mode, &before),
        autoscale: merged(&now.autoscale, &to.autoscale, &from.autoscale),
        task: merged(&now.task, &to.task, &from.task),
        ports: merged(&now.ports, &to.ports, &from.ports),
        endpoint: merged(&now.endpoint, &to.endpoint, &from.endpoint),
        update: merged(&now.update, &to.update, &from.update),
        rollback: merged(&now.rollback, &to.rollback, &from.rollback),
        lost_after: merged(&now.lost_after, &to.lost_after, &from.lost_after),
        echoes: merged(&now.echoes, &to.echoes, &from.echoes),
    };
    if trial::has_later_port(state, old, update) {
        // The port was meant for the version that is taken back, or it is what failed.
        spec.labels.retain(|name, _| !is_route_label(name));
        let routes = from.labels.iter().filter(|(name, _)| is_route_label(name));
        spec.labels
            .extend(routes.map(|(name, value)| (name.clone(), value.clone())));
    }
    for conflict in conflicts::leave_out(state, old, &mut spec) {
        author
            .why
            .push_str(&format!("; warning: the rollback leaves out {conflict}"));
    }
    if spec.same_tasks(now) && !(trial::changes_only_routes(old, update) && spec != *now) {
        return None;
    }
    keep_rotations(state, old, true, &mut spec, &mut author);
    let mut new = follow(state, old, spec, author, Direction::Back);
    if let Some(back) = &mut new.update {
        back.from = update.to;
        back.canary = update.canary;
    }
    Some(new)
}

/// Returns the previous value, unless the field was changed again after the update.
fn merged<T: Clone + PartialEq>(now: &T, changed: &T, before: &T) -> T {
    if now == changed { before } else { now }.clone()
}

/// Like [`merged`] for each label, because one holds the routes of a version, and another may change meanwhile.
fn merged_labels(now: &Labels, changed: &Labels, before: &Labels) -> Labels {
    let keys = now.keys().chain(before.keys());
    let entries = keys.filter_map(|key| {
        let value = merged(&now.get(key), &changed.get(key), &before.get(key))?;
        Some((key.clone(), value.clone()))
    });
    entries.collect()
}

type Labels = BTreeMap<String, String>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    Forth,
    Back,
    /// To an earlier revision that has never run. It has to prove itself like a new one.
    Retry,
}

fn follow(
    state: &State,
    old: &Service,
    mut spec: ServiceSpec,
    mut author: Author,
    direction: Direction,
) -> Service {
    spec.keep_autoscaled_count(Some(&old.spec));
    let revision = old.revision.saturating_add(1);
    let spec = Arc::new(spec);
    let mut new = Service {
        spec: spec.clone(),
        revision,
        updated: author.at,
        ..old.clone()
    };
    if !needs_vips(&spec) {
        // A name with a VIP resolves to the VIP, not to the tasks, and release 0.1.0 allocated one in this mode too.
        // Removing it on upgrade alone would break clients that are connected to it or have cached it.
        new.vips.clear();
    }
    let tried_routes = trial::route_update(old).filter(|tried| has_new_routes(state, old, tried));
    if !spec.same_tasks(&old.spec) {
        let held = inherit::held_update(old, &spec).filter(|_| direction != Direction::Back);
        let served = held.is_none()
            && tried_routes.is_none()
            && served(state, old)
            && !passed_over(old, &spec);
        if let Some(tried) = tried_routes {
            abandon_routes(&mut new, tried);
        } else if !served {
            let history = new.history.iter_mut().rev();
            for revision in history.take_while(|it| it.spec.same_tasks(&old.spec)) {
                revision.abandoned = true;
            }
        }
        let from = match direction {
            Direction::Forth | Direction::Retry if !served => fallback(old),
            _ => old.revision,
        };
        take_template(&mut new, old);
        let job = spec.mode.is_job();
        new.update = (!job).then(|| Update {
            from,
            canary: held.and_then(Update::canary_of),
            before: job_state::inherited_job(state, old, held, direction == Direction::Retry),
            ..begin(state, old, &new, author.at, direction)
        });
        start_order::keep_before(&mut new);
        if direction != Direction::Back && inherit::keeps_failing_version(state, old, &spec) {
            add_note(&mut author.why, sentences::NEEDS_REQUEST);
            if let Some(update) = &mut new.update {
                update.message = format!("{}: {}", update.message, sentences::NEEDS_REQUEST);
            }
        }
    } else if tries_routes(state, old, &spec, direction) {
        let before = old.update.as_ref().and_then(|update| update.before);
        let mut update = begin(state, old, &new, author.at, direction);
        if let Some(tried) = tried_routes {
            abandon_routes(&mut new, tried);
            if direction != Direction::Back {
                update.from = tried.from;
            }
        }
        new.update = Some(Update { before, ..update });
    } else {
        follow_settings(state, old, &mut new);
    }
    remember(state, &mut new, old, author);
    new
}

/// Gives an unfinished update the settings of a revision that replaces no task.
fn follow_settings(state: &State, old: &Service, new: &mut Service) {
    let stops_first = must_stop_first(state, new);
    let Some(update) = new
        .update
        .as_mut()
        .filter(|update| !update.state.finished())
    else {
        return;
    };
    if !update.state.rolls_back() {
        update.config = new.spec.update.clone();
    } else if new.spec.rollback != old.spec.rollback {
        update.config = new.spec.rollback.clone();
    }
    if stops_first {
        update.config.order = UpdateOrder::StopFirst;
    }
    if new.spec.labels != old.spec.labels && trial::adds_port(state, &old.spec, &new.spec) {
        if update.state == UpdateState::Paused && update_condition(old).has_closed_port {
            // Another port is the correction that the update has waited for.
            update.state = UpdateState::Updating;
            "update in progress".clone_into(&mut update.message);
            update.failed.clear();
        }
        // A canary is not ready until it accepts connections there.
        super::resume_canary(update);
    }
}

/// Whether a change that replaces no task is an update all the same: it gives a route a port that may be wrong, or it changes
/// the routes of such an update. An unfinished update that replaces tasks tries the port itself; a rollback judges nothing.
fn tries_routes(state: &State, old: &Service, spec: &ServiceSpec, direction: Direction) -> bool {
    if spec.labels == old.spec.labels || spec.mode.is_job() {
        return false;
    }
    let is_current = || stale_slots(state, old) == 0;
    let may_try = match old.unfinished() {
        Some(update) if trial::changes_only_routes(old, update) && is_current() => {
            return direction == Direction::Back
                || requested(state, &old.spec) != requested(state, spec);
        }
        Some(update) => update.state.rolls_back(),
        None => is_current(),
    };
    may_try
        && direction != Direction::Back
        && spec.update.failure_action != FailureAction::Continue
        && trial::adds_port(state, &old.spec, spec)
}

/// Whether a service has other routes than before an update.
fn has_new_routes(state: &State, service: &Service, update: &Update) -> bool {
    service
        .kept(update.from)
        .is_some_and(|before| requested(state, &before.spec) != requested(state, &service.spec))
}

/// Marks the revisions whose routes have not passed. The revision before them has the same tasks, and has worked.
fn abandon_routes(service: &mut Service, tried: &Update) {
    for revision in &mut service.history {
        revision.abandoned |= revision.number > tried.from;
    }
}

/// Whether the tasks of a service may not overlap, whatever the order says. A rollback has the order of the spec that
/// it leaves.
fn must_stop_first(state: &State, service: &Service) -> bool {
    service.spec.task.fenced || volumes::forbids_overlap(state, service).is_some()
}

/// The revision that the next update falls back to when the one in force has not run.
fn fallback(service: &Service) -> u64 {
    let forward = service.unfinished().filter(|it| !it.state.rolls_back());
    let working = || service.last_working().map(|it| it.number);
    forward
        .map(|it| it.from)
        .or_else(working)
        .unwrap_or(service.revision)
}

/// Reuses an identical task spec that still has tasks, so that those can keep running.
fn take_template(new: &mut Service, old: &Service) {
    let same = |number: u64| {
        let same_ports = old
            .kept(number)
            .is_some_and(|it| it.spec.same_ports(&new.spec));
        let spec = old.templates.get(&number);
        same_ports && spec.is_some_and(|spec| **spec == new.spec.task)
    };
    let again = old.templates.keys().copied().find(|number| same(*number));
    new.template = again.unwrap_or(new.revision);
    if again.is_none() {
        let task = Arc::new(new.spec.task.clone());
        new.templates.insert(new.revision, task);
    }
}

fn begin(
    state: &State,
    old: &Service,
    new: &Service,
    at: WallTime,
    direction: Direction,
) -> Update {
    let unfinished = old.unfinished();
    let (update_state, mut config, message) = match direction {
        Direction::Forth | Direction::Retry => (
            UpdateState::Updating,
            new.spec.update.clone(),
            "update in progress",
        ),
        Direction::Back => (
            UpdateState::RollbackStarted,
            old.spec.rollback.clone(),
            "rollback in progress",
        ),
    };
    if must_stop_first(state, new) {
        config.order = UpdateOrder::StopFirst;
    }
    Update {
        state: update_state,
        from: old.revision,
        to: new.revision,
        started: at,
        ended: None,
        message: message.to_owned(),
        config,
        total: stale_slots(state, new),
        replacing: unfinished.map_or_else(BTreeSet::new, |update| update.replacing.clone()),
        failed: BTreeSet::new(),
        canary: None,
        before: None,
    }
}

/// Counts the slots whose task is not of the current template.
fn stale_slots(state: &State, service: &Service) -> u32 {
    let tasks = state.tasks_of(service.id);
    let stale = tasks
        .filter(|task| task.desired <= TaskState::Running && task.template != service.template);
    let slots: BTreeSet<Slot> = stale.map(|task| task.slot).collect();
    u32::try_from(slots.len()).unwrap_or(u32::MAX)
}

/// Adds the new revision to the history and drops the oldest, except those that a rollback may need.
fn remember(state: &State, new: &mut Service, old: &Service, author: Author) {
    if old.kept(old.revision).is_none() {
        new.history.push(Revision {
            number: old.revision,
            spec: old.spec.clone(),
            at: old.updated,
            by: String::new(),
            why: String::new(),
            abandoned: false,
        });
    }
    new.history.push(Revision {
        number: new.revision,
        spec: new.spec.clone(),
        at: author.at,
        by: author.by,
        why: author.why,
        abandoned: false,
    });
    while is_too_long(&new.history) && forget_oldest(state, new) {}
}

fn is_too_long(history: &[Revision]) -> bool {
    let sizes = history.iter().map(|revision| spec_size(&revision.spec));
    history.len() > REVISIONS_KEPT || sizes.sum::<usize>() > HISTORY.max
}

/// Drops the oldest revision that is not needed; `false` where there is none.
/// Those of its stack's releases go last.
fn forget_oldest(state: &State, service: &mut Service) -> bool {
    let needed = service.needed_revisions();
    let released = state.released_revisions(service);
    let unneeded = service
        .history
        .iter()
        .enumerate()
        .filter(|(_, revision)| !needed.contains(&revision.number));
    let oldest = unneeded
        .min_by_key(|(_, revision)| released.contains(&revision.number))
        .map(|(at, _)| at);
    oldest.map(|at| service.history.remove(at)).is_some()
}

/// Checks that a service fits in an entry, with free space for the progress of its update. Its stored revisions do not
/// count, because it is written as a patch.
pub(super) fn check_size(state: &State, service: &Service) -> Result<(), ApplyError> {
    let put = state.compacted(Change::PutService(Arc::new(service.clone())));
    let entry = Entry {
        changes: vec![put],
        ..Entry::default()
    };
    let bytes = encode_entry(&entry).len();
    if bytes > MAX_SERVICE_BYTES {
        return Err(ApplyError::TooLong {
            object: format!("service \"{}\"", service.spec.name),
            bytes,
            most: MAX_SERVICE_BYTES,
        });
    }
    Ok(())
}

/// Returns the service with its update paused, or `None` if no update is in progress.
pub fn paused(service: &Service, message: String) -> Option<Service> {
    let mut update = service.updating()?.clone();
    update.state = match update.state {
        UpdateState::RollbackStarted => UpdateState::RollbackPaused,
        _ => UpdateState::Paused,
    };
    update.message = message;
    Some(Service {
        update: Some(update),
        ..service.clone()
    })
}

/// Returns the service with its update resumed and its failures cleared, or `None` if no update is paused.
pub fn resumed(service: &Service, message: String) -> Option<Service> {
    let mut update = service.unfinished().filter(|it| it.state.paused())?.clone();
    update.state = match update.state {
        UpdateState::RollbackPaused => UpdateState::RollbackStarted,
        _ => UpdateState::Updating,
    };
    update.message = message;
    update.failed.clear();
    Some(Service {
        update: Some(update),
        ..service.clone()
    })
}

/// Like [`resumed`]. A version that has failed its error rate must not pass for lack of requests.
pub(crate) fn resumed_in(state: &State, service: &Service, message: String) -> Option<Service> {
    let mut new = resumed(service, message)?;
    if !inherit::has_failed_rate(state, service) {
        return Some(new);
    }

    let update = new.update.as_mut()?;
    update.message = format!("{}: {}", update.message, sentences::NEEDS_REQUEST);
    let mut history = new.history.iter_mut();
    if let Some(revision) = history.find(|revision| revision.number == update.to)
        && !update_condition(service).needs_request
    {
        add_note(&mut revision.why, sentences::NEEDS_REQUEST);
    }
    Some(new)
}

/// For an update resumed at `now`, stops the new tasks that are not running and whose slot has failed or whose deadline
/// has passed. They would fail the update again immediately; their slots get new tasks.
pub fn stop_failed_tasks(state: &State, service: &Service, now: ClusterTime) -> Vec<Change> {
    let Some(update) = &service.update else {
        return Vec::new();
    };
    let deadline = update.config.progress_deadline;
    let tasks = state.tasks_of(service.id);
    let new =
        tasks.filter(|it| it.template == service.template && it.desired <= TaskState::Running);
    let stuck = new.filter(|task| match task.status.state {
        TaskState::Running => false,
        _ if update.failed.contains(&task.slot) => true,
        state => !state.ended() && deadline.is_some_and(|it| task.created.after(it) <= now),
    });
    let end = |task: &Arc<Task>| Change::SetDesired {
        task: task.id,
        desired: TaskState::Shutdown,
    };
    stuck.take(MAX_PASS_OBJECTS).map(end).collect()
}

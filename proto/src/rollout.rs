//! The outcome of a request to create, update, scale or roll back a service. Pure.
//!
//! Only [`outcome`] evaluates a request. Managers call it with the state of each slot and send the result to the
//! clients that watch the service, which report it.

use crate::service::{Service, Update, UpdateState};

/// A request whose outcome is wanted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request {
    /// The service's revision after the request; `None` for the newest, regardless of who requested it.
    pub revision: Option<u64>,
    /// What it asked for.
    pub kind: RequestKind,
    /// How far the tasks have to get.
    pub until: Until,
}

impl Request {
    /// The newest revision, regardless of who requested it.
    pub const NEWEST: Self = Self {
        revision: None,
        kind: RequestKind::Change,
        until: Until::Stays,
    };

    /// A request that succeeds once the tasks have stayed up for the monitor time.
    pub fn new(revision: u64, kind: RequestKind) -> Self {
        Self {
            revision: Some(revision),
            kind,
            until: Until::Stays,
        }
    }
}

/// What a request asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RequestKind {
    /// A whole spec, which became the revision.
    Change,
    /// A whole spec that was in force already.
    Repeat,
    /// A number of tasks. Tasks of any version count, and an update that somebody else began does not.
    Scale,
}

/// How far tasks have to get.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// Their containers have been started.
    Started,
    /// They run, and are healthy where they have a health check.
    There,
    /// They have also stayed up for the monitor time.
    Stays,
    /// They have exited with 0.
    Completed,
}

/// The state of one slot with respect to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotState {
    /// It waits for other slots: for its turn in an update or a job.
    Queued,
    /// Its task is being placed or prepared, or waits for a restart.
    Preparing,
    /// Its container has been started and is not healthy yet.
    Starting,
    /// Its task runs, for less than the monitor time so far.
    Verifying,
    /// Its task has run for the monitor time.
    Running,
    /// Its task exited with 0, as its restart policy allows.
    Done,
    /// Its task failed and is not restarted, or keeps failing.
    Failed(String),
    /// No node takes its task and nothing under way frees one, but it is too early to give up.
    Unplaced(String),
    /// No node takes its task, and none will.
    Unschedulable(String),
}

/// The tasks of a service with respect to a request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tasks {
    /// Every slot that is to have a task.
    pub slots: Vec<SlotState>,
    /// Tasks that are no longer wanted have yet to stop.
    pub stopping: bool,
    /// The update has a step left that needs no task which lacks a node.
    pub update_advances: bool,
}

/// The result of a request so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OutcomeState {
    /// Not decided yet.
    InProgress,
    /// Not decided yet: all tasks run and are being monitored.
    Verifying,
    /// Not decided yet: only tasks without a node are left.
    Stalled,
    /// What was asked for runs, or has run and succeeded.
    Succeeded,
    /// The canary runs and waits to be promoted or aborted.
    Canary,
    /// Tasks failed and are not restarted, or keep failing.
    Failed,
    /// The update failed or was aborted, and the version before it runs.
    RolledBack,
    /// The update waits for a decision.
    Paused,
    /// Tasks have no node, and nothing under way frees one.
    Unschedulable,
    /// A later request asked for something else.
    Superseded,
    /// The service has no such revision.
    UnknownRevision,
}

impl OutcomeState {
    /// Whether there is nothing left to wait for.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::InProgress | Self::Verifying | Self::Stalled)
    }
}

/// The result of a request so far, with its reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outcome {
    /// The result.
    pub state: OutcomeState,
    /// Why, for a person; empty where the state says it all.
    pub reason: String,
}

impl OutcomeState {
    fn because(self, reason: impl Into<String>) -> Outcome {
        Outcome {
            state: self,
            reason: reason.into(),
        }
    }
}

/// Decides the outcome of `request`.
pub fn outcome(request: Request, service: &Service, tasks: &Tasks) -> Outcome {
    if let Some(wanted) = request.revision.filter(|it| *it > service.revision) {
        return OutcomeState::UnknownRevision.because(format!(
            "service \"{0}\" has no revision {wanted}, its newest is {1}; list revisions with: skep rollout history {0}",
            service.spec.name, service.revision
        ));
    }
    let update = service.update.as_ref();
    let update = update.filter(|_| request.kind != RequestKind::Scale);
    let undone = update.is_some_and(|update| undoes(request, service, update));
    if !undone && let Some(by) = superseded_by(request, service) {
        return superseded(service, by);
    }
    let of_tasks = of_tasks(request.until, service, tasks);
    let Some(update) = update else {
        return of_tasks;
    };
    match update.state {
        UpdateState::Paused | UpdateState::RollbackPaused => {
            return OutcomeState::Paused.because(&update.message);
        }
        UpdateState::Canary => return canary(service, update),
        UpdateState::Updating | UpdateState::RollbackStarted => {
            let started = request.until == Until::Started && !undone;
            let started = started && of_tasks.state == OutcomeState::Succeeded;
            let unplaced = |slot: &SlotState| matches!(slot, SlotState::Unschedulable(_));
            let blocked = !tasks.update_advances && tasks.slots.iter().any(unplaced);
            let stalled = !tasks.update_advances && of_tasks.state == OutcomeState::Stalled;
            if !(started || stalled || blocked && of_tasks.state.is_final()) {
                return OutcomeState::InProgress.because(&update.message);
            }
        }
        UpdateState::Completed | UpdateState::RollbackCompleted => {}
    }
    if undone {
        return rolled_back(service, update, tasks, of_tasks);
    }
    of_tasks
}

/// The outcome as far as tasks decide it.
fn of_tasks(until: Until, service: &Service, tasks: &Tasks) -> Outcome {
    let to_complete = until == Until::Completed || service.spec.mode.is_job();
    let (mut moving, mut verifying, mut queued) = (false, false, false);
    let (mut unplaced, mut unschedulable) = (None, None);
    for slot in &tasks.slots {
        match slot {
            SlotState::Failed(why) => return OutcomeState::Failed.because(why),
            SlotState::Unplaced(why) => unplaced = unplaced.or(Some(why)),
            SlotState::Unschedulable(why) => unschedulable = unschedulable.or(Some(why)),
            SlotState::Queued => queued = true,
            SlotState::Done => {}
            SlotState::Preparing => moving = true,
            _ if until == Until::Started => {}
            SlotState::Starting => moving = true,
            _ if to_complete => moving = true,
            SlotState::Verifying => verifying |= until == Until::Stays,
            SlotState::Running => {}
        }
    }
    if moving || tasks.stopping && until != Until::Started {
        return OutcomeState::InProgress.because("");
    }
    match (unplaced, unschedulable) {
        (Some(why), _) => OutcomeState::Stalled.because(why),
        (None, Some(why)) if verifying => OutcomeState::Stalled.because(why),
        (None, Some(why)) => OutcomeState::Unschedulable.because(why),
        (None, None) if queued => OutcomeState::InProgress.because(""),
        (None, None) if verifying => OutcomeState::Verifying.because(""),
        (None, None) => OutcomeState::Succeeded.because(""),
    }
}

/// Whether `update` takes the request back: after a failure, or because its canary was aborted.
fn undoes(request: Request, service: &Service, update: &Update) -> bool {
    let concerns = match request.revision {
        None => service.revision == update.to,
        // An abort reports what it did to the canary.
        Some(wanted) if wanted == update.to => {
            update.canary.is_some() && request.kind == RequestKind::Change
        }
        Some(wanted) => (update.from..update.to).contains(&wanted),
    };
    concerns && service.undoing().is_some()
}

/// "Rolled back" promises that the version before runs, so it is reported only if that holds.
fn rolled_back(service: &Service, update: &Update, tasks: &Tasks, of_tasks: Outcome) -> Outcome {
    let why = service.kept(update.to).map_or("", |it| &it.why);
    let serves = |slot: &SlotState| matches!(slot, SlotState::Running | SlotState::Done);
    let clean = update.state.finished() && update.failed.is_empty();
    match of_tasks.state {
        _ if clean => OutcomeState::RolledBack.because(why),
        OutcomeState::Succeeded => OutcomeState::RolledBack.because(why),
        OutcomeState::Unschedulable if tasks.slots.iter().any(serves) => {
            OutcomeState::RolledBack.because(format!("{why}; still pending: {}", of_tasks.reason))
        }
        state if state.is_final() => {
            state.because(format!("{why}; in the rollback: {}", of_tasks.reason))
        }
        _ => of_tasks,
    }
}

fn canary(service: &Service, update: &Update) -> Outcome {
    let state = match update.failed.is_empty() {
        true => OutcomeState::Canary,
        false => OutcomeState::Paused,
    };
    state.because(format!(
        "{}; continue with: skep rollout promote {1}; roll back with: skep rollout abort {1}",
        update.message, service.spec.name
    ))
}

/// The later revision that asks for something else. Scaling does not supersede the update that it happens in.
fn superseded_by(request: Request, service: &Service) -> Option<u64> {
    let wanted = request.revision.filter(|it| *it < service.revision)?;
    let requested = service.kept(wanted).map(|it| &*it.spec);
    let other_count = requested.is_none_or(|requested| requested.mode != service.spec.mode);
    let other_tasks = requested.is_none_or(|requested| !requested.same_tasks(&service.spec));
    let leads_to = service.update.as_ref().map_or(0, |update| update.to);
    match request.kind {
        RequestKind::Scale => other_count.then_some(service.revision),
        _ if leads_to > wanted => Some(leads_to),
        _ => (leads_to < wanted && (other_count || other_tasks)).then_some(service.revision),
    }
}

fn superseded(service: &Service, by: u64) -> Outcome {
    let who = match service.kept(by).map(|it| (&*it.by, &*it.why)) {
        None | Some(("", _)) => String::new(),
        Some((who, "")) => format!(" by {who}"),
        Some((who, why)) => format!(" by {who} ({why})"),
    };
    OutcomeState::Superseded.because(format!("by revision {by}{who}"))
}

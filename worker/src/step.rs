//! Decides the next action for one task. Pure.
//!
//! `step` takes a task's desired state and its actual state on this node, and returns one action and the status to
//! report. The driver performs the action, records the result in [`Local`] and calls again; it never decides. The
//! function is deterministic, so a restarted daemon resumes where it was: it rebuilds [`Local`] from its database and
//! from the supervisors that are still running.

mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::file::FileId;
use skep_proto::image::RegistryAuth;
use skep_proto::spec::{Mount, MountSource, STOP_GRACE};
use skep_proto::task::{TaskState, TaskStatus};
use skep_proto::time::WallTime;

pub use crate::clock::Moment;
#[doc(hidden)]
pub use crate::compat::in_step::*;
use crate::exec::ExecError;
use crate::health::{Health, PriorHealth};
use status::status;

/// The actual state of a task on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Local {
    /// Its life-cycle stage.
    pub stage: Stage,
    /// When it entered that stage, by the wall clock.
    pub since: WallTime,
    /// Connections queued before it was drained have been accepted, or the wait for that timed out.
    pub settled: bool,
    /// When the stop signal was sent.
    pub stopped: Option<Moment>,
    /// SIGKILL was sent.
    pub killed: bool,
    /// Set while its image is unavailable.
    pub lacking: Option<PullBackoff>,
    /// A notice for the user while it runs.
    pub note: String,
    /// Its health check state.
    pub health: HealthState,
    /// Set, with the reason, when it is stopped for being unhealthy.
    pub unwell: Option<String>,
    /// Revisions of the secrets and configs mounted in its container.
    pub files: BTreeMap<FileId, u64>,
    /// The revisions of its secrets and configs whose content this node has.
    pub contents: BTreeSet<(FileId, u64)>,
    /// After a failed attempt, the earliest time to update a running container's secrets and configs again.
    pub give_again: Moment,
    /// Its stop grace period, for when no assignment names it any more; `None` is the default.
    pub grace: Option<Duration>,
    /// Whether it holds mounts on this node.
    pub mounts: Mounts,
}

/// Whether a task holds volume or bind mounts. It takes them when its container is created.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Mounts {
    /// It holds none.
    #[default]
    Released,
    /// It may hold some.
    Held,
    /// The last attempt to unmount failed.
    Stuck {
        /// Why, for the user.
        reason: String,
        /// When to try again.
        again: Moment,
    },
}

impl Mounts {
    /// What a task holds from the creation of its container on.
    pub fn of(task: &AssignedTask) -> Self {
        let on_node = |mount: &Mount| !matches!(mount.source, MountSource::Tmpfs { .. });
        match task.spec.container.mounts.iter().any(on_node) {
            true => Self::Held,
            false => Self::Released,
        }
    }
}

/// What is known of a task's health.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthState {
    /// It is not yet known whether it has a check.
    Unknown(PriorHealth),
    /// It has no check and is healthy while it runs.
    Never,
    /// Its check determines its health.
    By(Health),
}

impl Default for HealthState {
    fn default() -> Self {
        Self::Unknown(PriorHealth::Nothing)
    }
}

impl HealthState {
    /// Returns whether a check has succeeded or there is no check.
    pub fn is_well(&self) -> bool {
        match self {
            Self::Unknown(known) => *known == PriorHealth::Well,
            Self::Never => true,
            Self::By(health) => health.is_well(),
        }
    }
}

/// The retry state of an image that is unavailable for now.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PullBackoff {
    /// A message for the user.
    pub reason: String,
    /// When the first attempt failed.
    pub since: Moment,
    /// When to retry.
    pub again: Moment,
    /// The credentials last used. Different credentials trigger an immediate retry.
    pub login: Option<Arc<RegistryAuth>>,
}

/// Initial retry delay for an unavailable image; it grows with the time since the first failure.
const INITIAL_PULL_DELAY: Duration = Duration::from_millis(500);
/// Maximum retry delay.
const MAX_PULL_DELAY: Duration = Duration::from_secs(5);
/// Retry delay for rejected credentials: some registries lock out clients that retry them often.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(60);
/// After this time the task is rejected, and its restart policy decides whether another node tries.
const PULL_TIMEOUT: Duration = Duration::from_secs(600);

impl PullBackoff {
    /// Returns the state after another failed attempt with this login, or `None` to give up.
    pub fn again(
        before: Option<&Self>,
        error: &ExecError,
        login: Option<Arc<RegistryAuth>>,
        now: Moment,
    ) -> Option<Self> {
        let since = before.map_or(now, |before| before.since);
        let lacked = now.0.saturating_sub(since.0);
        let wait = match error.wants_login() {
            true => LOGIN_RETRY_DELAY,
            false => lacked.clamp(INITIAL_PULL_DELAY, MAX_PULL_DELAY),
        };
        (lacked < PULL_TIMEOUT).then(|| Self {
            reason: error.to_string(),
            since,
            again: now.after(wait),
            login,
        })
    }

    fn waits(&self, task: &AssignedTask, now: Moment) -> bool {
        now < self.again && self.login == task.auth
    }
}

/// A task's life-cycle stage on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// Nothing of it exists on this node.
    #[default]
    Absent,
    /// Its image is pulled and verified.
    Fetched,
    /// Its network namespace exists and has its addresses.
    Attached,
    /// Its container is created but not started.
    Created,
    /// It was started.
    Running {
        /// Its init process.
        pid: i32,
    },
    /// It has exited or failed to start. Its resources still exist.
    Ended(Ending),
    /// It has ended and its resources are removed; only the outcome remains.
    Removed(Ending),
}

/// How a task ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ending {
    /// What happened.
    pub cause: Cause,
    /// For the user: why it could not start, or how it was killed. May be empty.
    pub error: String,
}

/// Why a task ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// Its init process exited with this code; 128 + signal if a signal killed it.
    Exited(i32),
    /// It could not start: the image, the container or the network failed.
    CouldNotBegin,
    /// It was stopped before it started.
    Cancelled,
    /// Its supervisor is gone and the exit status is unknown.
    Lost,
}

/// One action. The driver performs it and calls `step` again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Pull the image; leads to [`Stage::Fetched`].
    FetchImage,
    /// Create the network namespace and its interfaces; leads to [`Stage::Attached`].
    Attach,
    /// Create the container; leads to [`Stage::Created`].
    Create,
    /// Start it; leads to [`Stage::Running`].
    Start,
    /// Mount its secrets and configs, and send any signal that came with them; updates [`Local::files`].
    Give,
    /// Find out whether it has a health check; updates [`Local::health`].
    LearnCheck,
    /// Run its health check; updates [`Local::health`] or [`Local::unwell`].
    Test,
    /// Let it accept connections queued before all nodes knew that it is draining; sets [`Local::settled`].
    Settle,
    /// Send this signal, or the image's own stop signal if `None`; then set [`Local::stopped`].
    SignalStop(Option<i32>),
    /// Send SIGKILL to all of its processes; then set [`Local::killed`].
    Kill,
    /// End it without having started it; leads to [`Stage::Ended`] with [`Cause::Cancelled`].
    Cancel,
    /// Unmount the volumes that no other task uses; leads to [`Mounts::Released`] or [`Mounts::Stuck`].
    Unmount,
    /// Remove its resources: container, root file system, network namespace, log. Leads to [`Stage::Removed`].
    Remove,
    /// Wait until this moment, or until something changes.
    Wait(Moment),
    /// Wait until something changes.
    Rest,
    /// Forget it: nothing is left and no assignment names it.
    Forget,
}

/// What to do and what to report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The next action.
    pub action: Action,
    /// The current status. The driver sends it if it differs from the last acknowledged one; `None` if managers no
    /// longer know the task.
    pub status: Option<TaskStatus>,
}

/// Returns the next step for a task. `task` is `None` if no assignment names it, in which case it is removed from this
/// node.
pub fn step(task: Option<&AssignedTask>, local: &Local, now: Moment) -> Step {
    let action = unmount(local, now).unwrap_or_else(|| match task {
        None => unwanted(local, now),
        Some(task) if task.desired > TaskState::Running => stop(task, local, now),
        Some(task) => go(task, local, now),
    });
    Step {
        action,
        status: task.map(|task| status(task, local, action)),
    }
}

/// Advances a task one stage at a time, up to its desired state.
fn go(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Absent => match &local.lacking {
            Some(lacking) if lacking.waits(task, now) => Action::Wait(lacking.again),
            _ => Action::FetchImage,
        },
        Stage::Fetched => Action::Attach,
        Stage::Attached if task.desired < TaskState::Running && uses_node(task) => Action::Rest,
        Stage::Attached => Action::Create,
        Stage::Running { .. } if local.unwell.is_some() => end(task, local, now),
        Stage::Running { .. } if can_mount_files(task, local) && now < local.give_again => {
            no_later(test(local, now), local.give_again)
        }
        Stage::Created | Stage::Running { .. } if can_mount_files(task, local) => Action::Give,
        Stage::Running { .. } => test(local, now),
        Stage::Created if pending_files(task, local).next().is_some() => Action::Rest,
        Stage::Created if task.desired >= TaskState::Running => Action::Start,
        Stage::Created | Stage::Ended(_) | Stage::Removed(_) => Action::Rest,
    }
}

/// Whether its container mounts something of the node. Such a container is created only when it is to start: the task
/// it replaces may still have the disk, and files and devices may change during a restart delay.
fn uses_node(task: &AssignedTask) -> bool {
    let privileges = &task.spec.container.privileges;
    Mounts::of(task) == Mounts::Held || privileges.privileged || !privileges.devices.is_empty()
}

/// A task that has ended releases its mounts before anything else.
fn unmount(local: &Local, now: Moment) -> Option<Action> {
    if !matches!(local.stage, Stage::Ended(_)) {
        return None;
    }
    match local.mounts {
        Mounts::Released => None,
        Mounts::Stuck { again, .. } if now < again => Some(Action::Wait(again)),
        Mounts::Held | Mounts::Stuck { .. } => Some(Action::Unmount),
    }
}

/// Returns the secrets and configs that are missing or outdated in the container.
pub fn pending_files<'a>(
    task: &'a AssignedTask,
    local: &'a Local,
) -> impl Iterator<Item = &'a AssignedFile> {
    let shown = |it: &AssignedFile| local.files.get(&it.file) == Some(&it.revision);
    task.files.iter().filter(move |it| !shown(it))
}

/// Returns whether there are files to mount and all their content is available. A template may include any of the
/// others.
fn can_mount_files(task: &AssignedTask, local: &Local) -> bool {
    let here = |it: &AssignedFile| local.contents.contains(&(it.file, it.revision));
    let templates = task.files.iter().any(|it| it.template);
    let all_here = match templates {
        true => task.files.iter().all(here),
        false => pending_files(task, local).all(here),
    };
    all_here && pending_files(task, local).next().is_some()
}

/// Returns the distinct signals, ascending, for a running container's pending file updates. A file mounted for the
/// first time sends no signal.
pub fn signals(task: &AssignedTask, local: &Local) -> BTreeSet<i32> {
    let signals = pending_files(task, local).filter_map(|it| {
        let shown = *local.files.get(&it.file)?;
        let (since, signal) = it.signal?;
        (since > shown).then_some(signal)
    });
    signals.collect()
}

/// Schedules the health checks of a task that is and should be running.
fn test(local: &Local, now: Moment) -> Action {
    match &local.health {
        HealthState::Unknown(_) => Action::LearnCheck,
        HealthState::Never => Action::Rest,
        HealthState::By(health) if now >= health.next() => Action::Test,
        HealthState::By(health) => Action::Wait(health.next()),
    }
}

/// Limits an action's wait to `latest`.
fn no_later(action: Action, latest: Moment) -> Action {
    match action {
        Action::Rest => Action::Wait(latest),
        Action::Wait(until) => Action::Wait(until.min(latest)),
        action => action,
    }
}

/// Sends the stop signal, waits for the grace period, then kills.
fn end(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    let container = &task.spec.container;
    match local.stopped {
        None => Action::SignalStop(container.stop_signal),
        Some(at) => kill_after(at.after(container.stop_grace), local, now),
    }
}

/// Shuts a task down: signal, grace period, kill. An ended task is kept until it is to be removed.
fn stop(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Absent | Stage::Fetched | Stage::Attached | Stage::Created => Action::Cancel,
        // A task that is being stopped for being unhealthy does not wait for the drain.
        Stage::Running { .. } if !task.drained && local.unwell.is_none() => Action::Rest,
        Stage::Running { .. } if unsettled(task, local) => Action::Settle,
        Stage::Running { .. } => end(task, local, now),
        Stage::Ended(_) if task.desired == TaskState::Remove => Action::Remove,
        Stage::Ended(_) | Stage::Removed(_) => Action::Rest,
    }
}

/// Returns whether the task may have unaccepted connections. It stops listening on its stop signal, and the kernel then
/// resets those that are still queued.
fn unsettled(task: &AssignedTask, local: &Local) -> bool {
    let begun = local.settled || local.stopped.is_some() || local.unwell.is_some();
    !begun && !task.attachments.is_empty()
}

fn kill_after(grace_ends: Moment, local: &Local, now: Moment) -> Action {
    if local.killed {
        Action::Rest
    } else if now >= grace_ends {
        Action::Kill
    } else {
        Action::Wait(grace_ends)
    }
}

/// No assignment names it: it is stopped with the signal and grace period stored with its container, then removed.
fn unwanted(local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Running { .. } => match local.stopped {
            None => Action::SignalStop(None),
            Some(at) => kill_after(at.after(local.grace.unwrap_or(STOP_GRACE)), local, now),
        },
        Stage::Fetched | Stage::Attached | Stage::Created => Action::Cancel,
        Stage::Ended(_) => Action::Remove,
        Stage::Absent | Stage::Removed(_) => Action::Forget,
    }
}

#[cfg(test)]
#[path = "step_tests.rs"]
mod tests;

//! What to do next for one task. Pure.
//!
//! `step` takes what a manager wants of a task and what is true of it on this node, and gives one act and
//! what is to be reported. The driver carries out the act, writes the result into [`Local`] and asks again;
//! it never decides. The same question always gets the same answer, so a daemon that restarts goes on where
//! it was: it fills [`Local`] from its database and from the supervisors that still run.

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

use crate::exec::ExecError;
use crate::health::{Health, Known};
use status::status;

/// Time of this node's monotonic clock, since an arbitrary beginning.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Moment(pub Duration);

impl Moment {
    /// This moment and `delay`.
    #[must_use]
    pub fn after(self, delay: Duration) -> Self {
        Self(self.0.saturating_add(delay))
    }
}

/// What is true of a task on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Local {
    /// How far it has come.
    pub stage: Stage,
    /// When it came there, by the wall clock.
    pub since: WallTime,
    /// What was connected before it drained has been accepted, or was waited for long enough.
    pub settled: bool,
    /// When the stop signal was sent.
    pub stopped: Option<Moment>,
    /// SIGKILL was sent.
    pub killed: bool,
    /// Its image could not be had yet.
    pub lacking: Option<Lacking>,
    /// What its user is to know while it runs.
    pub note: String,
    /// What the tests of its health have shown.
    pub health: Checked,
    /// Why it is stopped though nobody asked for that: it is not well.
    pub unwell: Option<String>,
    /// Revisions of the secrets and configs that its container shows.
    pub files: BTreeMap<FileId, u64>,
    /// Contents of its secrets and configs that are here.
    pub contents: BTreeSet<(FileId, u64)>,
    /// Until then what runs is not shown new ones: the last attempt failed.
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

/// How far a task's health is known.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Checked {
    /// It is not known yet whether it has a check.
    Unknown(Known),
    /// It has none: it is well while it runs.
    Never,
    /// By its check.
    By(Health),
}

impl Default for Checked {
    fn default() -> Self {
        Self::Unknown(Known::Nothing)
    }
}

impl Checked {
    /// Whether a test has succeeded, or none is made.
    pub fn is_well(&self) -> bool {
        match self {
            Self::Unknown(known) => *known == Known::Well,
            Self::Never => true,
            Self::By(health) => health.is_well(),
        }
    }
}

/// An image that could not be had yet, though it may be later.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lacking {
    /// For a person.
    pub reason: String,
    /// When it was first tried in vain.
    pub since: Moment,
    /// When it is tried again.
    pub again: Moment,
    /// What its registry was shown: with another login it is tried at once.
    pub login: Option<Arc<RegistryAuth>>,
}

/// The first wait for an image that nobody gives; it grows with the time it has been lacking.
const FIRST_WAIT: Duration = Duration::from_millis(500);
/// The longest.
const LONGEST_WAIT: Duration = Duration::from_secs(5);
/// A registry that refuses a login is not asked more often with the same: some lock out who guesses.
const LOGIN_WAIT: Duration = Duration::from_secs(60);
/// Then the task is rejected, and its restart policy says whether another node tries.
const GIVEN_UP: Duration = Duration::from_secs(600);

impl Lacking {
    /// After another attempt in vain with this login; `None` when it is to be given up.
    pub fn again(
        before: Option<&Self>,
        error: &ExecError,
        login: Option<Arc<RegistryAuth>>,
        now: Moment,
    ) -> Option<Self> {
        let since = before.map_or(now, |before| before.since);
        let lacked = now.0.saturating_sub(since.0);
        let wait = match error.wants_login() {
            true => LOGIN_WAIT,
            false => lacked.clamp(FIRST_WAIT, LONGEST_WAIT),
        };
        (lacked < GIVEN_UP).then(|| Self {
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

/// How far a task has come on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Stage {
    /// Nothing of it is here.
    #[default]
    Absent,
    /// Its image is here, whole and verified.
    Fetched,
    /// Its network namespace stands and has its addresses.
    Attached,
    /// Its container is made and waits to be started.
    Created,
    /// It was started.
    Running {
        /// Its first process.
        pid: i32,
    },
    /// It has ended, or could not begin. What is left of it is still here.
    Ended(Ending),
    /// It ended and nothing is left of it save how.
    Removed(Ending),
}

/// How a task ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ending {
    /// What happened.
    pub cause: Cause,
    /// For a person: why it could not begin, or how it was killed. Empty when there is nothing to say.
    pub error: String,
}

/// Why a task is over.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// Its first process ended: exit code, 128 + signal when a signal ended it.
    Exited(i32),
    /// It could not begin: no image, no container, no network.
    CouldNotBegin,
    /// It was told to end before it began.
    Cancelled,
    /// Its supervisor is gone and nobody knows how it ended.
    Lost,
}

/// One thing to do. The driver does it and asks again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Get the image; leads to [`Stage::Fetched`].
    FetchImage,
    /// Make the network namespace and its interfaces; leads to [`Stage::Attached`].
    Attach,
    /// Make the container; leads to [`Stage::Created`].
    Create,
    /// Start it; leads to [`Stage::Running`].
    Start,
    /// Show it its secrets and configs, and send it a signal where one came with them; leads to [`Local::files`].
    Give,
    /// Find out whether it has a health check; leads to [`Local::health`].
    LearnCheck,
    /// Test its health; leads to [`Local::health`], or to [`Local::unwell`].
    Test,
    /// Let it accept what was connected before everybody knew that it drains; leads to [`Local::settled`].
    Settle,
    /// Send this signal, or the image's own stop signal if `None`; then set [`Local::stopped`].
    SignalStop(Option<i32>),
    /// Send SIGKILL to all of its processes; then set [`Local::killed`].
    Kill,
    /// End it without having started it; leads to [`Stage::Ended`] with [`Cause::Cancelled`].
    Cancel,
    /// Unmount the volumes that no other task uses; leads to [`Mounts::Released`] or [`Mounts::Stuck`].
    Unmount,
    /// Take away what is left of it: container, root, network namespace, log. Leads to [`Stage::Removed`].
    Remove,
    /// Nothing before this moment, unless something changes.
    Wait(Moment),
    /// Nothing until something changes.
    Rest,
    /// It may be forgotten: nothing is left and nobody asks for it.
    Forget,
}

/// What to do and what to report.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The next act.
    pub action: Action,
    /// What is true now. The driver sends it when it differs from what was last acknowledged; `None` when
    /// managers no longer know the task.
    pub status: Option<TaskStatus>,
}

/// What to do next for a task. `task` is `None` when no assignment names it: then nothing of it is to be here.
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

/// On the way up: one rung at a time, and no further than desired.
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
        Stage::Running { .. } if can_give(task, local) && now < local.give_again => {
            no_later(test(local, now), local.give_again)
        }
        Stage::Created | Stage::Running { .. } if can_give(task, local) => Action::Give,
        Stage::Running { .. } => test(local, now),
        Stage::Created if ungiven(task, local).next().is_some() => Action::Rest,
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

/// Secrets and configs that its container does not show as it is to.
pub fn ungiven<'a>(
    task: &'a AssignedTask,
    local: &'a Local,
) -> impl Iterator<Item = &'a AssignedFile> {
    let shown = |it: &AssignedFile| local.files.get(&it.file) == Some(&it.revision);
    task.files.iter().filter(move |it| !shown(it))
}

/// Whether there is something to show, and all of it is here. A template may hold any of the others.
fn can_give(task: &AssignedTask, local: &Local) -> bool {
    let here = |it: &AssignedFile| local.contents.contains(&(it.file, it.revision));
    let templates = task.files.iter().any(|it| it.template);
    let all_here = match templates {
        true => task.files.iter().all(here),
        false => ungiven(task, local).all(here),
    };
    all_here && ungiven(task, local).next().is_some()
}

/// Signals that come with what a running container has not been shown: each once, ascending. What it has never
/// shown comes without one.
pub fn signals(task: &AssignedTask, local: &Local) -> BTreeSet<i32> {
    let signals = ungiven(task, local).filter_map(|it| {
        let shown = *local.files.get(&it.file)?;
        let (since, signal) = it.signal?;
        (since > shown).then_some(signal)
    });
    signals.collect()
}

/// A task that runs and is to run is looked after, if it has a check.
fn test(local: &Local, now: Moment) -> Action {
    match &local.health {
        Checked::Unknown(_) => Action::LearnCheck,
        Checked::Never => Action::Rest,
        Checked::By(health) if now >= health.next() => Action::Test,
        Checked::By(health) => Action::Wait(health.next()),
    }
}

/// The same, save that nothing is waited for beyond `latest`.
fn no_later(action: Action, latest: Moment) -> Action {
    match action {
        Action::Rest => Action::Wait(latest),
        Action::Wait(until) => Action::Wait(until.min(latest)),
        action => action,
    }
}

/// Signal, grace, kill.
fn end(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    let container = &task.spec.container;
    match local.stopped {
        None => Action::SignalStop(container.stop_signal),
        Some(at) => kill_after(at.after(container.stop_grace), local, now),
    }
}

/// On the way down: signal, grace, kill. What ended is kept until it is to be removed.
fn stop(task: &AssignedTask, local: &Local, now: Moment) -> Action {
    match local.stage {
        Stage::Absent | Stage::Fetched | Stage::Attached | Stage::Created => Action::Cancel,
        // One that is being stopped because it is not well goes on being stopped.
        Stage::Running { .. } if !task.drained && local.unwell.is_none() => Action::Rest,
        Stage::Running { .. } if unsettled(task, local) => Action::Settle,
        Stage::Running { .. } => end(task, local, now),
        Stage::Ended(_) if task.desired == TaskState::Remove => Action::Remove,
        Stage::Ended(_) | Stage::Removed(_) => Action::Rest,
    }
}

/// Whether somebody may be connected whom it has not accepted: it stops listening when it gets its signal, and the
/// kernel sends away who waits then.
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

//! The actual state of a task on this node, and the actions that change it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::assignment::{AssignedFile, AssignedTask};
use skep_proto::file::FileId;
use skep_proto::image::RegistryAuth;
use skep_proto::spec::{Mount, MountSource};
use skep_proto::time::WallTime;

use crate::containers::ExecError;
use crate::containers::health::{Health, PriorHealth};
use crate::node::clock::Moment;

/// The actual state of a task on this node.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Local {
    /// Its life-cycle stage.
    pub stage: Stage,
    /// When it entered that stage, by the wall clock.
    pub since: WallTime,
    /// Connections queued before it was drained have been accepted, or the wait for that timed out.
    pub settled: bool,
    /// Its `post_start` hooks have succeeded.
    pub has_run_post_start: bool,
    /// Its `pre_stop` hooks were started. They may end its program.
    pub has_begun_pre_stop: bool,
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
    /// Set, with the reason, when it is stopped for being unhealthy or for a failed hook.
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

    pub(super) fn waits(&self, task: &AssignedTask, now: Moment) -> bool {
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
    /// Run its `post_start` hooks; sets [`Local::has_run_post_start`] or [`Local::unwell`].
    PostStart,
    /// Run its `pre_stop` hooks; sets [`Local::has_begun_pre_stop`].
    PreStop,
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

/// Returns the secrets and configs that are missing or outdated in the container.
pub fn pending_files<'a>(
    task: &'a AssignedTask,
    local: &'a Local,
) -> impl Iterator<Item = &'a AssignedFile> {
    let shown = |it: &AssignedFile| local.files.get(&it.file) == Some(&it.revision);
    task.files.iter().filter(move |it| !shown(it))
}

//! A service as stored in the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::ids::{NetworkId, NodeId, ServiceId, TaskId};
use crate::login::Logins;
use crate::spec::{Protocol, PublishMode, ServiceSpec, TaskSpec, UpdateConfig};
use crate::task::Slot;
use crate::time::{ClusterTime, WallTime};

/// Number of revisions kept per service, including the current one.
pub const REVISIONS_KEPT: usize = 12;
/// The author recorded on the revision that automatically rolls back a failed update.
pub const AUTO_ROLLBACK_AUTHOR: &str = "skep";

/// A service as stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// Randomly generated.
    pub id: ServiceId,
    /// Log index of the last change.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// When its spec last changed.
    pub updated: WallTime,
    /// The current spec.
    pub spec: Arc<ServiceSpec>,
    /// Revision number of the current spec, starting at 1.
    pub revision: u64,
    /// The revision that introduced the current task spec, from which new tasks are created. A rollback reuses an older
    /// one if tasks of it still exist.
    pub template: u64,
    /// The current task spec and those that tasks still refer to, by revision.
    pub templates: BTreeMap<u64, Arc<TaskSpec>>,
    /// Its VIP on each of its networks.
    pub vips: BTreeMap<NetworkId, Ipv4Addr>,
    /// Its published ports, including those that a manager allocated.
    pub ports: Vec<PortBinding>,
    /// Set when the service is removed: its tasks are stopped, then it is deleted.
    pub removed: Option<ClusterTime>,
    /// Registry credentials for its images. Not part of the spec, so changing them replaces no task.
    pub logins: Logins,
    /// The last [`REVISIONS_KEPT`] revisions, including the current one, in ascending order.
    pub history: Vec<Revision>,
    /// The most recent update, with all the state needed to resume it.
    pub update: Option<Update>,
    /// Tasks that stop once a replacement runs on another node, to spread the service evenly.
    pub moving: BTreeSet<TaskId>,
    /// The rebalance in progress.
    pub rebalance: Option<Rebalance>,
    /// Why the autoscaler last changed the replica count; empty if it never has.
    pub scale_reason: String,
    /// The condition of its update, if one was stored. Only managers have it, and only a change of its own sets it.
    pub condition: Option<UpdateCondition>,
}

/// What an update waits for, or has ended with.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UpdateCondition {
    /// The target of that update.
    pub revision: u64,
    /// Its version has failed its error rate before, so a quiet minute must not pass it.
    pub needs_request: bool,
    /// It was paused because a task accepts no connection on a route's port, or never responds there.
    pub has_closed_port: bool,
    /// A pull is being repeated.
    pub waits_for_image: bool,
    /// It was completed while most requests of its routes had got no response.
    pub has_unserved_requests: bool,
}

/// The progress of a rebalance.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rebalance {
    /// The moves that have not begun, in order.
    pub waiting: Vec<TaskMove>,
    /// The current batch.
    pub active: Vec<TaskMove>,
    /// When it started. A task failure after this stops it.
    pub started: ClusterTime,
    /// When the current batch began; between batches, the earliest start of the next.
    pub next: ClusterTime,
}

/// The replacement of a running task by one on another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TaskMove {
    /// The task to replace.
    pub task: TaskId,
    /// The node for its replacement.
    pub to: NodeId,
}

impl Service {
    /// Returns the revision from before the last request. As in Swarm, an automatic rollback leaves none.
    pub fn before_last_request(&self) -> Option<&Revision> {
        let is_automatic = self
            .kept(self.revision)
            .is_some_and(|it| it.by == AUTO_ROLLBACK_AUTHOR);
        self.kept(self.revision.checked_sub(1)?)
            .filter(|_| !is_automatic)
    }

    /// Returns revision `number` if it is still in the history.
    pub fn kept(&self, number: u64) -> Option<&Revision> {
        self.history
            .iter()
            .find(|revision| revision.number == number)
    }

    /// Returns the number of the newest revision that a user requested, skipping automatic rollbacks.
    pub fn asked_for_last(&self) -> u64 {
        let mut newest = self.history.iter().rev();
        let asked = newest.find(|revision| revision.by != AUTO_ROLLBACK_AUTHOR);
        asked.map_or(self.revision, |revision| revision.number)
    }

    /// Returns the update if it is in progress or paused.
    pub fn unfinished(&self) -> Option<&Update> {
        self.update
            .as_ref()
            .filter(|update| !update.state.finished())
    }

    /// Returns the update if it is in progress.
    pub fn updating(&self) -> Option<&Update> {
        self.update.as_ref().filter(|update| update.state.goes_on())
    }

    /// The update, if it takes back one that failed or a canary that was aborted.
    pub fn undoing(&self) -> Option<&Update> {
        let update = self.update.as_ref().filter(|it| it.state.rolls_back())?;
        let automatic = self
            .kept(update.to)
            .is_some_and(|it| it.by == AUTO_ROLLBACK_AUTHOR);
        (automatic || update.canary.is_some()).then_some(update)
    }

    /// Whether a rollback skips `revision`. Managers below feature level 6 mark none, so what an automatic rollback
    /// took back counts too.
    pub fn is_abandoned(&self, revision: &Revision) -> bool {
        let next = self.kept(revision.number.saturating_add(1));
        let undone = |update: &Update| (update.from..update.to).contains(&revision.number);
        revision.abandoned
            || next.is_some_and(|next| next.by == AUTO_ROLLBACK_AUTHOR)
            || self.undoing().is_some_and(undone)
    }

    /// The newest revision that ran before the tasks in force were asked for.
    pub fn last_working(&self) -> Option<&Revision> {
        let newest_first = self.history.iter().rev();
        let mut earlier = newest_first.skip_while(|it| it.spec.same_tasks(&self.spec));
        earlier.find(|it| !self.is_abandoned(it))
    }

    /// The last revision that ran with another spec, which Docker's rollback returns to. `None` if there is none, or if the
    /// service has returned to the last version that ran already.
    pub fn rollback_target(&self) -> Option<&Revision> {
        self.last_other(|spec| *spec == *self.spec, ServiceSpec::same_tasks)
    }

    /// Like [`Self::rollback_target`], but revisions that have changed only settings do not count.
    pub fn previous_version(&self) -> Option<&Revision> {
        self.last_other(
            |spec| spec.same_version(&self.spec),
            ServiceSpec::same_version,
        )
    }

    /// The newest earlier revision that has run, skipping those that `is_current` accepts. `None` if only abandoned ones lie
    /// between it and the current revision, and it `is_same` as that.
    pub fn last_other(
        &self,
        is_current: impl Fn(&ServiceSpec) -> bool,
        is_same: impl Fn(&ServiceSpec, &ServiceSpec) -> bool,
    ) -> Option<&Revision> {
        let forward = self
            .unfinished()
            .filter(|update| !update.state.rolls_back());
        if let Some(base) = forward.and_then(|update| self.kept(update.from)) {
            return Some(base);
        }

        let mut earlier = self.history.iter().rev();
        let previous = earlier
            .find(|revision| revision.number < self.revision && !is_current(&revision.spec))?;
        if !self.is_abandoned(previous) {
            return Some(previous);
        }
        let working = earlier.find(|revision| !self.is_abandoned(revision))?;
        (!is_same(&working.spec, &self.spec)).then_some(working)
    }

    /// The revisions that trimming the history has to keep: the one in force, those of an unfinished update, and those
    /// that a rollback returns to.
    pub fn needed_revisions(&self) -> BTreeSet<u64> {
        let update = self.unfinished().into_iter();
        let targets = [
            self.rollback_target(),
            self.previous_version(),
            self.last_working(),
        ];
        let targets = targets.into_iter().flatten().map(|it| it.number);
        update
            .flat_map(|update| [update.from, update.to])
            .chain(targets)
            .chain([self.revision])
            .collect()
    }
}

/// One version of a service's spec, with its author, time and reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revision {
    /// The revision number, starting at 1.
    pub number: u64,
    /// The whole spec.
    pub spec: Arc<ServiceSpec>,
    /// When it was requested.
    pub at: WallTime,
    /// The author, such as `user@host`; empty if not given.
    pub by: String,
    /// The reason that the user gave.
    pub why: String,
    /// It was replaced before its tasks had run successfully, so a rollback skips it.
    pub abandoned: bool,
}

/// The progress of a rolling update from one task spec to the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update {
    /// The current state.
    pub state: UpdateState,
    /// The revision to roll back to on failure.
    pub from: u64,
    /// The revision that started the update.
    pub to: u64,
    /// When it started.
    pub started: WallTime,
    /// When it was completed.
    pub ended: Option<WallTime>,
    /// Human-readable description of its progress, or of why it is blocked.
    pub message: String,
    /// How tasks are replaced.
    pub config: UpdateConfig,
    /// Number of slots to replace when it started: the denominator of the failure ratio.
    pub total: u32,
    /// Slots being replaced: from when the old task is stopped or a new one is created beside it, until the new one
    /// runs and the delay has passed. Limited by the parallelism.
    pub replacing: BTreeSet<Slot>,
    /// Slots whose new task failed.
    pub failed: BTreeSet<Slot>,
    /// Number of slots to update before waiting for promotion. In a rollback, set if it undoes a canary.
    pub canary: Option<u32>,
    /// The service's pre-update job, if it has had one.
    pub before: Option<PreUpdateJob>,
}

/// A job that must succeed before an update replaces tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PreUpdateJob {
    /// The job, which is a separate service.
    pub job: ServiceId,
    /// The job succeeded, or the update does not wait for it.
    pub done: bool,
}

impl PreUpdateJob {
    /// Appended to the service name to form the job name.
    pub const SUFFIX: &str = ".before";
}

/// The state of an update: Docker's states, plus `Canary`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateState {
    /// In progress.
    Updating,
    /// Waiting for the user to decide.
    Paused,
    /// All tasks have the new spec.
    Completed,
    /// A rollback is in progress.
    RollbackStarted,
    /// The rollback is waiting for the user to decide.
    RollbackPaused,
    /// All tasks have the previous spec.
    RollbackCompleted,
    /// The canary tasks have the new spec and have been monitored. The update waits to be promoted or aborted.
    Canary,
}

impl Update {
    /// Returns how many slots may have the new spec before promotion; `None` if all may, or during a rollback.
    pub fn canary_of(&self) -> Option<u32> {
        self.canary.filter(|_| !self.state.rolls_back())
    }

    /// Returns whether new slots get the previous spec.
    pub fn holds_back(&self) -> bool {
        self.canary_of().is_some() || self.waits_for().is_some()
    }

    /// Returns the pre-update job that must succeed before the first task is replaced.
    pub fn waits_for(&self) -> Option<ServiceId> {
        let before = self.before.filter(|before| !before.done);
        before.filter(|_| !self.state.rolls_back()).map(|it| it.job)
    }
}

impl UpdateState {
    /// All states.
    pub const ALL: [Self; 7] = [
        Self::Updating,
        Self::Paused,
        Self::Completed,
        Self::RollbackStarted,
        Self::RollbackPaused,
        Self::RollbackCompleted,
        Self::Canary,
    ];

    /// Returns whether tasks are being replaced or their replacements are still being monitored.
    pub fn goes_on(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted | Self::Canary)
    }

    /// Returns whether the update or rollback is paused.
    pub fn paused(self) -> bool {
        matches!(self, Self::Paused | Self::RollbackPaused)
    }

    /// Returns whether the update or rollback has completed.
    pub fn finished(self) -> bool {
        matches!(self, Self::Completed | Self::RollbackCompleted)
    }

    /// Returns whether this is a rollback state.
    pub fn rolls_back(self) -> bool {
        matches!(
            self,
            Self::RollbackStarted | Self::RollbackPaused | Self::RollbackCompleted
        )
    }
}

impl fmt::Display for UpdateState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollbackStarted => "rollback_started",
            Self::RollbackPaused => "rollback_paused",
            Self::RollbackCompleted => "rollback_completed",
            Self::Canary => "canary",
        })
    }
}

/// An allocated published port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortBinding {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port inside the container.
    pub target: u16,
    /// The published port on the host.
    pub published: u16,
    /// On which nodes it is published.
    pub mode: PublishMode,
}

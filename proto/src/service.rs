//! A service as the cluster keeps it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use crate::ids::{NetworkId, ServiceId, TaskId};
use crate::login::Logins;
use crate::spec::{Protocol, PublishMode, ServiceSpec, TaskSpec, UpdateConfig};
use crate::task::Slot;
use crate::time::{ClusterTime, WallTime};

/// Revisions of a service that are kept, the one in force included.
pub const REVISIONS_KEPT: usize = 12;
/// Who writes the revision that undoes a failed update.
pub const BY_ITSELF: &str = "skep";

/// A service as the cluster keeps it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Service {
    /// Random.
    pub id: ServiceId,
    /// Log index of the last change.
    pub version: u64,
    /// When it was made.
    pub created: WallTime,
    /// When its spec last changed.
    pub updated: WallTime,
    /// What the user asked for last.
    pub spec: Arc<ServiceSpec>,
    /// Number of that spec, from 1.
    pub revision: u64,
    /// Revision at which the task spec in force was first asked for: new tasks are made from it. A rollback
    /// takes up an older one while tasks of it are there.
    pub template: u64,
    /// Task specs that tasks still name, by revision, and the one in force.
    pub templates: BTreeMap<u64, Arc<TaskSpec>>,
    /// Its virtual address on each of its networks.
    pub vips: BTreeMap<NetworkId, Ipv4Addr>,
    /// Its published ports, with those that a manager chose.
    pub ports: Vec<PortBinding>,
    /// Set once it is removed: its tasks are ended, then it goes.
    pub removed: Option<ClusterTime>,
    /// For its images' registries. Not part of the spec: changed, they replace no task.
    pub logins: Logins,
    /// What was asked for before and now, ascending by number; the last [`REVISIONS_KEPT`].
    pub history: Vec<Revision>,
    /// The replacement of its tasks that was begun last, with all that is needed to go on with it.
    pub update: Option<Update>,
    /// Tasks that stop once a replacement runs on another node, to keep the service spread after a scale-down.
    pub moving: BTreeSet<TaskId>,
}

impl Service {
    /// A revision that is kept.
    pub fn kept(&self, number: u64) -> Option<&Revision> {
        self.history
            .iter()
            .find(|revision| revision.number == number)
    }

    /// The newest revision that somebody asked for, and no update that failed.
    pub fn asked_for_last(&self) -> u64 {
        let mut newest = self.history.iter().rev();
        let asked = newest.find(|revision| revision.by != BY_ITSELF);
        asked.map_or(self.revision, |revision| revision.number)
    }

    /// The update, while it is not at its end: it goes on, or is paused.
    pub fn unfinished(&self) -> Option<&Update> {
        self.update
            .as_ref()
            .filter(|update| !update.state.finished())
    }

    /// The update, while it goes on.
    pub fn updating(&self) -> Option<&Update> {
        self.update.as_ref().filter(|update| update.state.goes_on())
    }

    /// The update, if it takes back one that failed or a canary that was aborted.
    pub fn undoing(&self) -> Option<&Update> {
        let update = self.update.as_ref().filter(|it| it.state.rolls_back())?;
        let automatic = self.kept(update.to).is_some_and(|it| it.by == BY_ITSELF);
        (automatic || update.canary.is_some()).then_some(update)
    }

    /// Whether a rollback skips `revision`. Managers below feature level 6 mark none, so what an automatic rollback
    /// took back counts too.
    pub fn is_abandoned(&self, revision: &Revision) -> bool {
        let next = self.kept(revision.number.saturating_add(1));
        let undone = |update: &Update| (update.from..update.to).contains(&revision.number);
        revision.abandoned
            || next.is_some_and(|next| next.by == BY_ITSELF)
            || self.undoing().is_some_and(undone)
    }

    /// The newest revision that ran before the tasks in force were asked for.
    pub fn last_working(&self) -> Option<&Revision> {
        let newest_first = self.history.iter().rev();
        let mut earlier = newest_first.skip_while(|it| it.spec.same_tasks(&self.spec));
        earlier.find(|it| !self.is_abandoned(it))
    }

    /// The revision that a rollback returns to unless it names one. `None` if there is none, or if the service has
    /// returned to the last version that ran already.
    pub fn rollback_target(&self) -> Option<&Revision> {
        let forward = self.unfinished().filter(|it| !it.state.rolls_back());
        if let Some(base) = forward.and_then(|update| self.kept(update.from)) {
            return Some(base);
        }
        let mut earlier = self.history.iter().rev();
        let previous = earlier.find(|it| it.number < self.revision && it.spec != self.spec)?;
        if !self.is_abandoned(previous) {
            return Some(previous);
        }
        let working = earlier.find(|it| !self.is_abandoned(it))?;
        (!working.spec.same_tasks(&self.spec)).then_some(working)
    }

    /// The revisions that trimming the history has to keep: the one in force, those of an unfinished update, and those
    /// that a rollback returns to.
    pub fn needed_revisions(&self) -> BTreeSet<u64> {
        let update = self.unfinished().into_iter();
        let targets = [self.rollback_target(), self.last_working()];
        let targets = targets.into_iter().flatten().map(|it| it.number);
        update
            .flat_map(|update| [update.from, update.to])
            .chain(targets)
            .chain([self.revision])
            .collect()
    }
}

/// What was asked for, by whom, when and why.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Revision {
    /// Its number, from 1.
    pub number: u64,
    /// The whole spec.
    pub spec: Arc<ServiceSpec>,
    /// When it was asked for.
    pub at: WallTime,
    /// Who asked, such as `user@host`; empty when nobody said.
    pub by: String,
    /// Why, in the user's words.
    pub why: String,
    /// It was replaced before its tasks had run successfully, so a rollback skips it.
    pub abandoned: bool,
}

/// How far the tasks of a service have got from one task spec to the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Update {
    /// Where it stands.
    pub state: UpdateState,
    /// The revision that it goes back to when it fails.
    pub from: u64,
    /// The revision that began it.
    pub to: u64,
    /// When it began.
    pub started: WallTime,
    /// When it was completed.
    pub ended: Option<WallTime>,
    /// What it does or why it does not go on, for a person.
    pub message: String,
    /// How tasks are replaced.
    pub config: UpdateConfig,
    /// Slots that had to be replaced when it began: what the failure ratio is taken of.
    pub total: u32,
    /// Slots whose running task was given up, or gets another beside it, until the new one runs and the delay
    /// has passed. At most as many as the parallelism.
    pub replacing: BTreeSet<Slot>,
    /// Slots whose new task failed.
    pub failed: BTreeSet<Slot>,
    /// So many slots come first, then it holds until it is promoted. On the way back: it came from there.
    pub canary: Option<u32>,
    /// The job that runs before updates of this service, once there was one.
    pub before: Option<Before>,
}

/// A job that has to end well before an update replaces tasks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Before {
    /// A service of its own.
    pub job: ServiceId,
    /// It did, or the update does not wait for it.
    pub done: bool,
}

impl Before {
    /// What the name of the job has behind that of the service.
    pub const SUFFIX: &str = ".before";
}

/// Where an update stands; Docker's states, and the canary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpdateState {
    /// It goes on.
    Updating,
    /// It waits for somebody to decide.
    Paused,
    /// All tasks are of the new spec.
    Completed,
    /// It goes back.
    RollbackStarted,
    /// The way back waits for somebody to decide.
    RollbackPaused,
    /// All tasks are of the spec before.
    RollbackCompleted,
    /// So many as were to come first are of the new spec and were watched; it holds until somebody says how
    /// it goes on.
    Canary,
}

impl Update {
    /// How many slots may be of the new spec before it is promoted; `None` once all may, or on the way back.
    pub fn canary_of(&self) -> Option<u32> {
        self.canary.filter(|_| !self.state.rolls_back())
    }

    /// Whether slots that come anew are to get what was before.
    pub fn holds_back(&self) -> bool {
        self.canary_of().is_some() || self.waits_for().is_some()
    }

    /// The job that it waits for before the first task is replaced.
    pub fn waits_for(&self) -> Option<ServiceId> {
        let before = self.before.filter(|before| !before.done);
        before.filter(|_| !self.state.rolls_back()).map(|it| it.job)
    }
}

impl UpdateState {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Updating,
        Self::Paused,
        Self::Completed,
        Self::RollbackStarted,
        Self::RollbackPaused,
        Self::RollbackCompleted,
        Self::Canary,
    ];

    /// Whether tasks are being replaced, or those that were are still watched.
    pub fn goes_on(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted | Self::Canary)
    }

    /// Whether it waits for somebody to decide.
    pub fn paused(self) -> bool {
        matches!(self, Self::Paused | Self::RollbackPaused)
    }

    /// Whether it is at its end.
    pub fn finished(self) -> bool {
        matches!(self, Self::Completed | Self::RollbackCompleted)
    }

    /// Whether it leads back.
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

/// A published port that has been given.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PortBinding {
    /// The transport.
    pub protocol: Protocol,
    /// The port inside the container.
    pub target: u16,
    /// The port outside.
    pub published: u16,
    /// Where it is open.
    pub mode: PublishMode,
}

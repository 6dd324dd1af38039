//! The records of scheduled jobs: when each is due, and its recent runs. Pure.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::service::Service;
use skep_proto::task::Slot;
use skep_proto::time::{ClusterTime, WallTime};

use super::State;

/// The record of a scheduled job. It ends with the service or its schedule.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Job {
    /// The log index of its last change.
    pub(crate) version: u64,
    /// The schedule from which `next` was computed.
    pub(crate) schedule: String,
    /// When that was. An earlier time shows that the clock was set back.
    pub(crate) computed: WallTime,
    /// The ranges of scheduled times that have had their turn, in the order in which they had it.
    pub(crate) handled: Vec<RangeInclusive<WallTime>>,
    /// Whether a run was ever accepted. Until then, tasks from before the schedule are left alone.
    pub(crate) has_run: bool,
    /// The number of the newest run.
    pub(crate) count: u64,
    /// A user has turned the schedule off.
    pub suspended: bool,
    /// The next scheduled time.
    pub next: Option<WallTime>,
    /// When the last successful run ended.
    pub last_success: Option<WallTime>,
    /// The active and the recent runs, oldest first.
    pub runs: Vec<Run>,
}

/// One run of a scheduled job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Run {
    /// From 1.
    pub number: u64,
    /// How far it has got.
    pub status: RunStatus,
    /// `None` if a user started it.
    pub scheduled: Option<WallTime>,
    /// Why it did not succeed.
    pub message: String,
    /// The user's request, so that a repeat gets the same number.
    pub(crate) request: Option<RequestId>,
    /// A replicated job runs in the `total` slots after this one. Overlapping runs have different slots.
    pub(crate) offset: u32,
    pub(crate) total: u32,
    pub(crate) started: (ClusterTime, WallTime),
    pub(crate) ended: Option<(ClusterTime, WallTime)>,
}

/// How far a run has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum RunStatus {
    /// It waits until the tasks of the previous run have been told to stop.
    #[default]
    Queued,
    /// Its slots are being filled.
    Running,
    /// A task has succeeded in each of its slots.
    Succeeded,
    /// A task has failed and is not retried.
    Failed,
    /// It was stopped at its maximum run time.
    TimedOut,
    /// It was stopped for a newer run.
    Replaced,
    /// It was never started.
    Skipped,
}

impl Run {
    pub(crate) fn is_active(&self) -> bool {
        self.ended.is_none()
    }

    pub(crate) fn replicas(&self) -> RangeInclusive<u32> {
        self.offset.saturating_add(1)..=self.offset.saturating_add(self.total)
    }

    pub(crate) fn has(&self, slot: Slot) -> bool {
        match slot {
            Slot::Replica(number) => self.replicas().contains(&number),
            Slot::Node(_) => true,
        }
    }
}

impl Job {
    pub(crate) fn running(&self) -> impl Iterator<Item = &Run> {
        self.runs
            .iter()
            .filter(|it| it.status == RunStatus::Running)
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct JobTables {
    records: OrdMap<ServiceId, Arc<Job>>,
    by_next: OrdSet<(WallTime, ServiceId)>,
    by_computed: OrdSet<(WallTime, ServiceId)>,
    /// The jobs with an active run, or whose record is not of their current schedule.
    busy: OrdSet<ServiceId>,
}

impl State {
    /// The record of a scheduled job. A new one has none for a moment.
    pub fn job(&self, id: ServiceId) -> Option<&Arc<Job>> {
        self.jobs.records.get(&id)
    }

    /// All records of scheduled jobs.
    pub fn jobs(&self) -> impl Iterator<Item = (&Arc<Service>, &Arc<Job>)> {
        self.jobs
            .records
            .iter()
            .filter_map(|(id, job)| Some((self.service(*id)?, job)))
    }

    /// The jobs whose record differs in `before`.
    pub(super) fn jobs_changed_since(&self, before: &Self) -> Vec<ServiceId> {
        let changes = before.jobs.records.diff(&self.jobs.records);
        changes.map(|item| *super::changed::entry(item).0).collect()
    }

    /// The run that fills a slot.
    pub(crate) fn run_in(&self, id: ServiceId, slot: Slot) -> Option<&Run> {
        self.job(id)?.running().find(|it| it.has(slot))
    }

    /// The first scheduled time of any job after `wall`.
    pub(crate) fn next_job_time(&self, wall: WallTime) -> Option<WallTime> {
        let mut times = self.jobs.by_next.iter().map(|(at, _)| *at);
        times.find(|at| *at > wall)
    }

    /// The jobs whose record may change at `wall`. Idle ones are not visited.
    pub(crate) fn jobs_to_examine(&self, wall: WallTime) -> BTreeSet<ServiceId> {
        let due = self.jobs.by_next.iter().take_while(|(at, _)| *at <= wall);
        let early = self
            .jobs
            .by_computed
            .iter()
            .rev()
            .take_while(|(at, _)| *at > wall);
        due.chain(early)
            .map(|(_, id)| id)
            .chain(&self.jobs.busy)
            .copied()
            .collect()
    }

    /// Stores the record of a service, or drops it if that is not a scheduled job.
    pub(super) fn index_job(
        &mut self,
        id: ServiceId,
        service: Option<&Service>,
        job: Option<Arc<Job>>,
    ) {
        let tables = &mut self.jobs;
        tables.busy.remove(&id);
        if let Some(old) = tables.records.remove(&id) {
            tables.by_next.remove(&(old.next.unwrap_or_default(), id));
            tables.by_computed.remove(&(old.computed, id));
        }
        let Some(options) = service.and_then(|it| it.spec.scheduled_job()) else {
            return;
        };
        let is_busy =
            |it: &Job| it.schedule != options.schedule_text() || it.runs.iter().any(Run::is_active);
        if job.as_deref().is_none_or(is_busy) {
            tables.busy.insert(id);
        }
        if let Some(job) = job {
            tables.by_next.extend(job.next.map(|at| (at, id)));
            tables.by_computed.insert((job.computed, id));
            tables.records.insert(id, job);
        }
    }

    pub(super) fn load_job(&mut self, id: ServiceId, job: Arc<Job>) {
        let service = self.service(id).cloned();
        self.index_job(id, service.as_deref(), Some(job));
    }
}

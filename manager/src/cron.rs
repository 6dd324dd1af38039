//! Decides when the runs of scheduled jobs start and end. Pure.
//!
//! The decisions change only a job's record. The next pass of the planner then starts or stops its tasks.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::option::{JobOptions, Overlap, Schedule};
use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::TaskState;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::unit::duration_text;

use crate::decision::{Decisions, Observations};
use crate::plan::cron as tasks;
use crate::state::{Change, Entry, Job, Run, RunStatus, State};

/// Finished runs in a record, and skipped ones besides those.
const RUNS_KEPT: usize = 20;
const SKIPS_KEPT: usize = 5;
/// Runs of one job at a time, so that a job that hangs does not fill the cluster.
const MAX_ACTIVE: usize = 10;
/// Each outage and each step of the clock may add a range of handled times.
const RANGES_KEPT: usize = 32;
/// A shorter gap between two handled times starts no new range.
const RANGE_GAP: Duration = Duration::from_secs(60);
/// Records in one log entry. Each has less than 16 KiB.
const MAX_OPERATIONS: usize = 48;
const MAX_MESSAGE_BYTES: usize = 400;

/// Starts and ends the runs that are due. It visits no idle job.
pub(crate) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    let changes = advance(state, (observed.now, observed.wall));
    if !changes.is_empty() {
        decisions.propose("scheduled jobs", Entry::new(changes));
    }

    if let Some(at) = state.next_job_time(observed.wall) {
        decisions.wake_at_wall(at, observed);
    }
    for id in state.jobs_to_examine(observed.wall) {
        let limit = state
            .service(id)
            .and_then(|service| service.spec.scheduled_job()?.max_run_time);
        let runs = state.job(id).into_iter().flat_map(|job| job.running());
        let deadlines = runs.filter_map(|run| Some(run.started.0.after(limit?)));
        if let Some(at) = deadlines.filter(|at| *at > observed.now).min() {
            decisions.wake(at);
        }
    }
}

/// Returns the changes to records that are due, or as many as fit in one entry.
pub fn advance(state: &State, now: (ClusterTime, WallTime)) -> Vec<Change> {
    let changed = state.jobs_to_examine(now.1).into_iter().filter_map(|id| {
        let mut edit = JobEdit::of(state, state.service(id)?, now).ok()?;
        edit.follow_schedule();
        edit.finish()
    });
    changed.take(MAX_OPERATIONS).collect()
}

/// Starts a run for a user, even if the job is suspended.
///
/// # Errors
/// Fails if the service is not a scheduled job, or its overlap policy allows no run now.
pub fn start(
    state: &State,
    service: &Service,
    request: RequestId,
    now: (ClusterTime, WallTime),
) -> Result<Option<Change>, String> {
    let mut edit = JobEdit::of(state, service, now)?;
    let name = &service.spec.name;
    edit.admit().map_err(|reason| {
        format!("cannot run job {name}: {reason}; see: skep job history {name}")
    })?;
    edit.push(Run {
        request: Some(request),
        ..Run::default()
    });
    Ok(edit.finish())
}

/// Turns a schedule off or on. The times in between are not made up for.
///
/// # Errors
/// Fails if the service is not a scheduled job.
pub fn suspend(
    state: &State,
    service: &Service,
    suspended: bool,
    now: (ClusterTime, WallTime),
) -> Result<Option<Change>, String> {
    let mut edit = JobEdit::of(state, service, now)?;
    if edit.job.suspended != suspended {
        edit.job.suspended = suspended;
        edit.compute_next();
    }
    Ok(edit.finish())
}

/// The options of a service that has to be a scheduled job.
pub(crate) fn options(service: &Service) -> Result<&JobOptions, String> {
    service.spec.scheduled_job().ok_or_else(|| {
        format!(
            "service {} is not a scheduled job; list those with: skep job ls",
            service.spec.name
        )
    })
}

/// A record that is being changed.
struct JobEdit<'a> {
    state: &'a State,
    service: &'a Service,
    options: &'a JobOptions,
    now: ClusterTime,
    wall: WallTime,
    job: Job,
}

impl<'a> JobEdit<'a> {
    /// Starts by ending the runs that are over, so that they are in the way of no other.
    fn of(
        state: &'a State,
        service: &'a Service,
        (now, wall): (ClusterTime, WallTime),
    ) -> Result<Self, String> {
        let (options, now) = (options(service)?, now.max(state.time()));
        let mut job = state
            .job(service.id)
            .map(|it| Job::clone(it))
            .unwrap_or_default();
        for run in job
            .runs
            .iter_mut()
            .filter(|it| it.status == RunStatus::Running)
        {
            let limit = options
                .max_run_time
                .filter(|it| now.since(run.started.0) >= *it);
            (run.status, run.message) = match (tasks::result(state, service, run), limit) {
                (Some(Ok(())), _) => (RunStatus::Succeeded, String::new()),
                (Some(Err(reason)), _) => (RunStatus::Failed, reason),
                (None, Some(limit)) => {
                    let pending = tasks::pending_reason(state, service, run);
                    let pending = pending.map(|it| format!("; {it}")).unwrap_or_default();
                    (
                        RunStatus::TimedOut,
                        format!("it took longer than {}{pending}", duration_text(limit)),
                    )
                }
                (None, None) => continue,
            };
            run.message
                .truncate(run.message.floor_char_boundary(MAX_MESSAGE_BYTES));
            run.ended = Some((now, wall));
            if run.status == RunStatus::Succeeded {
                job.last_success = Some(wall);
            }
        }
        Ok(Self {
            state,
            service,
            options,
            now,
            wall,
            job,
        })
    }

    fn schedule(&self) -> Option<Schedule> {
        Schedule::new(&self.options.expression, self.options.time_zone.as_deref()).ok()
    }

    fn follow_schedule(&mut self) {
        if self.job.schedule != self.options.schedule_text() || self.wall < self.job.computed {
            return self.compute_next();
        }
        let Some(first) = self.job.next.filter(|it| *it <= self.wall) else {
            return;
        };
        if let Some(schedule) = self.schedule() {
            let due = schedule.latest_at(self.wall).unwrap_or(first).max(first);
            if due > first {
                self.skip(
                    first,
                    "it was missed: the cluster had no leader, or its clock was set forward"
                        .to_owned(),
                );
            }
            if self.handled_until(due).is_none() {
                self.note_handled(&schedule, due);
                self.run_for(due);
            }
        }
        self.compute_next();
    }

    fn run_for(&mut self, due: WallTime) {
        let admitted = match self
            .options
            .deadline
            .filter(|it| between(due, self.wall) > *it)
        {
            Some(deadline) => Err(format!("it is more than {} late", duration_text(deadline))),
            None => self.admit(),
        };
        match admitted {
            Ok(()) => self.push(Run {
                scheduled: Some(due),
                ..Run::default()
            }),
            Err(reason) => self.skip(due, reason),
        }
    }

    /// Returns the end of the range of handled times that contains `time`.
    fn handled_until(&self, time: WallTime) -> Option<WallTime> {
        self.job
            .handled
            .iter()
            .find(|it| it.contains(&time))
            .map(|it| *it.end())
    }

    fn note_handled(&mut self, schedule: &Schedule, due: WallTime) {
        let follows = |last| {
            last < due
                && (between(last, due) <= RANGE_GAP || schedule.next_after(last) == Some(due))
        };
        let ranges = &mut self.job.handled;
        let extended = ranges.pop_if(|it| follows(*it.end()));
        ranges.push(extended.map_or(due, |it| *it.start())..=due);
        ranges.drain(..ranges.len().saturating_sub(RANGES_KEPT));
    }

    fn compute_next(&mut self) {
        let schedule = self.schedule().filter(|_| !self.job.suspended);
        self.job.next = schedule.and_then(|schedule| {
            let mut next = schedule.next_after(self.wall)?;
            while let Some(last) = self.handled_until(next) {
                next = schedule.next_after(last)?;
            }
            Some(next)
        });
        (self.job.schedule, self.job.computed) = (self.options.schedule_text(), self.wall);
    }

    /// Applies the overlap policy for a new run.
    fn admit(&mut self) -> Result<(), String> {
        let active: Vec<&mut Run> = self
            .job
            .runs
            .iter_mut()
            .filter(|it| it.is_active())
            .collect();
        let mut tasks = self.state.tasks_of(self.service.id);
        let is_in_use = !self.job.has_run
            && tasks.any(|it| it.desired <= TaskState::Running && !it.status.state.ended());
        let overlap = self.options.overlap(self.service.spec.mode);
        match (overlap, active.first().map(|it| it.number)) {
            (Overlap::Replace, _) => {
                for run in active {
                    (run.status, run.ended) = (RunStatus::Replaced, Some((self.now, self.wall)));
                    run.message =
                        format!("run {} took its place", self.job.count.saturating_add(1));
                }
            }
            _ if is_in_use => {
                return Err("a task from before the schedule is still active".to_owned());
            }
            (Overlap::Allow, _) if active.len() >= MAX_ACTIVE => {
                return Err(format!("{MAX_ACTIVE} runs are still active"));
            }
            (Overlap::Allow, _) | (_, None) => {}
            (_, Some(number)) => return Err(format!("run {number} is still active")),
        }
        self.job.has_run = true;
        Ok(())
    }

    fn skip(&mut self, due: WallTime, message: String) {
        let ended = Some((self.now, self.wall));
        self.push(Run {
            status: RunStatus::Skipped,
            scheduled: Some(due),
            message,
            ended,
            ..Run::default()
        });
    }

    fn push(&mut self, run: Run) {
        self.job.count = self.job.count.saturating_add(1);
        self.job.runs.push(Run {
            number: self.job.count,
            started: (self.now, self.wall),
            ..run
        });
    }

    /// Starts the oldest queued run in the lowest free slots, once no task of an earlier run is wanted in them.
    fn start_queued(&mut self) {
        let total = match self.service.spec.mode {
            Mode::ReplicatedJob { total, .. } => total,
            _ => 0,
        };
        let mut taken: Vec<(u32, u32)> = self
            .job
            .running()
            .map(|it| (it.offset, *it.replicas().end()))
            .collect();
        taken.sort_unstable();
        let offset = taken.into_iter().fold(0u32, |at, (from, to)| {
            if at.saturating_add(total) <= from {
                at
            } else {
                at.max(to)
            }
        });
        let Some(run) = self
            .job
            .runs
            .iter_mut()
            .find(|it| it.status == RunStatus::Queued)
        else {
            return;
        };
        let started = Run {
            status: RunStatus::Running,
            offset,
            total,
            started: (self.now, self.wall),
            ..run.clone()
        };
        if !self
            .state
            .filled(self.service.id)
            .any(|slot| started.has(slot))
        {
            *run = started;
        }
    }

    /// Returns `None` if nothing has changed.
    fn finish(mut self) -> Option<Change> {
        self.start_queued();
        for (skipped, kept) in [(true, SKIPS_KEPT), (false, RUNS_KEPT)] {
            let alike = self
                .job
                .runs
                .iter()
                .filter(|it| (it.status == RunStatus::Skipped) == skipped);
            let mut old: Vec<_> = alike
                .filter_map(|it| Some((it.ended?.0, it.number)))
                .collect();
            old.sort_unstable();
            old.truncate(old.len().saturating_sub(kept));
            self.job
                .runs
                .retain(|run| old.iter().all(|(_, number)| *number != run.number));
        }
        let id = self.service.id;
        let has_changed = self.state.job(id).is_none_or(|old| **old != self.job);
        has_changed.then(|| Change::PutJob(id, Arc::new(self.job)))
    }
}

fn between(earlier: WallTime, later: WallTime) -> Duration {
    Duration::from_millis(later.unix_millis().saturating_sub(earlier.unix_millis()))
}

//! The stored form of the records of scheduled jobs.

use std::sync::Arc;

use skep_proto::ids::ServiceId;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId};

use super::{stored, unknown_kind};
use crate::state::{Job, Run, RunStatus};

impl From<RunStatus> for wire::RunStatus {
    fn from(status: RunStatus) -> Self {
        match status {
            RunStatus::Queued => Self::Queued,
            RunStatus::Running => Self::Running,
            RunStatus::Succeeded => Self::Succeeded,
            RunStatus::Failed => Self::Failed,
            RunStatus::TimedOut => Self::TimedOut,
            RunStatus::Replaced => Self::Replaced,
            RunStatus::Skipped => Self::Skipped,
        }
    }
}

pub(super) fn write(service: ServiceId, job: &Job) -> stored::Job {
    let time = |(cluster, wall): (ClusterTime, WallTime)| stored::RunTime {
        cluster: cluster.millis(),
        wall: wall.unix_millis(),
    };
    let runs = job.runs.iter().map(|run| stored::Run {
        number: run.number,
        status: wire::RunStatus::from(run.status).into(),
        scheduled: run.scheduled.map(WallTime::unix_millis),
        message: run.message.clone(),
        request: run.request.map(WireId::to_bytes),
        offset: run.offset,
        total: run.total,
        started: Some(time(run.started)),
        ended: run.ended.map(time),
    });
    let handled = job.handled.iter().flat_map(|it| [*it.start(), *it.end()]);
    stored::Job {
        service: service.to_bytes(),
        version: job.version,
        schedule: job.schedule.clone(),
        computed: job.computed.unix_millis(),
        handled: handled.map(WallTime::unix_millis).collect(),
        has_run: job.has_run,
        count: job.count,
        suspended: job.suspended,
        next: job.next.map(WallTime::unix_millis),
        last_success: job.last_success.map(WallTime::unix_millis),
        runs: runs.collect(),
    }
}

pub(super) fn read(from: stored::Job) -> Result<(ServiceId, Arc<Job>), WireError> {
    let wall = WallTime::from_unix_millis;
    let (handled, []) = from.handled.as_chunks() else {
        return Err(WireError::new("handled", "has a range without an end"));
    };
    let job = Job {
        version: from.version,
        schedule: from.schedule,
        computed: wall(from.computed),
        handled: handled
            .iter()
            .map(|[first, last]| wall(*first)..=wall(*last))
            .collect(),
        has_run: from.has_run,
        count: from.count,
        suspended: from.suspended,
        next: from.next.map(wall),
        last_success: from.last_success.map(wall),
        runs: from
            .runs
            .into_iter()
            .map(read_run)
            .collect::<Result<_, _>>()?,
    };
    Ok((wire::id(&from.service, "service")?, Arc::new(job)))
}

fn read_run(from: stored::Run) -> Result<Run, WireError> {
    let time = |it: stored::RunTime| {
        (
            ClusterTime::from_millis(it.cluster),
            WallTime::from_unix_millis(it.wall),
        )
    };
    Ok(Run {
        number: from.number,
        status: match from.status() {
            wire::RunStatus::Queued => RunStatus::Queued,
            wire::RunStatus::Running => RunStatus::Running,
            wire::RunStatus::Succeeded => RunStatus::Succeeded,
            wire::RunStatus::Failed => RunStatus::Failed,
            wire::RunStatus::TimedOut => RunStatus::TimedOut,
            wire::RunStatus::Replaced => RunStatus::Replaced,
            wire::RunStatus::Skipped => RunStatus::Skipped,
            _ => return Err(unknown_kind("status")),
        },
        scheduled: from.scheduled.map(WallTime::from_unix_millis),
        message: from.message,
        request: from.request.as_deref().map(wire::request_id).transpose()?,
        offset: from.offset,
        total: from.total,
        started: time(from.started.unwrap_or_default()),
        ended: from.ended.map(time),
    })
}

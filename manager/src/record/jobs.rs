//! The stored form of the records of scheduled jobs.

use std::sync::Arc;

use prost::Message;
use skep_proto::ids::ServiceId;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId, v2};

use super::unknown_kind;
use crate::state::{Job, Run, RunStatus};

/// Times are in milliseconds.
#[derive(Clone, PartialEq, Message)]
pub(super) struct StoredJob {
    #[prost(bytes, tag = "1")]
    service: Vec<u8>,
    #[prost(uint64, tag = "2")]
    version: u64,
    #[prost(string, tag = "3")]
    schedule: String,
    #[prost(uint64, tag = "4")]
    computed: u64,
    /// The first and the last time of each range.
    #[prost(uint64, repeated, tag = "5")]
    handled: Vec<u64>,
    #[prost(bool, tag = "6")]
    has_run: bool,
    #[prost(uint64, tag = "7")]
    count: u64,
    #[prost(bool, tag = "8")]
    suspended: bool,
    #[prost(uint64, optional, tag = "9")]
    next: Option<u64>,
    #[prost(uint64, optional, tag = "10")]
    last_success: Option<u64>,
    #[prost(message, repeated, tag = "11")]
    runs: Vec<StoredRun>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredRun {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(enumeration = "v2::RunStatus", tag = "2")]
    status: i32,
    #[prost(uint64, optional, tag = "3")]
    scheduled: Option<u64>,
    #[prost(string, tag = "4")]
    message: String,
    #[prost(bytes, optional, tag = "5")]
    request: Option<Vec<u8>>,
    #[prost(uint32, tag = "6")]
    offset: u32,
    #[prost(uint32, tag = "7")]
    total: u32,
    #[prost(message, required, tag = "8")]
    started: StoredTime,
    #[prost(message, optional, tag = "9")]
    ended: Option<StoredTime>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct StoredTime {
    #[prost(uint64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    wall: u64,
}

impl From<RunStatus> for v2::RunStatus {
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

pub(super) fn write(service: ServiceId, job: &Job) -> StoredJob {
    let time = |(cluster, wall): (ClusterTime, WallTime)| StoredTime {
        cluster: cluster.millis(),
        wall: wall.unix_millis(),
    };
    let runs = job.runs.iter().map(|run| StoredRun {
        number: run.number,
        status: v2::RunStatus::from(run.status).into(),
        scheduled: run.scheduled.map(WallTime::unix_millis),
        message: run.message.clone(),
        request: run.request.map(WireId::to_bytes),
        offset: run.offset,
        total: run.total,
        started: time(run.started),
        ended: run.ended.map(time),
    });
    let handled = job.handled.iter().flat_map(|it| [*it.start(), *it.end()]);
    StoredJob {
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

pub(super) fn read(stored: StoredJob) -> Result<(ServiceId, Arc<Job>), WireError> {
    let wall = WallTime::from_unix_millis;
    let (handled, []) = stored.handled.as_chunks() else {
        return Err(WireError::new("handled", "has a range without an end"));
    };
    let job = Job {
        version: stored.version,
        schedule: stored.schedule,
        computed: wall(stored.computed),
        handled: handled
            .iter()
            .map(|[first, last]| wall(*first)..=wall(*last))
            .collect(),
        has_run: stored.has_run,
        count: stored.count,
        suspended: stored.suspended,
        next: stored.next.map(wall),
        last_success: stored.last_success.map(wall),
        runs: stored
            .runs
            .into_iter()
            .map(read_run)
            .collect::<Result<_, _>>()?,
    };
    Ok((wire::id(&stored.service, "service")?, Arc::new(job)))
}

fn read_run(stored: StoredRun) -> Result<Run, WireError> {
    let time = |it: StoredTime| {
        (
            ClusterTime::from_millis(it.cluster),
            WallTime::from_unix_millis(it.wall),
        )
    };
    Ok(Run {
        number: stored.number,
        status: match stored.status() {
            v2::RunStatus::Queued => RunStatus::Queued,
            v2::RunStatus::Running => RunStatus::Running,
            v2::RunStatus::Succeeded => RunStatus::Succeeded,
            v2::RunStatus::Failed => RunStatus::Failed,
            v2::RunStatus::TimedOut => RunStatus::TimedOut,
            v2::RunStatus::Replaced => RunStatus::Replaced,
            v2::RunStatus::Skipped => RunStatus::Skipped,
            _ => return Err(unknown_kind("status")),
        },
        scheduled: stored.scheduled.map(WallTime::from_unix_millis),
        message: stored.message,
        request: stored
            .request
            .as_deref()
            .map(wire::request_id)
            .transpose()?,
        offset: stored.offset,
        total: stored.total,
        started: time(stored.started),
        ended: stored.ended.map(time),
    })
}

//! Reads the positional record format: postcard, where a field is known by its position.
//!
//! Releases up to 0.4 write it until they learn that their cluster has feature level 6.

use std::net::SocketAddr;

use serde::Deserialize;

use super::record::{
    DrillRecord, EndingRecord, FileRecord, ManagersRecord, Positional, RecordError, TaskRecord,
    UndoneRecord,
};
use crate::agent::step::Cause;

/// Since, stopped, killed, and the cause, error and removal of its end.
type Task = (u64, bool, bool, Option<(OldCause, String, bool)>);
/// Healthy, and why not.
type Health = (bool, Option<String>);
/// Ids and revisions of secrets, then of configs.
type Files = (Vec<(u128, u64)>, Vec<(u128, u64)>);
/// Id, accepted, fuse, restarts, and when it failed, when it was undone and the error.
type Drill = (u128, u64, u64, bool, Option<(u64, u64, String)>);

#[derive(Deserialize)]
enum OldCause {
    Exited(i32),
    NotStarted,
    Cancelled,
    Lost,
}

fn take<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), RecordError> {
    postcard::take_from_bytes(bytes).map_err(RecordError::damaged)
}

/// A part that the earliest records do not have.
fn take_optional<'a, T: Default + Deserialize<'a>>(
    bytes: &'a [u8],
) -> Result<(T, &'a [u8]), RecordError> {
    match bytes.is_empty() {
        true => Ok((T::default(), bytes)),
        false => take(bytes),
    }
}

impl Positional for TaskRecord {
    fn read_positional(body: &[u8]) -> Result<Self, RecordError> {
        let ((since_ms, stopped, killed, ending), rest) = take::<Task>(body)?;
        let ((healthy, unhealthy), rest) = take_optional::<Health>(rest)?;
        let ((secrets, configs), _) = take_optional::<Files>(rest)?;
        let ending = ending.map(|(cause, error, removed)| {
            let cause = match cause {
                OldCause::Exited(code) => Cause::Exited(code),
                OldCause::NotStarted => Cause::CouldNotBegin,
                OldCause::Cancelled => Cause::Cancelled,
                OldCause::Lost => Cause::Lost,
            };
            EndingRecord::new(cause, error, removed)
        });
        Ok(Self {
            since_ms,
            stopped,
            killed,
            ending,
            healthy,
            unhealthy,
            secrets: secrets.into_iter().map(FileRecord::new).collect(),
            configs: configs.into_iter().map(FileRecord::new).collect(),
            ..Self::default()
        })
    }
}

impl Positional for ManagersRecord {
    fn read_positional(body: &[u8]) -> Result<Self, RecordError> {
        Ok(Self::new(&take::<Vec<SocketAddr>>(body)?.0))
    }
}

impl Positional for DrillRecord {
    fn read_positional(body: &[u8]) -> Result<Self, RecordError> {
        let ((id, accepted_ms, fuse_ms, restarts, undone), _) = take::<Drill>(body)?;
        Ok(Self {
            id,
            accepted_ms,
            fuse_ms,
            restarts,
            undone: undone.map(|(failed_after_ms, undone_after_ms, error)| UndoneRecord {
                failed_after_ms,
                undone_after_ms,
                error,
            }),
        })
    }
}

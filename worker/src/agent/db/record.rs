//! The records of the worker database: a format byte, then a protobuf message.
//!
//! To add a field, give it a new tag. Its default must mean "not known": older records lack it.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use prost::Message;
use skep_proto::file::{FileId, FileKind};
use skep_proto::time::WallTime;

use crate::agent::step::{Cause, Ending, HealthState, Local, Moment, Stage};
use crate::containers::health::PriorHealth;

/// The first byte of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub(super) enum Format {
    /// postcard, which is only read.
    Positional = 1,
    /// protobuf.
    Tagged = 2,
}

impl Format {
    /// The format of a record, and its body.
    pub(super) fn split(bytes: &[u8]) -> Result<(Self, &[u8]), RecordError> {
        match bytes.split_first() {
            Some((1, body)) => Ok((Self::Positional, body)),
            Some((2, body)) => Ok((Self::Tagged, body)),
            Some((0, _)) | None => Err(RecordError::damaged("it has no format byte")),
            Some((version, _)) => Err(RecordError::Newer(*version)),
        }
    }
}

/// Why a record cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum RecordError {
    #[error("version {0} is from a newer release")]
    Newer(u8),
    #[error("{0}")]
    Damaged(String),
}

impl RecordError {
    pub(super) fn damaged(reason: impl ToString) -> Self {
        Self::Damaged(reason.to_string())
    }
}

/// Reads a record in the positional format.
pub(super) trait Positional: Sized {
    fn read_positional(body: &[u8]) -> Result<Self, RecordError>;
}

/// A record that is read in either format, and written in the tagged one.
pub(super) trait Record: Positional {
    fn write_tagged(&self) -> Vec<u8>;
    fn read_tagged(body: &[u8]) -> Result<Self, RecordError>;

    fn to_bytes(&self) -> Vec<u8> {
        [vec![Format::Tagged as u8], self.write_tagged()].concat()
    }

    fn from_bytes(bytes: &[u8]) -> Result<Self, RecordError> {
        match Format::split(bytes)? {
            (Format::Positional, body) => Self::read_positional(body),
            (Format::Tagged, body) => Self::read_tagged(body),
        }
    }
}

/// What no supervisor knows of a task: that it was asked to stop, and how it ended.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct TaskRecord {
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    #[prost(bool, tag = "2")]
    pub stopped: bool,
    #[prost(bool, tag = "3")]
    pub killed: bool,
    #[prost(message, optional, tag = "4")]
    pub ending: Option<EndingRecord>,
    #[prost(bool, tag = "5")]
    pub healthy: bool,
    #[prost(string, optional, tag = "6")]
    pub unhealthy: Option<String>,
    /// The revisions that its container has, never their content.
    #[prost(message, repeated, tag = "7")]
    pub secrets: Vec<FileRecord>,
    #[prost(message, repeated, tag = "8")]
    pub configs: Vec<FileRecord>,
    #[prost(bool, tag = "9")]
    pub has_run_post_start: bool,
    #[prost(bool, tag = "10")]
    pub has_begun_pre_stop: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct EndingRecord {
    #[prost(enumeration = "CauseRecord", tag = "1")]
    pub cause: i32,
    #[prost(int32, tag = "2")]
    pub exit_code: i32,
    #[prost(string, tag = "3")]
    pub error: String,
    #[prost(bool, tag = "4")]
    pub removed: bool,
}

/// A cause that a later release adds reads as `Lost`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
#[repr(i32)]
pub(super) enum CauseRecord {
    Lost = 0,
    Exited = 1,
    NotStarted = 2,
    Cancelled = 3,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct FileRecord {
    #[prost(bytes = "vec", tag = "1")]
    pub id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

impl FileRecord {
    pub(super) fn new((id, revision): (u128, u64)) -> Self {
        let id = id.to_be_bytes().to_vec();
        Self { id, revision }
    }

    fn parts(&self) -> Result<(u128, u64), RecordError> {
        Ok((read_id(&self.id)?, self.revision))
    }
}

fn read_id(bytes: &[u8]) -> Result<u128, RecordError> {
    let bytes = bytes.try_into().map_err(RecordError::damaged)?;
    Ok(u128::from_be_bytes(bytes))
}

impl EndingRecord {
    pub(super) fn new(cause: Cause, error: String, removed: bool) -> Self {
        let (cause, exit_code) = match cause {
            Cause::Exited(code) => (CauseRecord::Exited, code),
            Cause::CouldNotBegin => (CauseRecord::NotStarted, 0),
            Cause::Cancelled => (CauseRecord::Cancelled, 0),
            Cause::Lost => (CauseRecord::Lost, 0),
        };
        Self {
            cause: cause.into(),
            exit_code,
            error,
            removed,
        }
    }

    fn stage(self) -> Stage {
        let ending = Ending {
            cause: match self.cause() {
                CauseRecord::Exited => Cause::Exited(self.exit_code),
                CauseRecord::NotStarted => Cause::CouldNotBegin,
                CauseRecord::Cancelled => Cause::Cancelled,
                CauseRecord::Lost => Cause::Lost,
            },
            error: self.error,
        };
        match self.removed {
            true => Stage::Removed(ending),
            false => Stage::Ended(ending),
        }
    }
}

impl TaskRecord {
    pub(super) fn new(local: &Local) -> Self {
        let ended = |it: &Ending, removed| EndingRecord::new(it.cause, it.error.clone(), removed);
        let mut record = Self {
            since_ms: local.since.unix_millis(),
            stopped: local.stopped.is_some(),
            killed: local.killed,
            has_run_post_start: local.has_run_post_start,
            has_begun_pre_stop: local.has_begun_pre_stop,
            ending: match &local.stage {
                Stage::Ended(ending) => Some(ended(ending, false)),
                Stage::Removed(ending) => Some(ended(ending, true)),
                _ => None,
            },
            healthy: local.health.is_well(),
            unhealthy: local.unwell.clone(),
            ..Self::default()
        };
        for (file, revision) in &local.files {
            let (list, id) = match file {
                FileId::Secret(id) => (&mut record.secrets, id.bits()),
                FileId::Config(id) => (&mut record.configs, id.bits()),
            };
            list.push(FileRecord::new((id, *revision)));
        }
        record
    }

    pub(super) fn local(self, now: Moment) -> Result<Local, RecordError> {
        let secrets = self.secrets.iter().map(|it| (FileKind::Secret, it));
        let configs = self.configs.iter().map(|it| (FileKind::Config, it));
        let files = secrets.chain(configs).map(|(kind, file)| {
            let (id, revision) = file.parts()?;
            Ok((FileId::new(kind, id), revision))
        });
        Ok(Local {
            files: files.collect::<Result<_, RecordError>>()?,
            stage: self.ending.map_or(Stage::Absent, EndingRecord::stage),
            since: WallTime::from_unix_millis(self.since_ms),
            settled: false,
            // Restart the grace period, because it is unknown how long the daemon was down.
            stopped: self.stopped.then_some(now),
            killed: self.killed,
            has_run_post_start: self.has_run_post_start,
            has_begun_pre_stop: self.has_begun_pre_stop,
            lacking: None,
            note: String::new(),
            health: HealthState::Unknown(match self.healthy {
                true => PriorHealth::Well,
                false => PriorHealth::Nothing,
            }),
            unwell: self.unhealthy,
            contents: BTreeSet::new(),
            give_again: now,
            ..Local::default()
        })
    }
}

impl Record for TaskRecord {
    fn write_tagged(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn read_tagged(body: &[u8]) -> Result<Self, RecordError> {
        Self::decode(body).map_err(RecordError::damaged)
    }
}

/// Where the managers were last.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct ManagersRecord {
    #[prost(string, repeated, tag = "1")]
    addresses: Vec<String>,
}

impl ManagersRecord {
    pub(super) fn new(managers: &[SocketAddr]) -> Self {
        let addresses = managers.iter().map(SocketAddr::to_string).collect();
        Self { addresses }
    }

    pub(super) fn addresses(&self) -> Result<Vec<SocketAddr>, RecordError> {
        let parsed = self.addresses.iter().map(|text| text.parse());
        parsed
            .collect::<Result<_, _>>()
            .map_err(RecordError::damaged)
    }
}

impl Record for ManagersRecord {
    fn write_tagged(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn read_tagged(body: &[u8]) -> Result<Self, RecordError> {
        Self::decode(body).map_err(RecordError::damaged)
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
struct DrillMessage {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(uint64, tag = "2")]
    accepted_ms: u64,
    #[prost(uint64, tag = "3")]
    fuse_ms: u64,
    #[prost(bool, tag = "4")]
    restarts: bool,
    #[prost(message, optional, tag = "5")]
    undone: Option<UndoneRecord>,
}

/// The saved record of the last drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DrillRecord {
    pub(crate) id: u128,
    /// When it was accepted, in wall-clock time.
    pub(crate) accepted_ms: u64,
    pub(crate) fuse_ms: u64,
    /// The drill restarts the daemon, so a new daemon treats it as completed.
    pub(crate) restarts: bool,
    pub(crate) undone: Option<UndoneRecord>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct UndoneRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) failed_after_ms: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) undone_after_ms: u64,
    #[prost(string, tag = "3")]
    pub(crate) error: String,
}

impl Record for DrillRecord {
    fn write_tagged(&self) -> Vec<u8> {
        let message = DrillMessage {
            id: self.id.to_be_bytes().to_vec(),
            accepted_ms: self.accepted_ms,
            fuse_ms: self.fuse_ms,
            restarts: self.restarts,
            undone: self.undone.clone(),
        };
        message.encode_to_vec()
    }

    fn read_tagged(body: &[u8]) -> Result<Self, RecordError> {
        let message = DrillMessage::decode(body).map_err(RecordError::damaged)?;
        Ok(Self {
            id: read_id(&message.id)?,
            accepted_ms: message.accepted_ms,
            fuse_ms: message.fuse_ms,
            restarts: message.restarts,
            undone: message.undone,
        })
    }
}

//! The binary encoding of log entries and of the state objects in snapshots.
//!
//! A record carries the version of its encoding. An unknown record, change or object is an error that stops the
//! manager; it is never skipped, because replicas would diverge.

mod access;
pub(crate) mod backups;
mod conditions;
mod drills;
mod encryption;
mod entry;
mod jobs;
mod object;
mod patch;
mod routes;
pub(crate) mod stacks;
#[cfg(test)]
mod tests;
pub(crate) mod turns;
mod volumes;
mod webhooks;

/// The messages of `proto/schema/records.proto`.
#[expect(
    clippy::large_enum_variant,
    reason = "a record exists only while it is encoded or decoded"
)]
pub(crate) mod stored {
    tonic::include_proto!("skep.store");
}

use prost::Message;
use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{self, WireError, WireId};

use crate::state::{Change, Entry, LogEntry, Object, Operation, SnapshotObject};
use stored::Record;
use stored::record::Content;
pub(crate) use volumes::standby::write_standby;

/// Version of the encoding of an [`Entry`] or an [`Object`].
pub const VERSION: u32 = 1;
/// Version of a record with an operation or an object that version 1 has no field for. Any other record is written
/// as version 1.
const EXTENDED_VERSION: u32 = 2;

/// Why a record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    /// The bytes are not a valid record.
    #[error("cannot decode a record: {0}")]
    Malformed(String),
    /// A later release wrote it.
    #[error(
        "cannot read a record of version {0}, which a later release has written; upgrade this manager"
    )]
    Version(u32),
    /// The record has an unexpected or unknown kind.
    #[error(
        "cannot read a record: expected {expected}; if a later release wrote it, upgrade this manager"
    )]
    Kind {
        /// The expected kind.
        expected: &'static str,
    },
    /// A field is invalid.
    #[error("cannot read a record: {0}")]
    Field(#[from] WireError),
}

/// Encodes an entry.
pub fn encode_entry(entry: &Entry) -> Vec<u8> {
    encode(wire::record::Content::Entry(entry::write(entry)))
}

/// The bytes that a change adds to an entry.
pub fn change_size(change: &Change) -> usize {
    let change = Some(entry::write_change(change));
    let length = wire::Change { change }.encoded_len();
    1 + prost::length_delimiter_len(length) + length
}

/// Decodes an entry.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    match decode(bytes)? {
        Some(wire::record::Content::Entry(entry)) => Ok(entry::read(entry)?),
        _ => Err(RecordError::Kind {
            expected: "an entry",
        }),
    }
}

/// Encodes a state object.
pub fn encode_object(object: &Object) -> Vec<u8> {
    encode(wire::record::Content::Object(object::write(object)))
}

/// Decodes a state object.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_object(bytes: &[u8]) -> Result<Object, RecordError> {
    match decode(bytes)? {
        Some(wire::record::Content::Object(object)) => Ok(object::read(object)?),
        _ => Err(RecordError::Kind {
            expected: "an object",
        }),
    }
}

fn unknown_kind(field: &str) -> WireError {
    let reason = "has a kind that this release does not support; upgrade this manager";
    WireError::new(field, reason)
}

fn encode(content: wire::record::Content) -> Vec<u8> {
    wire::Record {
        version: VERSION,
        content: Some(content),
    }
    .encode_to_vec()
}

fn decode(bytes: &[u8]) -> Result<Option<wire::record::Content>, RecordError> {
    let record =
        wire::Record::decode(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    if record.version == VERSION {
        Ok(record.content)
    } else {
        Err(RecordError::Version(record.version))
    }
}

/// Encodes an entry with its operations.
pub fn encode_log_entry(entry: &LogEntry) -> Vec<u8> {
    if entry.operations.is_empty() {
        return encode_entry(&entry.entry);
    }
    let operations = entry.operations.iter().map(write_operation);
    encode_extended(
        Content::Entry(entry::write(&entry.entry)),
        operations.collect(),
    )
}

fn write_operation(operation: &Operation) -> stored::Operation {
    match operation {
        Operation::Volume(it) => stored::Operation {
            volume: Some(volumes::write_operation(it)),
            ..stored::Operation::default()
        },
        Operation::PutJob(id, it) => stored::Operation {
            job: Some(jobs::write(*id, it)),
            ..stored::Operation::default()
        },
        Operation::AllowFailureLogs(token) => stored::Operation {
            failure_log_token: Some(token.to_bytes()),
            ..stored::Operation::default()
        },
        Operation::SetSuspended(token, suspended) => stored::Operation {
            token_suspension: Some(access::write_suspension(*token, *suspended)),
            ..stored::Operation::default()
        },
        Operation::AddCapacityDrill(drill) => stored::Operation {
            capacity_drill: Some(drill.into()),
            ..stored::Operation::default()
        },
        Operation::FilterAllPorts => stored::Operation {
            filter_all_ports: true,
            ..stored::Operation::default()
        },
        Operation::Stack(change) => stored::Operation {
            stack: Some(stacks::write(&change.0)),
            ..stored::Operation::default()
        },
        Operation::PutTurn(turn) => stored::Operation {
            turn: Some(turns::write(turn)),
            ..stored::Operation::default()
        },
        Operation::Route(it) => stored::Operation {
            route: Some(routes::write(it)),
            ..stored::Operation::default()
        },
        Operation::SetEncryption(setting) => stored::Operation {
            encryption: Some(encryption::write(*setting)),
            ..stored::Operation::default()
        },
        Operation::Webhook(change) => stored::Operation {
            webhook: Some(webhooks::write(change)),
            ..stored::Operation::default()
        },
        Operation::Backup(change) => stored::Operation {
            backup: Some(backups::write(change)),
            ..stored::Operation::default()
        },
        Operation::SetCondition(node, condition) => stored::Operation {
            node_condition: Some(conditions::write(*node, condition)),
            ..stored::Operation::default()
        },
        Operation::SetTaskCondition(id, condition) => stored::Operation {
            task_condition: Some(conditions::write_task(*id, *condition)),
            ..stored::Operation::default()
        },
        Operation::SetUpdateCondition(id, condition) => stored::Operation {
            update_condition: Some(conditions::write_update(*id, *condition)),
            ..stored::Operation::default()
        },
        Operation::SetServing(node, since) => stored::Operation {
            serving_node: Some(write_serving(*node, *since)),
            ..stored::Operation::default()
        },
    }
}

/// Decodes an entry with its operations.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_log_entry(bytes: &[u8]) -> Result<LogEntry, RecordError> {
    let record = decode_extended(bytes)?;
    let Some(Content::Entry(header)) = record.content else {
        return Err(RecordError::Kind {
            expected: "an entry",
        });
    };
    let operations = record.operations.into_iter().map(read_operation);
    let operations = operations.collect::<Result<_, _>>()?;
    Ok(LogEntry::new(entry::read(header)?, operations))
}

fn read_operation(stored: stored::Operation) -> Result<Operation, RecordError> {
    if let Some(job) = stored.job {
        let (id, job) = jobs::read(job)?;
        return Ok(Operation::PutJob(id, job));
    }
    if let Some(token) = stored.failure_log_token {
        return Ok(Operation::AllowFailureLogs(wire::id(&token, "token")?));
    }
    if let Some(record) = stored.token_suspension {
        let token = wire::id(&record.token, "token")?;
        return Ok(Operation::SetSuspended(token, record.suspended));
    }
    if let Some(drill) = stored.capacity_drill {
        return Ok(Operation::AddCapacityDrill(drill.into()));
    }
    if stored.filter_all_ports {
        return Ok(Operation::FilterAllPorts);
    }
    if let Some(record) = stored.stack {
        return Ok(stacks::read(record)?.into_operation());
    }
    if let Some(record) = stored.turn {
        return Ok(Operation::PutTurn(turns::read(record)?));
    }
    if let Some(record) = stored.route {
        return Ok(routes::read(record)?.into());
    }
    if let Some(record) = stored.encryption {
        return Ok(Operation::SetEncryption(encryption::read(record)));
    }
    if let Some(record) = stored.webhook {
        return Ok(Operation::Webhook(webhooks::read(record)?));
    }
    if let Some(record) = stored.backup {
        return Ok(Operation::Backup(backups::read(record)?));
    }
    if let Some(record) = stored.node_condition {
        let (node, condition) = conditions::read(&record)?;
        return Ok(Operation::SetCondition(node, condition));
    }
    if let Some(record) = stored.task_condition {
        let (id, condition) = conditions::read_task(&record)?;
        return Ok(Operation::SetTaskCondition(id, condition));
    }
    if let Some(record) = stored.update_condition {
        let (id, condition) = conditions::read_update(&record)?;
        return Ok(Operation::SetUpdateCondition(id, condition));
    }
    if let Some(record) = stored.serving_node {
        let since = record.since_ms.map(ClusterTime::from_millis);
        return Ok(Operation::SetServing(
            wire::id(&record.node, "node")?,
            since,
        ));
    }
    let volume = stored.volume.ok_or_else(|| unknown_kind("operation"))?;
    Ok(volumes::read_operation(volume)?.into())
}

pub(crate) fn encode_snapshot_object(object: &SnapshotObject) -> Vec<u8> {
    let content = match object {
        SnapshotObject::Object(object) => return encode_object(object),
        SnapshotObject::VolumeSettings(it) => Content::VolumeSettings(volumes::write_settings(it)),
        SnapshotObject::Volume(name, it) => Content::Volume(volumes::write_volume(name, it)),
        SnapshotObject::Job(id, it) => Content::Job(jobs::write(*id, it)),
        SnapshotObject::FailureLogToken(id) => Content::FailureLogToken(id.to_bytes()),
        SnapshotObject::SuspendedToken(id) => {
            Content::TokenSuspension(access::write_suspension(*id, true))
        }
        SnapshotObject::CapacityDrill(drill) => Content::CapacityDrill(drill.into()),
        SnapshotObject::UnfilteredPort(port) => Content::UnfilteredPort(access::write_port(*port)),
        SnapshotObject::Stack(record) => Content::Stack(stacks::write(record)),
        SnapshotObject::Turn(turn) => Content::Turn(turns::write(turn)),
        SnapshotObject::Route(it) => Content::Route(routes::write(it)),
        SnapshotObject::Encryption(setting) => Content::Encryption(encryption::write(*setting)),
        SnapshotObject::Webhook(record) => Content::Webhook(webhooks::write(record)),
        SnapshotObject::Backup(record) => Content::Backup(backups::write(record)),
        SnapshotObject::NodeCondition(node, condition) => {
            Content::NodeCondition(conditions::write(*node, condition))
        }
        SnapshotObject::TaskCondition(id, condition) => {
            Content::TaskCondition(conditions::write_task(*id, *condition))
        }
        SnapshotObject::UpdateCondition(id, condition) => {
            Content::UpdateCondition(conditions::write_update(*id, *condition))
        }
        SnapshotObject::ServingNode(node, since) => {
            Content::ServingNode(write_serving(*node, Some(*since)))
        }
    };
    encode_extended(content, Vec::new())
}

pub(crate) fn decode_snapshot_object(bytes: &[u8]) -> Result<SnapshotObject, RecordError> {
    Ok(match decode_extended(bytes)?.content {
        Some(Content::Object(it)) => SnapshotObject::Object(object::read(*it)?),
        Some(Content::VolumeSettings(it)) => {
            SnapshotObject::VolumeSettings(volumes::read_settings(&it)?)
        }
        Some(Content::Volume(it)) => {
            let (name, volume) = volumes::read_volume(it)?;
            SnapshotObject::Volume(name, volume)
        }
        Some(Content::Job(it)) => {
            let (id, job) = jobs::read(it)?;
            SnapshotObject::Job(id, job)
        }
        Some(Content::FailureLogToken(id)) => {
            SnapshotObject::FailureLogToken(wire::id(&id, "token")?)
        }
        Some(Content::TokenSuspension(record)) => {
            SnapshotObject::SuspendedToken(wire::id(&record.token, "token")?)
        }
        Some(Content::CapacityDrill(drill)) => SnapshotObject::CapacityDrill(drill.into()),
        Some(Content::UnfilteredPort(record)) => {
            SnapshotObject::UnfilteredPort(access::read_port(&record)?)
        }
        Some(Content::Stack(record)) => SnapshotObject::Stack(stacks::read(record)?),
        Some(Content::Turn(record)) => SnapshotObject::Turn(turns::read(record)?),
        Some(Content::Route(it)) => SnapshotObject::Route(routes::read(it)?),
        Some(Content::Encryption(record)) => SnapshotObject::Encryption(encryption::read(record)),
        Some(Content::Webhook(record)) => SnapshotObject::Webhook(webhooks::read(record)?),
        Some(Content::Backup(record)) => SnapshotObject::Backup(backups::read(record)?),
        Some(Content::NodeCondition(record)) => {
            let (node, condition) = conditions::read(&record)?;
            SnapshotObject::NodeCondition(node, condition)
        }
        Some(Content::TaskCondition(record)) => {
            let (id, condition) = conditions::read_task(&record)?;
            SnapshotObject::TaskCondition(id, condition)
        }
        Some(Content::UpdateCondition(record)) => {
            let (id, condition) = conditions::read_update(&record)?;
            SnapshotObject::UpdateCondition(id, condition)
        }
        Some(Content::ServingNode(record)) => {
            let since = ClusterTime::from_millis(record.since_ms());
            SnapshotObject::ServingNode(wire::id(&record.node, "node")?, since)
        }
        Some(Content::Entry(_)) | None => {
            return Err(RecordError::Kind {
                expected: "an object",
            });
        }
    })
}

fn write_serving(node: NodeId, since: Option<ClusterTime>) -> stored::ServingNode {
    stored::ServingNode {
        node: node.to_bytes(),
        since_ms: since.map(ClusterTime::millis),
    }
}

fn encode_extended(content: Content, operations: Vec<stored::Operation>) -> Vec<u8> {
    let record = Record {
        version: EXTENDED_VERSION,
        content: Some(content),
        operations,
    };
    record.encode_to_vec()
}

fn decode_extended(bytes: &[u8]) -> Result<Record, RecordError> {
    let record =
        Record::decode(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    if (VERSION..=EXTENDED_VERSION).contains(&record.version) {
        Ok(record)
    } else {
        Err(RecordError::Version(record.version))
    }
}

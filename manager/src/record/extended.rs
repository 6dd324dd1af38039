//! Version 2 of the encoding: records with an operation or an object that version 1 has no field for.
//!
//! Any other record is still written as version 1, which older managers can read.

use prost::Message;
use skep_proto::ids::NodeId;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{self, WireId};

use super::stored::record::Content;
use super::stored::{self, Record};
use super::{RecordError, VERSION, entry, jobs, object, routes, unknown_kind, volumes};
use crate::state::{LogEntry, Operation, SnapshotObject};

/// Needs feature level 7.
pub(super) const EXTENDED_VERSION: u32 = 2;

/// Encodes an entry of any feature level.
pub fn encode_log_entry(entry: &LogEntry) -> Vec<u8> {
    if entry.operations.is_empty() {
        return super::encode_entry(&entry.entry);
    }
    let operations = entry.operations.iter().map(|operation| match operation {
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
        Operation::Route(it) => stored::Operation {
            route: Some(routes::write(it)),
            ..stored::Operation::default()
        },
        Operation::SetServing(node, since) => stored::Operation {
            serving_node: Some(write_serving(*node, *since)),
            ..stored::Operation::default()
        },
    });
    encode(
        Content::Entry(entry::write(&entry.entry)),
        operations.collect(),
    )
}

/// Decodes an entry of any feature level.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_log_entry(bytes: &[u8]) -> Result<LogEntry, RecordError> {
    let record = decode(bytes)?;
    let Some(Content::Entry(header)) = record.content else {
        return Err(RecordError::Kind {
            expected: "an entry",
        });
    };
    let mut operations = Vec::new();
    for stored in record.operations {
        if let Some(job) = stored.job {
            let (id, job) = jobs::read(job)?;
            operations.push(Operation::PutJob(id, job));
            continue;
        }
        if let Some(token) = stored.failure_log_token {
            operations.push(Operation::AllowFailureLogs(wire::id(&token, "token")?));
            continue;
        }
        if let Some(record) = stored.route {
            operations.push(routes::read(record)?.into());
            continue;
        }
        if let Some(record) = stored.serving_node {
            let since = record.since_ms.map(ClusterTime::from_millis);
            operations.push(Operation::SetServing(
                wire::id(&record.node, "node")?,
                since,
            ));
            continue;
        }
        let volume = stored.volume.ok_or_else(|| unknown_kind("operation"))?;
        operations.push(volumes::read_operation(volume)?.into());
    }
    Ok(LogEntry::new(entry::read(header)?, operations))
}

pub(crate) fn encode_snapshot_object(object: &SnapshotObject) -> Vec<u8> {
    let content = match object {
        SnapshotObject::Object(object) => return super::encode_object(object),
        SnapshotObject::VolumeSettings(it) => Content::VolumeSettings(volumes::write_settings(it)),
        SnapshotObject::Volume(name, it) => Content::Volume(volumes::write_volume(name, it)),
        SnapshotObject::Job(id, it) => Content::Job(jobs::write(*id, it)),
        SnapshotObject::FailureLogToken(id) => Content::FailureLogToken(id.to_bytes()),
        SnapshotObject::Route(it) => Content::Route(routes::write(it)),
        SnapshotObject::ServingNode(node, since) => {
            Content::ServingNode(write_serving(*node, Some(*since)))
        }
    };
    encode(content, Vec::new())
}

pub(crate) fn decode_snapshot_object(bytes: &[u8]) -> Result<SnapshotObject, RecordError> {
    Ok(match decode(bytes)?.content {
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
        Some(Content::Route(it)) => SnapshotObject::Route(routes::read(it)?),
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

fn encode(content: Content, operations: Vec<stored::Operation>) -> Vec<u8> {
    let record = Record {
        version: EXTENDED_VERSION,
        content: Some(content),
        operations,
    };
    record.encode_to_vec()
}

fn decode(bytes: &[u8]) -> Result<Record, RecordError> {
    let record =
        Record::decode(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    if (VERSION..=EXTENDED_VERSION).contains(&record.version) {
        Ok(record)
    } else {
        Err(RecordError::Version(record.version))
    }
}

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
use skep_proto::wire::WireError;

use crate::state::{Entry, Object};
pub use entry::change_size;
use stored::Record;
use stored::record::Content;
pub(crate) use volumes::standby::write_standby;

/// Version of the encoding of an [`Entry`] or an [`Object`].
pub const VERSION: u32 = 1;
/// Version of a record with a change or an object that version 1 has no field for. Any other record is written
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
    let (entry, operations) = entry::write(entry);
    encode(Content::Entry(entry), operations)
}

/// Decodes an entry.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    let record = decode(bytes)?;
    let Some(Content::Entry(entry)) = record.content else {
        return Err(RecordError::Kind {
            expected: "an entry",
        });
    };
    entry::read(entry, record.operations)
}

/// Encodes a state object.
pub fn encode_object(object: &Object) -> Vec<u8> {
    encode(object::write(object), Vec::new())
}

/// Decodes a state object.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_object(bytes: &[u8]) -> Result<Object, RecordError> {
    object::read(decode(bytes)?.content)
}

fn unknown_kind(field: &str) -> WireError {
    let reason = "has a kind that this release does not support; upgrade this manager";
    WireError::new(field, reason)
}

fn encode(content: Content, operations: Vec<stored::Operation>) -> Vec<u8> {
    let fits = operations.is_empty() && matches!(content, Content::Entry(_) | Content::Object(_));
    let record = Record {
        version: if fits { VERSION } else { EXTENDED_VERSION },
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

//! The binary encoding of log entries and of the state objects in snapshots.
//!
//! A record carries the version of its encoding. An unknown record, change or object is an error that stops the
//! manager; it is never skipped, because replicas would diverge.

mod entry;
mod extended;
mod jobs;
mod object;
mod patch;
mod routes;
#[cfg(test)]
mod tests;
mod volumes;

/// The messages of `proto/schema/records.proto`.
mod stored {
    tonic::include_proto!("skep.store");
}

use prost::Message;
use skep_proto::wire::{WireError, v1};

use crate::state::{Change, Entry, Object};

pub use extended::{decode_log_entry, encode_log_entry};
pub(crate) use extended::{decode_snapshot_object, encode_snapshot_object};

/// Version of the encoding of an [`Entry`] or an [`Object`].
pub const VERSION: u32 = 1;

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
    encode(v1::record::Content::Entry(entry::write(entry)))
}

/// The bytes that a change adds to an entry.
pub fn change_size(change: &Change) -> usize {
    let change = Some(entry::write_change(change));
    let length = v1::Change { change }.encoded_len();
    1 + prost::length_delimiter_len(length) + length
}

/// Decodes an entry.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_entry(bytes: &[u8]) -> Result<Entry, RecordError> {
    match decode(bytes)? {
        Some(v1::record::Content::Entry(entry)) => Ok(entry::read(entry)?),
        _ => Err(RecordError::Kind {
            expected: "an entry",
        }),
    }
}

/// Encodes a state object.
pub fn encode_object(object: &Object) -> Vec<u8> {
    encode(v1::record::Content::Object(object::write(object)))
}

/// Decodes a state object.
///
/// # Errors
/// Fails if any part of it is unknown or invalid.
pub fn decode_object(bytes: &[u8]) -> Result<Object, RecordError> {
    match decode(bytes)? {
        Some(v1::record::Content::Object(object)) => Ok(object::read(object)?),
        _ => Err(RecordError::Kind {
            expected: "an object",
        }),
    }
}

fn unknown_kind(field: &str) -> WireError {
    let reason = "has a kind that this release does not support; upgrade this manager";
    WireError::new(field, reason)
}

fn encode(content: v1::record::Content) -> Vec<u8> {
    v1::Record {
        version: VERSION,
        content: Some(content),
    }
    .encode_to_vec()
}

fn decode(bytes: &[u8]) -> Result<Option<v1::record::Content>, RecordError> {
    let record =
        v1::Record::decode(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    if record.version == VERSION {
        Ok(record.content)
    } else {
        Err(RecordError::Version(record.version))
    }
}

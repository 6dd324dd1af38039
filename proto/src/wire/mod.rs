//! Conversions between protobuf messages and this crate's types: `TryFrom` decodes, `From` encodes.
//!
//! Decoding checks a message in full: an id has 16 bytes, a port 16 bits, an enum a known value. Nothing is guessed or
//! filled in, and a value that a message cannot represent is not sent. Whether a value makes sense in the cluster is
//! checked elsewhere.

mod assignment;
mod cluster;
mod container;
mod difference;
mod drill;
mod encryption;
mod endpoint;
mod enumeration;
mod event;
mod field;
mod file;
mod isolation;
mod network;
mod node;
mod registry;
mod rollout;
mod secret;
mod server;
mod service;
mod spec;
mod standalone;
mod subject;
pub mod successor;
mod task;
mod token;
pub mod v2;
mod view;

#[cfg(test)]
pub(crate) mod arbitrary;
#[cfg(test)]
mod tests;

pub use field::{
    WireError, WireId, address, address_bytes, digest, enumeration, id, ipv4, list, message,
    millis, network_port, number, optional, request_id,
};

pub use file::{content, content_message};
pub use registry::with_auth;
pub use subject::Subject;

/// Paths of all RPCs in the schema, such as `/skep.v1.Control/GetService`.
pub const CALLS: &[&str] = include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// The generated messages, clients and servers. Used only at the API boundary.
pub mod v1 {
    #![expect(
        missing_docs,
        clippy::too_many_lines,
        clippy::large_enum_variant,
        clippy::allow_attributes,
        reason = "generated; the schema describes what needs it"
    )]
    tonic::include_proto!("skep.v1");
}

//! The generated messages, clients and servers, which are used only at the API boundary, and the conversions between
//! messages and this crate's types: `TryFrom` decodes, `From` encodes.
//!
//! Decoding checks a message in full: an id has 16 bytes, a port 16 bits, an enum a known value. Nothing is guessed or
//! filled in, and a value that a message cannot represent is not sent. Whether a value makes sense in the cluster is
//! checked elsewhere.

mod assignment;
mod clusters;
mod container;
mod difference;
mod drill;
mod encryption;
mod endpoint;
mod enumeration;
mod event;
mod field;
mod file;
mod firewall;
mod hello;
mod isolation;
mod methods;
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
mod task;
mod token;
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
pub use generated::{v1::*, v2::*};
pub use hello::KERNEL_LABEL;
pub use registry::with_auth;
pub use subject::Subject;

/// Paths of all RPCs in the schema, such as `/skep.v1.Control/GetService`.
pub const CALLS: &[&str] = include!(concat!(env!("OUT_DIR"), "/calls.rs"));

#[expect(
    missing_docs,
    clippy::too_many_lines,
    clippy::large_enum_variant,
    clippy::allow_attributes,
    reason = "generated; the schema describes what needs it"
)]
mod generated {
    pub mod v1 {
        tonic::include_proto!("skep.v1");
    }

    pub mod v2 {
        tonic::include_proto!("skep.v2");
    }
}

//! The node's gRPC services.

pub mod blobs;
pub mod streams;
pub mod volume_transfer;

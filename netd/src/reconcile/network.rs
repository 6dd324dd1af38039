//! The namespaces and devices of overlay networks and user-defined bridges.

pub mod bridges;
pub mod encryption;
pub mod overlay;

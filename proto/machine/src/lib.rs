//! What both a node and a client need on their machine: the daemon's flags and sockets, its addresses, and probes.
//!
//! This crate is internal. Its stable paths are the re-exports in `skep_daemon` and `skep_worker`.

pub mod address;
pub mod api_socket;
pub mod daemon;
pub mod listen_addr;
pub mod probe;

//! What both a node and a client need on their machine: the daemon's flags and sockets, its addresses, and probes.

pub mod address;
pub mod api_socket;
pub mod daemon;
pub mod listen_addr;
pub mod probe;

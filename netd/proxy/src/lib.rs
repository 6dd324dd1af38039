//! The reverse proxy for routes. It runs in a process of its own, and gets its table from the node's daemon.
//!
//! `server` accepts connections, `request` decides what a request gets, and `forward` sends it to a `backend`.
//! `control` changes the `table`.

mod auth;
mod backend;
mod body;
mod context;
mod control;
mod forward;
mod headers;
mod metrics;
mod process;
mod request;
mod sample;
mod server;
mod socket;
mod table;

pub use context::Config;
pub use control::{MAX_MESSAGE_BYTES, Proxy, call};
pub use process::{READY, SOCKET, SUBCOMMAND, run};

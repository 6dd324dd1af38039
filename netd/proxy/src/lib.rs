//! The reverse proxy for routes. It runs in a process of its own, and gets its table from the node's daemon.
//!
//! `server` accepts connections, `request` decides what a request gets, and `forward` sends it to a `backend`.
//! The response leaves through `outgoing`. `control` changes the `table`.

mod abandoned;
mod access_log;
mod auth;
mod backend;
mod body;
mod check;
mod compress;
mod context;
mod control;
mod cookies;
mod error_page;
mod errors;
mod forward;
mod forward_auth;
mod headers;
mod metrics;
mod options;
mod outgoing;
mod password;
mod path;
mod predecessor;
mod process;
mod proxy_protocol;
mod query;
mod rate_limit;
mod request;
mod request_body;
mod sample;
mod server;
mod socket;
mod subrequest;
mod table;

pub use context::Config;
pub use control::{MAX_MESSAGE_BYTES, Proxy, call, stop};
pub use process::{READY, SOCKET, SUBCOMMAND, run};

//! The worker: runs the tasks that managers assign to this node.
//!
//! It carries out its assignment and reports status; it creates no work of its own. `step` decides the next action for
//! one task, and the other modules perform it. `exec` and `volumes` are the node's containers; they know nothing of
//! the agent above them.

mod agent;
pub mod api_socket;
pub mod blobs;
mod clock;
pub mod cluster_images;
mod compat;
mod connect;
pub mod db;
pub mod dial;
mod disk_probe;
mod drill;
pub mod exec;
pub mod features;
pub mod health;
mod health_log;
mod health_run;
mod holders;
pub mod identity;
mod lease;
mod members;
pub mod metrics;
mod node_network;
mod overlay_client;
pub mod probe;
pub mod report;
pub mod resources;
mod session;
pub mod standalone;
pub mod step;
pub mod streams;
mod task;
#[cfg(test)]
mod unpack_tests;
pub mod volume_transfer;
pub mod volumes;
mod worker;

#[doc(hidden)]
pub use crate::compat::in_root::*;
pub use agent::{AgentError, AssignmentError};
pub use dial::{CurrentRoots, Dial};
pub use drill::RestartFn;
pub use exec::UserRemap;
pub use node_network::NodeNetwork;
pub use session::address::{OwnAddress, interface_of};
pub use session::{ClusterInfo, REMOVED};
pub use skep_image::unpack::{UNPACK_SUBCOMMAND, unpack_main};
pub use skep_runtime::blocking::use_own_threads;
pub use task::Exec;
pub use worker::{Config, Worker, WorkerError};

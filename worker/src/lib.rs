//! The worker: runs the tasks that managers assign to this node.
//!
//! It carries out its assignment and reports status; it creates no work of its own. Imports go down this list: `worker`,
//! which wires the rest; `standby`, `backups` and `rpc`; `agent` and `standalone`, the two owners of containers; `cluster`; `containers`;
//! `volumes`; `node`.

mod agent;
mod backups;
mod cluster;
mod compat;
mod containers;
mod node;
mod rpc;
pub mod standalone;
mod standby;
#[cfg(test)]
mod unpack_tests;
pub mod volumes;
mod worker;

#[doc(hidden)]
pub use crate::compat::in_root::*;
pub use agent::drill::{RestartFn, THAW_SUBCOMMAND, thaw_main};
pub use agent::session::address::{OwnAddress, interface_of};
pub use agent::task::TaskRuntime;
pub use agent::{AgentError, AssignmentError, db, step};
pub use backups::{Backups, RESTIC_SUBCOMMAND, restic_main};
pub use cluster::dial::{CurrentRoots, Dial};
pub use cluster::info::{ClusterInfo, REMOVED};
pub use cluster::network::NodeNetwork;
pub use cluster::{dial, identity, images as cluster_images, report};
pub use compat::{blobs, exec};
pub use containers::{LogSender, UserRemap, api_socket, health};
pub use node::{features, metrics, probe, resources};
pub use rpc::{streams, volume_transfer};
pub use skep_image::unpack::{UNPACK_SUBCOMMAND, unpack_main};
pub use skep_runtime::blocking::use_own_threads;
pub use standby::{STANDBY_SUBCOMMAND, keep_standby, standby_main};
pub use worker::{Config, Worker, WorkerError};

/// What the simulation needs in order to make a node's decisions. It is no part of the API, and may change in any release.
#[cfg(feature = "testing")]
#[doc(hidden)]
pub mod testing {
    pub use crate::agent::writers::{Writer, Writers};
    pub use crate::volumes::uses::Uses;
}

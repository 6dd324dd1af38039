//! The worker: runs the tasks that managers assign to this node.
//!
//! It carries out its assignment and reports status; it creates no work of its own. Imports go down this list: `worker`,
//! which wires the rest; `standby`, `backups` and `rpc`; `agent` and `standalone`, the two owners of containers; `cluster`; `containers`;
//! `volumes`; `node`.

mod agent;
mod backups;
mod cluster;
mod containers;
mod node;
mod rpc;
pub mod standalone;
mod standby;
#[cfg(test)]
mod unpack_tests;
pub mod volumes;
mod worker;

pub use agent::db;
pub use agent::drill::{RestartFn, THAW_SUBCOMMAND, thaw_main};
pub use agent::session::address::{OwnAddress, interface_of};
pub use agent::witnesses::witness_while_locked;
pub use backups::{Backups, RESTIC_SUBCOMMAND, restic_main};
pub use cluster::dial::{CurrentRoots, Dial};
pub use cluster::info::{ClusterInfo, REMOVED};
pub use cluster::network::NodeNetwork;
pub use cluster::{dial, identity, images as cluster_images};
pub use containers::table::Counts;
pub use containers::{LogSender, Owner, UserRemap, api_socket};
pub use node::{features, metrics, resources};
pub use rpc::streams;
pub use skep_image::unpack::{UNPACK_SUBCOMMAND, unpack_main};
pub use skep_runtime::blocking::use_own_threads;
pub use standby::lease_keeper::{LEASE_KEEPER_SUBCOMMAND, lease_keeper_main};
pub use standby::{STANDBY_SUBCOMMAND, keep_standby, standby_main};
pub use worker::{Config, Worker, WorkerError};

/// What only the simulation, the benchmarks and the tests of stored data need.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::agent::step;
    pub use crate::agent::writers::{Writer, Writers};
    pub use crate::cluster::peers::Peers;
    pub use crate::containers::health::PriorHealth;
    pub use crate::volumes::uses::Uses;
}

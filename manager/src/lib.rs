//! The manager: holds the cluster state and decides what runs where.
//!
//! `state` is what the cluster has committed and `plan` computes the changes to it; both are pure. The other modules do
//! the I/O: `api` serves users, `dispatch` workers, `remote` remote users with a token, and `ca` joining nodes.
//! `raft` makes entries durable, `leader` decides and acts for the cluster, `streams` relays logs and terminals from other
//! nodes, and `recovery` recovers a cluster from a backup. The manager never runs a container and never imports the
//! worker: they communicate only over the network.

mod access;
pub mod actor;
mod admit;
pub mod api;
mod backups;
#[cfg(test)]
mod builders;
pub mod ca;
mod cron;
mod decision;
pub mod dispatch;
mod drills;
mod images;
mod jobs;
pub mod leader;
mod leader_state;
mod maintenance;
mod manager;
mod memo;
pub mod metrics;
mod notify;
mod peers;
pub mod plan;
mod problems;
pub mod raft;
mod raft_store;
pub mod record;
pub mod recovery;
pub mod remote;
pub mod routes;
mod rpc;
mod scaling;
mod stacks;
pub mod state;
pub mod streams;
#[cfg(feature = "testing")]
pub mod testing;
mod volumes;
mod web;

pub use manager::{
    Bootstrap, Config, Manager, ManagerStats, ProblemLabels, StartError, UserService,
};
pub use raft::{ElectionTimeout, Vault, VaultError};

//! The errors of netd. Each names the operation and its object.

#![expect(missing_docs, reason = "the names of the parts say it")]

use std::io;
use std::path::PathBuf;

use skep_proto::ids::{NetworkId, NodeId, TaskId};

use crate::kernel::KernelError;

/// Why a netd operation failed.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    #[error("cannot prepare the network namespace of task {task}")]
    Prepare { task: TaskId, source: KernelError },

    #[error("cannot attach task {task} to network {network}")]
    Attach {
        task: TaskId,
        network: String,
        source: KernelError,
    },

    #[error("cannot set up egress for task {task}")]
    WayOut { task: TaskId, source: KernelError },

    #[error("cannot set up DNS and VIPs for task {task}")]
    Services { task: TaskId, source: KernelError },

    #[error("no carrier on the interfaces of task {task}")]
    Carry { task: TaskId, source: KernelError },

    #[error("cannot detach task {task}")]
    Detach { task: TaskId, source: KernelError },

    #[error("container {task} has no network to change")]
    NotAttached { task: TaskId },

    #[error("cannot program network {network}")]
    Network {
        network: String,
        source: KernelError,
    },

    #[error("cannot remove network {network}")]
    RemoveNetwork {
        network: NetworkId,
        source: KernelError,
    },

    #[error(
        "encrypted networks need WireGuard, which this node's kernel lacks; install the module wireguard"
    )]
    NoWireguard,

    #[error("cannot set up WireGuard for encrypted networks, on UDP port {first} or {second}")]
    Wireguard {
        first: u16,
        second: u16,
        source: KernelError,
    },

    #[error("cannot remove the WireGuard devices")]
    RemoveWireguard { source: KernelError },

    #[error("cannot attach task {task} to the encrypted network {network}: {reason}")]
    NotEncrypted {
        task: TaskId,
        network: String,
        reason: String,
    },

    #[error("cannot set the node's nftables rules")]
    NodeRules { source: KernelError },

    #[error("cannot repair the node's network")]
    Repair { source: KernelError },

    #[error("cannot probe the paths to other nodes")]
    Probe { source: KernelError },

    #[error(
        "another network diagnosis is running on this node, or this one has expired; try again in a minute"
    )]
    ProbeBusy,

    #[error("cannot inspect the network state left by a previous daemon")]
    Adopt { source: KernelError },

    #[error(
        "network {network} has not reached this node within {seconds} s; the task will be retried"
    )]
    UnknownNetwork { network: NetworkId, seconds: u64 },

    #[error("the network view does not include this node ({node}); requesting it again")]
    UnknownNode { node: NodeId },

    #[error(
        "every egress subnet for containers overlaps a route of this node or is exhausted; set another one in the daemon's configuration"
    )]
    NoRange,

    #[error(
        "port {port}/{protocol} of this node is taken by another program; stop it or publish another port"
    )]
    PortTaken {
        port: u16,
        protocol: &'static str,
        source: KernelError,
    },

    #[error("port {port}/{protocol} of this node is in use: {holder}; publish another port")]
    PortPublished {
        port: u16,
        protocol: &'static str,
        holder: String,
    },

    #[error(
        "cannot publish {count} ports from {port}/{protocol}: the daemon's limit of {limit} open files allows {allowed} on this node; raise it (LimitNOFILE, ulimit -n) or publish fewer"
    )]
    PortLimit {
        port: u16,
        protocol: &'static str,
        count: usize,
        allowed: usize,
        limit: usize,
    },

    #[error(
        "cannot start task {task}: the daemon is near its limit of {limit} open files; raise it (LimitNOFILE, ulimit -n) or run fewer tasks on this node"
    )]
    TaskLimit { task: TaskId, limit: usize },

    #[error("cannot {act} {}", path.display())]
    Record {
        act: &'static str,
        path: PathBuf,
        source: io::Error,
    },
}

//! Arguments of `skep lab`.

use clap::{Args, Subcommand};

use crate::args::objects::ListArgs;

/// Run a test cluster on this machine and inject failures.
#[derive(Args, Debug)]
pub struct LabArgs {
    /// Lab name [default: `lab`, or the only lab].
    #[arg(long, global = true, value_name = "NAME")]
    pub name: Option<String>,
    /// The subcommand.
    #[command(subcommand)]
    pub command: LabCommand,
}

/// Subcommands of `skep lab`.
#[derive(Subcommand, Debug)]
pub enum LabCommand {
    /// Create a lab with a cluster in it.
    Up(UpArgs),
    /// List labs and their nodes.
    Ls(ListArgs),
    /// Run a command in a node, or in the client machine `outside`.
    Exec {
        /// Node name: `node-1` … `node-N`, or `outside`.
        node: String,
        /// Command and arguments.
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<String>,
    },
    /// Kill a node, as in a power failure, or only its daemon.
    Kill {
        /// Node name.
        node: String,
        /// Kill only the daemon; containers keep running.
        #[arg(long)]
        daemon: bool,
    },
    /// Start a killed node or daemon.
    Start {
        /// Node name.
        node: String,
    },
    /// Disconnect a node from the network, or from one other node.
    Cut {
        /// Node name.
        node: String,
        /// Drop only the traffic between NODE and this node.
        peer: Option<String>,
        /// Drop only the packets that NODE sends to PEER.
        #[arg(long, requires = "peer")]
        one_way: bool,
    },
    /// Block all writes to a node's disk, in a lab created with --disks.
    HangDisk {
        /// Node name.
        node: String,
    },
    /// Reconnect a node to the network, and unblock its disk.
    Heal {
        /// Node name.
        node: String,
    },
    /// Print a node's daemon log.
    Logs {
        /// Node name.
        node: String,
    },
    /// Remove a lab and all its data.
    Down,
}

/// Arguments of `skep lab up`.
#[derive(Args, Debug)]
pub struct UpArgs {
    /// Number of managers.
    #[arg(long, default_value_t = 3, value_name = "NUMBER")]
    pub managers: usize,
    /// Number of workers.
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    pub workers: usize,
    /// Start the daemons without creating a cluster.
    #[arg(long)]
    pub bare: bool,
    /// Give each node a disk of its own, for `lab hang-disk`.
    #[arg(long)]
    pub disks: bool,
}

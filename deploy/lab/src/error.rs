//! Lab errors. Their messages name the next step.

use std::io;

/// Why a lab operation failed.
#[derive(Debug, thiserror::Error)]
pub enum LabError {
    /// Creating namespaces and cgroups requires root.
    #[error(
        "a lab creates namespaces and cgroups, which requires root: run the command again with sudo"
    )]
    NotRoot,
    /// The name is not usable in a path or an interface name.
    #[error("{name:?} cannot name a lab: use 1 to 32 of a-z, 0-9 and '-', not starting with '-'")]
    BadName {
        /// The given name.
        name: String,
    },
    /// Zero nodes, or more than the switch has addresses for.
    #[error("a lab has between 1 and {most} nodes, not {asked}")]
    BadCount {
        /// The requested number of nodes.
        asked: usize,
        /// The maximum number of nodes.
        most: usize,
    },
    /// A lab with this name is already up.
    #[error("lab {name} is already up: use it, or remove it with `skep lab down --name {name}`")]
    AlreadyUp {
        /// The lab.
        name: String,
    },
    /// An incomplete lab with this name exists.
    #[error(
        "lab {name} is incomplete or damaged ({what}): remove it with `skep lab down --name {name}`"
    )]
    HalfDead {
        /// The lab.
        name: String,
        /// What is wrong with it.
        what: String,
    },
    /// No lab has this name.
    #[error(
        "there is no lab {name}: list labs with `skep lab ls`, or create one with `skep lab up`"
    )]
    NoLab {
        /// The requested name.
        name: String,
    },
    /// No machine of the lab has this name.
    #[error("lab {lab} has no node {node}: it has {known}")]
    NoNode {
        /// The lab.
        lab: String,
        /// The requested node.
        node: String,
        /// The names of the lab's machines.
        known: String,
    },
    /// The node was killed.
    #[error("{node} is off: start it with `skep lab start {node}`")]
    Off {
        /// The node.
        node: String,
    },
    /// The node and its daemon are already running.
    #[error("{node} is up and its daemon is running: there is nothing to start")]
    Running {
        /// The node.
        node: String,
    },
    /// There is no daemon to signal.
    #[error("no daemon is running in {node}: start it with `skep lab start {node}`")]
    NoDaemon {
        /// The node.
        node: String,
    },
    /// `outside` and the switch never run a daemon.
    #[error("{node} is not a cluster node and runs no daemon")]
    NotANode {
        /// The machine.
        node: String,
    },
    /// The node's data root is a directory of the host.
    #[error("{node} has no disk of its own: create the lab with `skep lab up --disks`")]
    NoDisk {
        /// The node.
        node: String,
    },
    /// Both ends of a cut are the same machine.
    #[error("cannot cut {node} from itself: name two different machines")]
    SameMachine {
        /// The machine.
        node: String,
    },
    /// Another command holds the lock on the labs.
    #[error(
        "another lab command has held the lock on {path} for {seconds} s: wait for it or stop it"
    )]
    Busy {
        /// The locked path.
        path: String,
        /// How long we waited.
        seconds: u64,
    },
    /// A required kernel feature is missing or disabled.
    #[error("a lab needs {feature}, which is not available on this machine: {advice}")]
    Missing {
        /// What is missing.
        feature: String,
        /// What to do.
        advice: String,
    },
    /// The host already has routes for every address range that a lab can use.
    #[error(
        "no address range is free for a lab: this machine has routes for all of 192.168.200.0 to 192.168.249.255"
    )]
    NoRange,
    /// A machine did not come up.
    #[error("{node} did not come up: {why}")]
    Machine {
        /// The machine.
        node: String,
        /// The error that it reported.
        why: String,
    },
    /// A netlink request failed.
    #[error("cannot {act}: {why}")]
    Link {
        /// The operation that failed.
        act: String,
        /// The kernel's error.
        why: String,
    },
    /// A wait timed out.
    #[error("timed out after {seconds} s waiting for {what}")]
    Late {
        /// What was awaited.
        what: String,
        /// The timeout.
        seconds: u64,
    },
    /// A file operation or system call failed.
    #[error("cannot {act}: {source}")]
    Io {
        /// The operation that failed.
        act: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl LabError {
    /// Returns a function that wraps an I/O error with the operation that failed.
    pub(crate) fn io<E: Into<io::Error>>(act: impl Into<String>) -> impl FnOnce(E) -> LabError {
        let act = act.into();
        move |source| LabError::Io {
            act,
            source: source.into(),
        }
    }
}

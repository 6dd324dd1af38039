//! The options of a lab. Pure, except for reading the path of the running program.

use std::path::PathBuf;

use super::error::LabError;
use super::layout;

/// Addresses .1 to .200 of the switch's range are for nodes.
pub(crate) const MAX_NODES: usize = 200;

/// A node's intended role. The lab only records it; the caller forms the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeRole {
    /// Takes part in Raft.
    Manager,
    /// Only runs tasks.
    Worker,
}

/// The directories in which labs are stored. Labs under different roots are independent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Roots {
    /// Runtime state that does not survive a reboot: record, sockets and pids.
    pub run: PathBuf,
    /// The nodes' data and logs.
    pub store: PathBuf,
}

impl Default for Roots {
    fn default() -> Self {
        Self {
            run: "/run/skep-lab".into(),
            store: "/var/lib/skep-lab".into(),
        }
    }
}

/// The program that each node runs, and its arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DaemonOptions {
    /// The binary. In the node it appears in `/run/lab/bin/`, which is first in `PATH`.
    pub program: PathBuf,
    /// Its arguments. `{data}`, `{exec}`, `{socket}`, `{log}`, `{node}` and `{address}` are replaced.
    pub args: Vec<String>,
}

/// The options of [`super::Lab::up`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LabOptions {
    /// 1 to 32 characters from `a-z`, `0-9` and `-`.
    pub name: String,
    /// One role for each node, in the order of their names.
    pub nodes: Vec<NodeRole>,
    /// A program whose `main` starts with [`super::entry`]; the lab runs its helper processes through it.
    pub program: PathBuf,
    /// The daemon to run in the nodes.
    pub daemon: DaemonOptions,
    /// Where the lab is stored.
    pub roots: Roots,
}

impl LabOptions {
    /// Returns options for managers followed by workers, using the running program as both lab helper and daemon.
    pub fn new(name: &str, managers: usize, workers: usize) -> Result<Self, LabError> {
        let program = std::env::current_exe().map_err(LabError::io("find the running program"))?;
        let mut nodes = vec![NodeRole::Manager; managers.min(MAX_NODES + 1)];
        nodes.extend(vec![NodeRole::Worker; workers.min(MAX_NODES + 1)]);
        let daemon = DaemonOptions {
            program: program.clone(),
            args: default_args(),
        };
        Ok(Self {
            name: name.into(),
            nodes,
            program,
            daemon,
            roots: Roots::default(),
        })
    }

    pub(crate) fn check(&self) -> Result<(), LabError> {
        check_name(&self.name)?;
        if self.nodes.is_empty() || self.nodes.len() > MAX_NODES {
            return Err(LabError::BadCount {
                asked: self.nodes.len(),
                most: MAX_NODES,
            });
        }
        Ok(())
    }
}

fn default_args() -> Vec<String> {
    let args = [
        "daemon",
        "--data-root",
        "{data}",
        "--exec-root",
        "{exec}",
        "--host",
        "unix://{socket}",
    ];
    args.map(String::from).to_vec()
}

pub(crate) fn check_name(name: &str) -> Result<(), LabError> {
    let fits = (1..=32).contains(&name.len())
        && !name.starts_with('-')
        && name
            .bytes()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    if fits {
        Ok(())
    } else {
        Err(LabError::BadName { name: name.into() })
    }
}

/// Returns the daemon's arguments for one node, with the placeholders replaced.
pub(crate) fn fill(args: &[String], node: &str, address: std::net::Ipv4Addr) -> Vec<String> {
    let address = address.to_string();
    let words = [
        ("{data}", layout::DATA_ROOT),
        ("{exec}", layout::EXEC),
        ("{socket}", layout::SOCKET),
        ("{log}", layout::LOG),
        ("{node}", node),
        ("{address}", &address),
    ];
    let fill_one = |arg: &String| {
        words.iter().fold(arg.clone(), |filled, (word, value)| {
            filled.replace(word, value)
        })
    };
    args.iter().map(fill_one).collect()
}

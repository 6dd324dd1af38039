//! The lab: a whole cluster on one machine, built only from namespaces.
//!
//! Each node runs a program of the user's choice (the daemon) under a small PID 1, in its own network, mount, PID, UTS,
//! IPC and cgroup namespaces, with a link to a switch in another namespace. One more machine, `outside`, is on the same
//! switch and runs no daemon.
//!
//! Only its processes keep a lab alive: no namespace is bind-mounted and no interface is created on the host. A crash
//! therefore leaves only processes in cgroups with a known name, and files in two directories, which is all that
//! [`Lab::down`] needs to find them.
//!
//! This module never prints, never changes the host's network, and never kills a process outside the lab's cgroups.

mod cgroups;
mod control;
mod disks;
mod down;
mod enter;
mod error;
mod init;
mod layout;
mod lifecycle;
mod links;
mod machine;
mod mounts;
mod options;
mod procs;
mod ranges;
mod record;
mod running;
mod status;
mod up;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

pub use error::LabError;
pub use machine::entry;
pub use options::{DaemonOptions, LabOptions, NodeRole, Roots};
pub use record::OUTSIDE;
pub use status::{Cable, DaemonStatus, LabStatus, NodeStatus, Power};

use record::LabPaths;

/// A running lab. Dropping it leaves the lab running; only [`Lab::down`] removes it.
#[derive(Debug, Clone)]
pub struct Lab {
    place: LabPaths,
}

impl Lab {
    /// Creates a lab and starts its daemons, without waiting for them to be ready.
    ///
    /// If a step fails, everything created so far is removed before the error is returned.
    pub fn up(options: &LabOptions) -> Result<Lab, LabError> {
        up::up(options).map(|place| Lab { place })
    }

    /// Opens a lab in the default directories.
    pub fn open(name: &str) -> Result<Lab, LabError> {
        Lab::open_in(&Roots::default(), name)
    }

    /// Opens a lab in the given directories.
    pub fn open_in(roots: &Roots, name: &str) -> Result<Lab, LabError> {
        let paths = LabPaths::new(roots, name)?;
        paths.read()?;
        Ok(Lab { place: paths })
    }

    /// Lists the labs in the default directories, sorted by name.
    pub fn ls() -> Result<Vec<LabStatus>, LabError> {
        Lab::ls_in(&Roots::default())
    }

    /// Lists the labs in these directories, including incomplete ones, sorted by name.
    pub fn ls_in(roots: &Roots) -> Result<Vec<LabStatus>, LabError> {
        let mut found = Vec::new();
        for name in record::names(roots)? {
            let paths = LabPaths::new(roots, &name)?;
            let (nodes, whole) = match paths.read() {
                Ok(record) => (lifecycle::statuses(&paths, &record), record.whole),
                Err(_) => (Vec::new(), false),
            };
            found.push(LabStatus { name, nodes, whole });
        }
        Ok(found)
    }

    /// Removes a lab completely, whatever its state; only its name is needed.
    pub fn down(self) -> Result<(), LabError> {
        down::down(&self.place)
    }

    /// Like [`Lab::down`], for a lab that cannot be opened because `up` was interrupted.
    pub fn down_in(roots: &Roots, name: &str) -> Result<(), LabError> {
        down::down(&LabPaths::new(roots, name)?)
    }

    /// Returns the lab's name.
    pub fn name(&self) -> &str {
        &self.place.name
    }

    /// Returns the current status of every node, then of `outside`.
    pub fn nodes(&self) -> Result<Vec<NodeStatus>, LabError> {
        Ok(lifecycle::statuses(&self.place, &self.place.read()?))
    }

    /// Returns a node's address on the switch.
    pub fn address(&self, node: &str) -> Result<Ipv4Addr, LabError> {
        Ok(self.place.read()?.machine(node)?.address)
    }

    /// Returns a command that runs `argv` inside the node (or `outside`), with the node's namespaces, cgroup, `PATH`
    /// and `SKEP_HOST`. The caller sets the standard streams. It exits with the exit code of `argv`, 128 + the signal
    /// number if a signal killed it, or 127 if the program does not exist. Killing the command also kills the process
    /// inside.
    pub fn command(&self, node: &str, argv: &[&str]) -> Result<Command, LabError> {
        running::command(&self.place, node, argv)
    }

    /// Runs `argv` to completion inside the node, with no input, and returns its output.
    pub fn exec(&self, node: &str, argv: &[&str]) -> Result<Output, LabError> {
        let mut command = self.command(node, argv)?;
        command
            .stdin(Stdio::null())
            .output()
            .map_err(LabError::io(format!("run a command in {node}")))
    }

    /// Runs `argv` inside the node on the caller's terminal and returns its exit code.
    pub fn exec_interactive(&self, node: &str, argv: &[&str]) -> Result<u8, LabError> {
        let mut command = self.command(node, argv)?;
        let status = command
            .status()
            .map_err(LabError::io(format!("run a command in {node}")))?;
        Ok(enter::code_of(status))
    }

    /// Starts `argv` inside the node with piped streams, without waiting for it.
    pub fn spawn(&self, node: &str, argv: &[&str]) -> Result<Child, LabError> {
        let mut command = self.command(node, argv)?;
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
            .spawn()
            .map_err(LabError::io(format!("start a command in {node}")))
    }

    /// Returns the path of the daemon's binary inside the lab's machines.
    pub fn program(&self) -> Result<PathBuf, LabError> {
        let daemon = self.place.read()?.daemon;
        Ok(Path::new(layout::BIN).join(daemon.file_name().unwrap_or_default()))
    }

    /// Runs `work` on a thread in the machine's network namespace and waits for it. Sockets that it opens stay in that
    /// namespace and may be returned. It sees the caller's file system, not the machine's.
    pub fn in_network<T: Send>(
        &self,
        node: &str,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, LabError> {
        let init = running::alive(&self.place, self.place.read()?.machine(node)?)?;
        links::inside(
            &links::open(&format!("/proc/{}/ns/net", init.pid))?,
            node,
            work,
        )
    }

    /// Like [`Lab::in_network`], in the network namespace of a process in the node, such as a container. `pid` is its
    /// pid inside the node.
    pub fn in_network_of<T: Send>(
        &self,
        node: &str,
        pid: u32,
        work: impl FnOnce() -> T + Send,
    ) -> Result<T, LabError> {
        let init = running::alive(&self.place, self.place.read()?.machine(node)?)?;
        let path = format!("/proc/{}/root/proc/{pid}/ns/net", init.pid);
        links::inside(&links::open(&path)?, node, work)
    }

    /// Simulates a power failure: disconnects the node, then kills all its processes at once. Its data stays.
    pub fn kill(&self, node: &str) -> Result<(), LabError> {
        lifecycle::kill(&self.place, node)
    }

    /// Sends SIGKILL to the daemon only; the node's other processes keep running.
    pub fn kill_daemon(&self, node: &str) -> Result<(), LabError> {
        lifecycle::signal_daemon(&self.place, node, rustix::process::Signal::KILL)
    }

    /// Sends SIGTERM to the daemon only, and waits for it to exit.
    pub fn stop_daemon(&self, node: &str) -> Result<(), LabError> {
        lifecycle::signal_daemon(&self.place, node, rustix::process::Signal::TERM)
    }

    /// Restarts a killed node with its old data, or only its daemon if the node is running.
    pub fn start(&self, node: &str) -> Result<(), LabError> {
        lifecycle::start(&self.place, node)
    }

    /// Disconnects the node from the switch: all traffic is dropped, and the node keeps its carrier.
    pub fn cut(&self, node: &str) -> Result<(), LabError> {
        lifecycle::set_cable(&self.place, node, Cable::Cut)
    }

    /// Drops the packets that `from` sends to `to`. Other traffic is unaffected.
    pub fn cut_one_way(&self, from: &str, to: &str) -> Result<(), LabError> {
        lifecycle::cut_one_way(&self.place, from, to)
    }

    /// Drops all packets between two machines.
    pub fn cut_between(&self, one: &str, other: &str) -> Result<(), LabError> {
        running::alive(&self.place, self.place.read()?.machine(other)?)?;
        self.cut_one_way(one, other)?;
        self.cut_one_way(other, one)
    }

    /// Restarts the daemon of a new node with an empty disk of its own as the data root. Needs `mkfs.ext4`.
    pub fn add_disk(&self, node: &str) -> Result<(), LabError> {
        lifecycle::add_disk(&self.place, node)
    }

    /// Blocks every write to the disk from [`Lab::add_disk`] until the node is healed or killed. Needs `fsfreeze`.
    pub fn hang_disk(&self, node: &str) -> Result<(), LabError> {
        disks::hang(&self.place, node)
    }

    /// Ends all cuts of the node, and lets its disk continue.
    pub fn heal(&self, node: &str) -> Result<(), LabError> {
        lifecycle::set_cable(&self.place, node, Cable::Plugged)
    }

    /// Returns the log of the node's daemon, across all its restarts.
    pub fn logs(&self, node: &str) -> Result<Vec<u8>, LabError> {
        let path = self.log_path(node)?;
        match std::fs::read(&path) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
            read => read.map_err(LabError::io(format!("read {}", path.display()))),
        }
    }

    /// Returns the path of the file that [`Lab::logs`] reads, for following it.
    pub fn log_path(&self, node: &str) -> Result<PathBuf, LabError> {
        let record = self.place.read()?;
        record.machine(node)?;
        Ok(self.place.store_of(node).join(record::LOG))
    }

    /// Returns a host path to the daemon's socket, valid until the node is killed. The socket may not exist yet.
    pub fn socket(&self, node: &str) -> Result<PathBuf, LabError> {
        self.file(node, Path::new(layout::SOCKET))
    }

    /// Returns a host path to a file inside the node, valid until the node is killed. The file may not exist.
    pub fn file(&self, node: &str, path: &Path) -> Result<PathBuf, LabError> {
        let record = self.place.read()?;
        let pid = running::alive(&self.place, record.machine(node)?)?.pid;
        let inside = path.trim_prefix("/");
        Ok(PathBuf::from(format!("/proc/{pid}/root")).join(inside))
    }
}

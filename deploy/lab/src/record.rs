//! A lab's record on disk, its paths and its lock.
//!
//! The record is written atomically, before the first process starts. Removing a lab never needs it: the names of
//! directories and cgroups derive from the lab's name.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::cgroups::Hierarchy;
use super::error::LabError;
use super::options::{NodeRole, Roots, check_name};
use super::procs;
use super::status::Cable;

/// The client machine: it is not a node, and is used to call published ports from outside the cluster.
pub const OUTSIDE: &str = "outside";
/// The machine that holds the bridge.
pub(crate) const SWITCH: &str = "switch";
const RECORD: &str = "lab.json";
/// The daemon's log file, in the node's store.
pub(crate) const LOG: &str = "daemon.log";
/// The daemon's data root, in the node's store.
pub(crate) const DATA_ROOT: &str = "data";
/// The demo's `up` takes about a second; a busy host takes longer.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// The name and directories of one lab.
#[derive(Debug, Clone)]
pub(crate) struct LabPaths {
    pub(crate) name: String,
    pub(crate) run_root: PathBuf,
    pub(crate) run: PathBuf,
    pub(crate) store_root: PathBuf,
    pub(crate) store: PathBuf,
}

/// A machine of the lab.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) address: Ipv4Addr,
    pub(crate) cable: Cable,
    /// The machines that receive nothing from this one.
    #[serde(default)]
    pub(crate) cut_to: BTreeSet<String>,
    /// Whether its disk hangs.
    #[serde(default)]
    pub(crate) hung: bool,
}

/// The purpose of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Switch,
    Outside,
    Node(NodeRole),
}

/// All state of a lab that cannot be read from the kernel.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) version: u32,
    pub(crate) name: String,
    pub(crate) third: u8,
    pub(crate) program: PathBuf,
    pub(crate) daemon: PathBuf,
    pub(crate) daemon_args: Vec<String>,
    pub(crate) store: PathBuf,
    pub(crate) hierarchies: Vec<Hierarchy>,
    pub(crate) machines: Vec<Machine>,
    pub(crate) whole: bool,
}

impl Record {
    /// The format that this version writes and reads.
    pub(crate) const VERSION: u32 = 1;

    pub(crate) fn machine(&self, name: &str) -> Result<&Machine, LabError> {
        let found = self.machines.iter().find(|m| m.name == name);
        found.ok_or_else(|| LabError::NoNode {
            lab: self.name.clone(),
            node: name.into(),
            known: self
                .linked()
                .map(|m| m.name.as_str())
                .collect::<Vec<_>>()
                .join(", "),
        })
    }

    pub(crate) fn edit(&mut self, name: &str, change: impl FnOnce(&mut Machine)) {
        if let Some(m) = self.machines.iter_mut().find(|m| m.name == name) {
            change(m);
        }
    }

    /// Returns every machine that has a link: all except the switch.
    pub(crate) fn linked(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|m| m.kind != Kind::Switch)
    }

    pub(crate) fn switch(&self) -> Result<&Machine, LabError> {
        self.machine(SWITCH)
    }
}

impl LabPaths {
    pub(crate) fn new(roots: &Roots, name: &str) -> Result<Self, LabError> {
        check_name(name)?;
        Ok(Self {
            name: name.into(),
            run_root: roots.run.clone(),
            run: roots.run.join(name),
            store_root: roots.store.clone(),
            store: roots.store.join(name),
        })
    }

    /// Returns a machine's run directory, with its pid file, control socket and init log.
    pub(crate) fn run_of(&self, machine: &str) -> PathBuf {
        self.run.join(machine)
    }

    /// Returns a node's store, which survives a kill.
    pub(crate) fn store_of(&self, machine: &str) -> PathBuf {
        self.store.join(machine)
    }

    pub(crate) fn read(&self) -> Result<Record, LabError> {
        match read(&self.run) {
            Ok(record) => Ok(record),
            Err(e) if e.kind() == io::ErrorKind::NotFound && !self.run.exists() => {
                Err(LabError::NoLab {
                    name: self.name.clone(),
                })
            }
            Err(e) => Err(LabError::HalfDead {
                name: self.name.clone(),
                what: format!("its record cannot be read: {e}"),
            }),
        }
    }

    pub(crate) fn write(&self, record: &Record) -> Result<(), LabError> {
        let act = || LabError::io(format!("write the record of lab {}", self.name));
        let next = self.run.join("lab.json.next");
        let text = serde_json::to_vec_pretty(record).map_err(|e| act()(io::Error::from(e)))?;
        let mut file = File::create(&next).map_err(act())?;
        file.write_all(&text).map_err(act())?;
        fs::rename(&next, self.run.join(RECORD)).map_err(act())
    }

    /// Locks out the other commands for this lab, if it exists, until the returned file is dropped.
    pub(crate) fn lock(&self) -> Result<Option<File>, LabError> {
        lock_directory(&self.run)
    }

    /// The same for all labs of a root, which must not choose the same address range. Take it before a lab's lock.
    pub(crate) fn lock_root(&self) -> Result<File, LabError> {
        loop {
            let failed = LabError::io(format!("lock {}", self.run_root.display()));
            fs::create_dir_all(&self.run_root).map_err(failed)?;
            if let Some(file) = lock_directory(&self.run_root)? {
                return Ok(file);
            }
        }
    }
}

fn lock_directory(path: &Path) -> Result<Option<File>, LabError> {
    let act = || LabError::io(format!("lock {}", path.display()));
    let end = Instant::now() + LOCK_TIMEOUT;
    while Instant::now() < end {
        let file = match File::open(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(act())?,
        };
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            // A `down` may have removed the directory that we locked.
            Ok(()) if is_at(&file, path) => return Ok(Some(file)),
            Ok(()) | Err(rustix::io::Errno::WOULDBLOCK) => procs::pause(),
            Err(e) => return Err(act()(e.into())),
        }
    }
    Err(LabError::Busy {
        path: path.display().to_string(),
        seconds: LOCK_TIMEOUT.as_secs(),
    })
}

fn is_at(file: &File, path: &Path) -> bool {
    match (file.metadata(), fs::metadata(path)) {
        (Ok(held), Ok(there)) => held.ino() == there.ino() && held.dev() == there.dev(),
        _ => false,
    }
}

/// Reads the record in a lab's run directory.
pub(crate) fn read(run: &Path) -> io::Result<Record> {
    let record: Record = serde_json::from_slice(&fs::read(run.join(RECORD))?)?;
    if record.version == Record::VERSION {
        return Ok(record);
    }
    Err(io::Error::other(format!(
        "it has version {}, which this skep does not support",
        record.version
    )))
}

/// Returns the sorted names of the labs in these roots.
pub(crate) fn names(roots: &Roots) -> Result<Vec<String>, LabError> {
    let entries = match fs::read_dir(&roots.run) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(LabError::io(format!("read {}", roots.run.display())))?,
    };
    let mut names: Vec<String> = entries
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .filter(|name| check_name(name).is_ok())
        .collect();
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lab_is_locked_apart_from_the_others() {
        let dir = tempfile::tempdir().unwrap();
        let roots = Roots {
            run: dir.path().join("run"),
            store: dir.path().join("store"),
        };
        let labs = ["one", "two"].map(|name| LabPaths::new(&roots, name).unwrap());
        let mut locks = vec![labs[0].lock_root().unwrap()];
        for lab in labs {
            assert!(lab.lock().unwrap().is_none());
            fs::create_dir(&lab.run).unwrap();
            locks.extend(lab.lock().unwrap());
            assert!(File::open(&lab.run).unwrap().try_lock().is_err());
        }
    }
}

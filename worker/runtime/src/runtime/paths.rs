//! The paths of a container's files, and the record from which a later daemon recovers it.

use crate::cgroup::Group;
use oci_spec::runtime::{Mount, Process};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use serde::{Deserialize, Serialize};
use skep_fs::tree::remove;
use skep_shim::plan::IdMap;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The two directories of one container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerPaths {
    /// Lost on reboot: socket and mount point.
    pub volatile: PathBuf,
    /// Persistent: record, log and exit status.
    pub lasting: PathBuf,
}

/// What a later daemon needs to recover a container. Newer releases only add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The format version.
    pub version: u16,
    /// The container's id.
    pub id: String,
    /// Labels set at creation.
    pub labels: BTreeMap<String, String>,
    /// The stop signal.
    pub stop_signal: i32,
    /// Its memory limit, for the out-of-memory message.
    pub memory_limit: Option<u64>,
    /// Its control groups.
    pub group: Group,
    /// Creation time in milliseconds since 1970.
    pub created_ms: u64,
    /// Defaults for exec processes; absent in records of releases without exec.
    #[serde(default)]
    pub program: Option<ProcessDefaults>,
    /// True if its output is not kept.
    #[serde(default)]
    pub logless: bool,
    /// Its log file, if that is not in its own directory.
    #[serde(default)]
    pub log_path: Option<PathBuf>,
    /// Its mounts other than the standard ones; absent in records of earlier releases.
    #[serde(default)]
    pub mounts: Vec<Mounted>,
    /// Its stop grace period; absent in records of earlier releases.
    #[serde(default)]
    pub stop_grace: Option<Duration>,
    /// The directories that it and its supervisor write to, its own lasting one first; absent in records of earlier releases.
    #[serde(default)]
    pub anchors: Vec<Anchor>,
    /// The ids of its user namespace, unless that is the host's.
    #[serde(default)]
    pub ids: Option<IdMap>,
    /// Whether other containers may join its IPC namespace.
    #[serde(default)]
    pub shares_ipc: bool,
}

/// A directory and which inode it was when the container was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor {
    /// The path on the host.
    pub path: PathBuf,
    /// Major and minor device number, and inode number. They hold until the machine restarts.
    pub identity: (u32, u32, u64),
}

impl Anchor {
    /// What is at a path now. No file server is asked.
    pub fn of(path: &Path) -> Option<Self> {
        let about = statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok()?;
        Some(Self {
            path: path.to_owned(),
            identity: (about.stx_dev_major, about.stx_dev_minor, about.stx_ino),
        })
    }

    /// Whether `path` is this directory.
    pub fn is_at(&self, path: &Path) -> bool {
        Self::of(path).is_some_and(|now| now.identity == self.identity)
    }
}

/// A mount in a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mounted {
    /// The path on the host; `None` for tmpfs.
    pub source: Option<PathBuf>,
    /// The path in the container.
    pub target: PathBuf,
    /// Mount options as in its bundle: `ro`, `rprivate`.
    pub options: Vec<String>,
}

impl Mounted {
    /// Returns a bundle's mounts other than the standard ones.
    pub fn of(mounts: &[Mount]) -> Vec<Self> {
        let kind = |mount: &Mount| mount.typ().clone().unwrap_or_default();
        let own = mounts.iter().filter(|mount| match &*kind(mount) {
            // A shared /dev/shm has this option, and no bind mount of a user has it.
            "bind" => !mount.options().iter().flatten().any(|it| it == "nodev"),
            "tmpfs" => !mount.destination().starts_with("/dev"),
            _ => false,
        });
        own.map(|mount| Self {
            source: mount.source().clone().filter(|_| kind(mount) == "bind"),
            target: mount.destination().clone(),
            options: mount.options().clone().unwrap_or_default(),
        })
        .collect()
    }
}

/// The settings that exec processes inherit from the container's program.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessDefaults {
    /// The container's own program and arguments; absent in records of earlier releases.
    #[serde(default)]
    pub args: Vec<String>,
    /// `NAME=value`, then the names of the secret variables.
    pub env: Vec<String>,
    /// Working directory.
    pub cwd: PathBuf,
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

impl ProcessDefaults {
    /// Copies the settings of a bundle's process.
    pub fn of(process: &Process) -> Self {
        let user = process.user();
        Self {
            args: process.args().clone().unwrap_or_default(),
            env: process.env().clone().unwrap_or_default(),
            cwd: process.cwd().clone(),
            uid: user.uid(),
            gid: user.gid(),
            groups: user.additional_gids().clone().unwrap_or_default(),
        }
    }
}

/// The format version of newly written [`Record`]s.
pub const RECORD_VERSION: u16 = 1;

impl ContainerPaths {
    /// Returns a container's directories below the two roots.
    pub fn new(exec_root: &Path, state_root: &Path, id: &str) -> Self {
        Self {
            volatile: exec_root.join(id),
            lasting: state_root.join(id),
        }
    }

    /// The supervisor's socket.
    pub fn socket(&self) -> PathBuf {
        self.volatile.join("sock")
    }

    /// Where its root is mounted, inside its own mount namespace.
    pub fn mount_point(&self) -> PathBuf {
        self.volatile.join("root")
    }

    /// The state file that marks it as created.
    pub fn created(&self) -> PathBuf {
        self.volatile.join("created")
    }

    /// The file that marks its program as started; its mtime is the start time.
    pub fn started(&self) -> PathBuf {
        self.volatile.join("started")
    }

    /// The state file with its exit status.
    pub fn ended(&self) -> PathBuf {
        self.lasting.join("ended")
    }

    /// Its log file.
    pub fn log(&self) -> PathBuf {
        self.lasting.join("log")
    }

    /// Its record.
    pub fn record(&self) -> PathBuf {
        self.lasting.join("record")
    }

    /// Creates both directories, accessible only to root. The persistent one must not exist yet.
    pub fn make(&self) -> io::Result<()> {
        let mut private = std::fs::DirBuilder::new();
        private.mode(0o700).create(&self.lasting)?;
        // A supervisor that was killed leaves this one behind.
        remove(&self.volatile)?;
        private.create(&self.volatile)?;
        private.create(self.mount_point())
    }

    /// Writes the record atomically.
    pub fn write(&self, record: &Record) -> io::Result<()> {
        let unfinished = self.lasting.join("record.new");
        let bytes = serde_json::to_vec(record)?;
        std::fs::write(&unfinished, &bytes)?;
        // Only a spare: the container works without it.
        let _ = std::fs::write(self.volatile.join("record"), &bytes);
        std::fs::rename(unfinished, self.record())
    }

    /// Reads the record.
    pub fn read(&self) -> io::Result<Record> {
        Ok(serde_json::from_slice(&std::fs::read(self.record())?)?)
    }

    /// Reads the copy of the record that lasts until the machine restarts.
    pub fn read_spare(&self) -> Option<Record> {
        serde_json::from_slice(&std::fs::read(self.volatile.join("record")).ok()?).ok()
    }

    /// Whether a supervisor ever made the container.
    pub fn was_created(&self) -> bool {
        let traces = [self.created(), self.ended(), self.log()];
        traces.iter().any(|path| path.exists())
    }

    /// Removes both directories. Missing files are not an error.
    pub fn clear(&self) -> io::Result<()> {
        remove(&self.volatile)?;
        remove(&self.lasting)
    }
}

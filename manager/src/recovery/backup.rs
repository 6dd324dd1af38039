//! A backup of the cluster's state, in the format of [`state_file`].
//!
//! A backup contains everything on a manager's disk, including keys and tokens, and is not encrypted: anyone who has it
//! can impersonate any node of the cluster.

use std::io::{self, Read, Write};

use skep_proto::cluster::Cluster;
use skep_proto::state_file;
pub use skep_proto::state_file::BackupError;

use crate::raft::schema::BackupHeader;
use crate::raft::{Published, Replicated};
use crate::state::State;

/// A cluster's state at one moment.
#[derive(Clone, Debug)]
pub struct Backup {
    pub(super) published: Published<State>,
}

/// A summary of a backup, for display.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackupSummary {
    /// Log index of the last change in it.
    pub revision: u64,
    /// Number of nodes.
    pub nodes: usize,
    /// Number of services.
    pub services: usize,
    /// Number of tasks, including finished ones.
    pub tasks: usize,
    /// Number of networks.
    pub networks: usize,
}

impl Backup {
    /// Creates a backup of the applied state.
    pub fn new(published: Published<State>) -> Self {
        Self { published }
    }

    /// Returns the cluster object, or `None` if the cluster was never initialized.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.published.state.cluster().map(AsRef::as_ref)
    }

    /// Returns a summary of its content.
    pub fn content(&self) -> BackupSummary {
        let state = &self.published.state;
        BackupSummary {
            revision: self.published.applied,
            nodes: state.nodes().count(),
            services: state.services().count(),
            tasks: state.tasks_unordered().count(),
            networks: state.networks().count(),
        }
    }

    /// Writes the backup to `out`.
    ///
    /// # Errors
    /// Fails if writing fails.
    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let head = BackupHeader {
            applied: self.published.applied,
            program: env!("CARGO_PKG_VERSION").to_owned(),
        };
        state_file::write(out, &head, |out| self.published.state.encode_snapshot(out))
    }

    /// Reads and verifies a whole backup.
    ///
    /// # Errors
    /// Fails if the input is not a backup, is damaged, has trailing data, or cannot be read.
    pub fn read(input: &mut dyn Read) -> Result<Self, BackupError> {
        let (head, state): (BackupHeader, _) = state_file::read(input, State::decode_snapshot)?;
        let applied = head.applied;
        Ok(Self {
            published: Published { state, applied },
        })
    }
}

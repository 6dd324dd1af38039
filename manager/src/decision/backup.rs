//! The leader's calls for backups and restores. Each names a record in the state, which has its other arguments. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use skep_proto::backoff::Backoff;
use skep_proto::ids::{NodeId, RequestId, TaskId};

use crate::state::BackupChange;
use crate::state::backups::Saved;

/// Time for a daemon or a server to start again.
const TRANSFER_PAUSE: Duration = Duration::from_secs(5);
/// For the calls that are repeated until they succeed.
const RETRIES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// A call for a backup or a restore.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum BackupCall {
    /// Has a node save a part of a run.
    Save {
        /// The name of the service.
        service: String,
        /// The number of the run.
        run: u64,
        /// The position of the part.
        part: usize,
    },
    /// Has a node remove the staging copy of a service.
    DiscardStaging(String, NodeId),
    /// Removes the backups that are too old.
    Maintain,
    /// Has a node download and verify the copies of a restore.
    Fetch(RequestId),
    /// Has it put them in place.
    Install(RequestId),
    /// Asks it whether the task of a drill has a health check.
    InspectCheck(RequestId, TaskId),
    /// Has it remove what is left of a restore.
    DiscardRestore(RequestId),
    /// Has it load the dump of a restore in a task.
    Load(RequestId, TaskId),
    /// Runs the check of the repository that has this number.
    Check(u64),
    /// Chooses the backup for the scheduled drill of a service.
    PlanDrill(String),
}

/// What such a call returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupOutput {
    /// Nothing more.
    Done,
    /// The snapshot, and why it lacks files if it does.
    Saved(Saved, Option<String>),
    /// Whether the data of removed backups was deleted too.
    Maintained(bool),
    /// For a drill: the source that stands in for each.
    Fetched(BTreeMap<String, String>),
    /// The number of bytes by which a dump of the loaded data is smaller than the backup.
    Loaded(u64),
    /// The new names of the copies that the node had.
    Installed(Vec<String>),
    /// Whether the task has a health check.
    HasCheck(bool),
    /// The change that starts a drill.
    Planned(BackupChange),
}

impl BackupCall {
    pub(super) fn retry_after(&self, failures: u32) -> Duration {
        match self {
            Self::Save { .. }
            | Self::Maintain
            | Self::Fetch(_)
            | Self::Check(_)
            | Self::PlanDrill(_) => TRANSFER_PAUSE,
            _ => RETRIES.doubled(failures.saturating_sub(1)),
        }
    }
}

/// Completes "cannot ...".
impl fmt::Display for BackupCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Save { service, .. } if service.is_empty() => {
                f.write_str("back up the cluster's state")
            }
            Self::Save { service, .. } => write!(f, "back up service {service}"),
            Self::DiscardStaging(service, node) => {
                write!(f, "remove the staging copy of {service} on node {node}")
            }
            Self::Load(id, _) => write!(f, "load the dump of restore {id}"),
            Self::Check(_) => f.write_str("check the repository of backups"),
            Self::PlanDrill(service) => write!(f, "start the restore drill of {service}"),
            Self::Maintain => f.write_str("remove old backups"),
            Self::Fetch(id) => write!(f, "download the backup for restore {id}"),
            Self::Install(id) => write!(f, "install the copies of restore {id}"),
            Self::InspectCheck(_, task) => write!(f, "inspect the health check of task {task}"),
            Self::DiscardRestore(id) => write!(f, "clean up after restore {id}"),
        }
    }
}

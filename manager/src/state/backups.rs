//! The settings of backups, the runs for each service, and the restores. Pure.
//!
//! The backups themselves are listed only in the repository, which outlives the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::OrdMap;
use skep_proto::backup::{self, is_bind};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::task::Slot;
use skep_proto::time::{ClusterTime, WallTime};

use super::{ApplyError, Operation, State};

/// In place of a service's name, it stands for the cluster's own state.
pub(crate) const CLUSTER: &str = "";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct BackupTables {
    settings: Option<Arc<Settings>>,
    maintenance: Arc<Maintenance>,
    /// By the name of the service, which a record outlives until the staging copies are gone.
    records: OrdMap<String, Arc<Record>>,
    restores: OrdMap<RequestId, Arc<Restore>>,
}

/// What `backup config` has set.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Settings {
    pub(crate) repository: String,
    /// The names of secrets; the second may be empty.
    pub(crate) password_secret: String,
    pub(crate) env_secret: String,
    pub(crate) cluster_schedule: String,
    pub(crate) cluster_keep: String,
    pub(crate) memory_bytes: u64,
    pub(crate) io_bytes_per_second: u64,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            repository: String::new(),
            password_secret: String::new(),
            env_secret: String::new(),
            cluster_schedule: "@hourly".to_owned(),
            cluster_keep: backup::DEFAULT_KEEP.to_owned(),
            memory_bytes: backup::DEFAULT_MEMORY_BYTES,
            io_bytes_per_second: backup::DEFAULT_IO_BYTES_PER_SECOND,
        }
    }
}

/// The last removal of old backups.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Maintenance {
    /// The [`Run::index`] of the newest run before it.
    pub(crate) through: u64,
    /// When unused data was last deleted.
    pub(crate) pruned: WallTime,
    /// Empty if it has succeeded.
    pub(crate) error: String,
}

/// The schedule and the runs of one service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Record {
    /// The log index of its last change; 0 for a new one.
    pub(crate) version: u64,
    /// The schedule from which `next` was computed; empty if there is none.
    pub(crate) schedule: String,
    /// When that was. An earlier time shows that the clock was set back.
    pub(crate) computed: WallTime,
    pub(crate) next: Option<WallTime>,
    /// The first scheduled time since a run has succeeded.
    pub(crate) due: Option<WallTime>,
    /// A run starts once none is active.
    pub(crate) queued: bool,
    /// The number of the newest run.
    pub(crate) count: u64,
    pub(crate) active: Option<Run>,
    /// The last run that has ended.
    pub(crate) last: Option<Run>,
    /// When the last successful run started.
    pub(crate) last_success: Option<WallTime>,
    /// The nodes that may have a staging copy.
    pub(crate) staged_on: BTreeSet<NodeId>,
    /// The IDs of recent snapshots that lack files. They do not count as backups.
    pub(crate) incomplete: Vec<String>,
}

/// One backup of a service, on all nodes that have its data.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Run {
    /// From 1.
    pub(crate) number: u64,
    /// The log index of the state in which it was started.
    pub(crate) index: u64,
    pub(crate) started: WallTime,
    pub(crate) ended: WallTime,
    /// Why it has failed.
    pub(crate) error: String,
    pub(crate) parts: Vec<Part>,
}

/// What one node saves in a run.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Part {
    /// `None` for the cluster's state, which any manager can save.
    pub(crate) node: Option<NodeId>,
    /// Slot numbers, or the host name for a global service.
    pub(crate) slots: Vec<String>,
    /// The names of volumes and the paths of bind mounts.
    pub(crate) sources: Vec<String>,
    pub(crate) result: Option<Result<Saved, String>>,
}

/// A snapshot that a node has saved.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Saved {
    /// Its ID, or the start of that.
    pub(crate) id: String,
    /// The host name.
    pub(crate) node: String,
    pub(crate) bytes: u64,
    pub(crate) added_bytes: u64,
    pub(crate) pause: Duration,
}

/// A restore, or a restore drill.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Restore {
    /// The log index of its last change; 0 for a new one.
    pub(crate) version: u64,
    /// It is in the new names of the copies that it replaces, and in their `set_aside` while it switches.
    pub(crate) number: u64,
    pub(crate) service: String,
    /// Empty for a global service.
    pub(crate) replicas: Vec<u32>,
    pub(crate) node: NodeId,
    /// The ID of the snapshot.
    pub(crate) backup: String,
    /// The names of volumes and the paths of bind mounts, each with its size in bytes.
    pub(crate) sources: BTreeMap<String, u64>,
    pub(crate) is_drill: bool,
    /// What a drill runs in place of the health check.
    pub(crate) command: Vec<String>,
    pub(crate) start_timeout: Duration,
    pub(crate) phase: Phase,
    /// When that phase began.
    pub(crate) since: ClusterTime,
    pub(crate) fetch_time: Duration,
    pub(crate) start_time: Duration,
    /// Why it has failed.
    pub(crate) error: String,
    /// The new names of the copies that the node had.
    pub(crate) renamed: Vec<String>,
    /// The last error of a step that is repeated until it succeeds.
    pub(crate) obstacle: String,
}

/// How far a restore has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The node downloads and verifies new copies. The service is not touched.
    Fetching,
    /// The copies on the node are current, and no task starts on them until they are the new ones. A drill skips this.
    Switching,
    Starting,
    /// The result is known, and the node removes what is left.
    CleaningUp,
    Ended,
}

impl Restore {
    pub(crate) fn slots(&self) -> Vec<Slot> {
        if self.replicas.is_empty() {
            return vec![Slot::Node(self.node)];
        }
        self.replicas.iter().copied().map(Slot::Replica).collect()
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &String> {
        self.sources.keys().filter(|source| !is_bind(source))
    }

    /// Whether it can end without leaving its service on a copy that is not in place yet.
    pub(crate) fn can_be_cancelled(&self) -> bool {
        self.phase == Phase::Fetching || self.is_drill && self.phase == Phase::Starting
    }

    pub(crate) fn failed(&self, error: String) -> Self {
        Self {
            phase: Phase::CleaningUp,
            error,
            obstacle: String::new(),
            ..self.clone()
        }
    }
}

/// A change to the records of backups.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct BackupChange(pub(crate) Edit);

/// `None` removes the object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Edit {
    Settings(Option<Arc<Settings>>),
    Maintenance(Arc<Maintenance>),
    Record(String, Option<Arc<Record>>),
    Restore(RequestId, Option<Arc<Restore>>),
}

impl From<Edit> for Operation {
    fn from(edit: Edit) -> Self {
        Self::Backup(BackupChange(edit))
    }
}

fn check_version(object: String, made_from: u64, current: Option<u64>) -> Result<(), ApplyError> {
    let current = current.unwrap_or(0);
    if made_from == current {
        return Ok(());
    }
    Err(ApplyError::Stale {
        object,
        made_from,
        current,
    })
}

impl State {
    pub(crate) fn backup_settings(&self) -> Option<&Settings> {
        self.backups.settings.as_deref()
    }

    pub(crate) fn backup_maintenance(&self) -> &Maintenance {
        &self.backups.maintenance
    }

    pub(crate) fn backup_records(&self) -> &OrdMap<String, Arc<Record>> {
        &self.backups.records
    }

    pub(crate) fn restores(&self) -> &OrdMap<RequestId, Arc<Restore>> {
        &self.backups.restores
    }

    /// Returns when the last successful backup of each service with a schedule started. The empty name stands for the
    /// cluster's own state.
    pub fn last_backups(&self) -> impl Iterator<Item = (&str, Option<WallTime>)> {
        let records = self.backups.records.iter();
        let scheduled = records.filter(|(_, record)| !record.schedule.is_empty());
        scheduled.map(|(service, record)| (service.as_str(), record.last_success))
    }

    /// Returns the restore that is about to replace a copy of a volume.
    pub(crate) fn restore_into(&self, node: NodeId, name: &str) -> Option<&Restore> {
        let number = self.volume(name)?.copies.get(&node)?.set_aside?;
        let mut restores = self.backups.restores.values();
        let found = restores.find(|restore| {
            (restore.phase, restore.node, restore.number) == (Phase::Switching, node, number)
                && restore.sources.contains_key(name)
        });
        found.map(|restore| &**restore)
    }

    /// Returns the operations that end the restores which a recovered state would repeat, long after a user asked for them.
    pub(crate) fn cancel_restores(&self) -> impl Iterator<Item = Operation> {
        let restores = self.backups.restores.iter();
        let restores = restores.filter(|(_, restore)| restore.can_be_cancelled());
        restores.map(|(id, restore)| {
            let failed = restore.failed("the managers were recovered meanwhile".to_owned());
            Edit::Restore(*id, Some(Arc::new(failed))).into()
        })
    }

    /// The checks of the versions keep two leaders from starting a run twice, and from switching a service twice.
    pub(super) fn change_backups(&mut self, change: &BackupChange) -> Result<(), ApplyError> {
        let (mut edit, index) = (change.0.clone(), self.meta.index);
        match &mut edit {
            Edit::Record(service, Some(record)) => {
                let current = self.backups.records.get(&*service).map(|old| old.version);
                check_version(
                    format!("the backups of {service:?}"),
                    record.version,
                    current,
                )?;
                Arc::make_mut(record).version = index;
            }
            Edit::Restore(id, Some(restore)) => {
                let current = self.backups.restores.get(&*id).map(|old| old.version);
                check_version(format!("restore {id}"), restore.version, current)?;
                Arc::make_mut(restore).version = index;
            }
            _ => {}
        }
        self.load_backup_record(BackupChange(edit));
        Ok(())
    }

    pub(super) fn backup_snapshot(&self) -> impl Iterator<Item = BackupChange> + '_ {
        let tables = &self.backups;
        let settings = tables.settings.clone().map(Some).map(Edit::Settings);
        // A cluster that has made no backup writes nothing that an older manager could not read.
        let maintenance =
            Some(tables.maintenance.clone()).filter(|last| **last != Maintenance::default());
        let records = tables.records.iter();
        let restores = tables.restores.iter();
        (settings.into_iter())
            .chain(maintenance.map(Edit::Maintenance))
            .chain(
                records
                    .map(|(service, record)| Edit::Record(service.clone(), Some(record.clone()))),
            )
            .chain(restores.map(|(id, restore)| Edit::Restore(*id, Some(restore.clone()))))
            .map(BackupChange)
    }

    pub(super) fn load_backup_record(&mut self, change: BackupChange) {
        let tables = &mut self.backups;
        match change.0 {
            Edit::Settings(settings) => tables.settings = settings,
            Edit::Maintenance(maintenance) => tables.maintenance = maintenance,
            Edit::Record(service, Some(record)) => drop(tables.records.insert(service, record)),
            Edit::Record(service, None) => drop(tables.records.remove(&service)),
            Edit::Restore(id, Some(restore)) => drop(tables.restores.insert(id, restore)),
            Edit::Restore(id, None) => drop(tables.restores.remove(&id)),
        }
    }
}

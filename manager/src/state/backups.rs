//! The settings of backups, the runs for each service, and the restores. Pure.
//!
//! The backups themselves are listed only in the repository, which outlives the cluster.

mod proof;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use skep_proto::backup::{self, is_bind};
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::task::Slot;
use skep_proto::time::{ClusterTime, WallTime};

use super::{ApplyError, State};
pub(crate) use proof::{Check, DrillResult, Drills, Timer, Trial};

/// In place of a service's name, it stands for the cluster's own state.
pub(crate) const CLUSTER: &str = "";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct BackupTables {
    settings: Option<Arc<Settings>>,
    maintenance: Arc<Maintenance>,
    /// By the name of the service, which a record outlives until the staging copies are gone.
    records: OrdMap<String, Arc<Record>>,
    pub(super) restores: OrdMap<RequestId, Arc<Restore>>,
    check: Option<Arc<Check>>,
    /// The names of the records that have work under way.
    busy: OrdSet<String>,
    /// The names of the records whose last run has succeeded, by its index.
    succeeded: OrdSet<(u64, String)>,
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
    pub(crate) is_append_only: bool,
    /// The cluster was rebuilt from a backup, and the original may still use the repository.
    pub(crate) is_read_only: bool,
    /// The name of a secret; empty for the CAs of the system.
    pub(crate) cacert_secret: String,
    pub(crate) check_schedule: String,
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
            is_append_only: false,
            is_read_only: false,
            cacert_secret: String::new(),
            // Not at midnight, when daily backups run.
            check_schedule: "30 3 * * *".to_owned(),
        }
    }
}

impl Settings {
    pub(crate) fn secrets(&self) -> [&String; 3] {
        [&self.password_secret, &self.env_secret, &self.cacert_secret]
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
    pub(crate) timer: Timer,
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
    pub(crate) drills: Drills,
}

impl Record {
    /// The nodes with staging copies that no later run is expected to use.
    pub(crate) fn stale_staging(&self) -> impl Iterator<Item = NodeId> {
        self.staged_on.iter().copied().filter(|node| {
            let mut parts = self.last.iter().flat_map(|run| &run.parts);
            self.timer.schedule.is_empty() || !parts.any(|part| part.node == Some(*node))
        })
    }

    fn is_busy(&self) -> bool {
        self.queued
            || self.active.is_some()
            || self.drills.is_due
            || self.stale_staging().next().is_some()
    }

    /// The index of the last run, if that has succeeded.
    fn success(&self) -> Option<u64> {
        self.last
            .as_ref()
            .filter(|run| run.error.is_empty())
            .map(|run| run.index)
    }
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
    /// The last failed attempt, while it is active.
    pub(crate) obstacle: String,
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
    /// The name in the backup of each source that has another there.
    pub(crate) stored_as: BTreeMap<String, String>,
    /// `None` for a backup of files.
    pub(crate) dump: Option<DumpStage>,
    pub(crate) trial: Option<Trial>,
    /// The services whose tasks it has replaced because they read a bind mount, each with the number of tasks that ran.
    pub(crate) readers: BTreeMap<String, u32>,
    /// By how much a dump of the loaded data is smaller than the backup.
    pub(crate) missing_bytes: u64,
    /// For a drill without a backup: the ID of the standby copy that its node clones.
    pub(crate) standby: Option<u64>,
    pub(crate) script: Option<Script>,
    /// Who has asked for it, if a release of the service's stack follows its success.
    pub(crate) refreshed_by: Option<String>,
}

/// A user's command, which changes the new copies before any task of the service gets them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Script {
    pub(crate) command: Vec<String>,
    pub(crate) stage: ScriptStage,
}

/// The last steps of [`Phase::Fetching`] in a restore with a script.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ScriptStage {
    /// The copies are not complete yet.
    Due,
    /// A temporary service runs on them.
    Running,
    Stopping,
    Done,
}

/// The steps of [`Phase::Fetching`] that turn a dump into new copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DumpStage {
    Preparing,
    /// A temporary service runs on the empty copies.
    Loading,
    Stopping,
    Restarting,
    /// A second temporary service runs on the copies, to show that the data outlasts a task.
    Verifying,
    Finishing,
    Loaded,
}

impl DumpStage {
    pub(crate) fn next(self) -> Self {
        match self {
            Self::Preparing => Self::Loading,
            Self::Loading => Self::Stopping,
            Self::Stopping => Self::Restarting,
            Self::Restarting => Self::Verifying,
            Self::Verifying => Self::Finishing,
            Self::Finishing | Self::Loaded => Self::Loaded,
        }
    }

    pub(crate) fn starts_service(self) -> bool {
        matches!(self, Self::Preparing | Self::Restarting)
    }

    pub(crate) fn has_service(self) -> bool {
        !self.starts_service() && self != Self::Loaded
    }

    pub(crate) fn verifies(self) -> bool {
        matches!(self, Self::Restarting | Self::Verifying | Self::Finishing)
    }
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
    pub(crate) fn script_stage(&self) -> Option<ScriptStage> {
        self.script.as_ref().map(|script| script.stage)
    }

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
pub struct BackupChange(pub(crate) Edit);

/// `None` removes the object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Edit {
    Settings(Option<Arc<Settings>>),
    Maintenance(Arc<Maintenance>),
    Check(Arc<Check>),
    Record(String, Option<Arc<Record>>),
    Restore(RequestId, Option<Arc<Restore>>),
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

    pub(crate) fn busy_backup_records(&self) -> impl Iterator<Item = (&String, &Arc<Record>)> {
        self.backups
            .busy
            .iter()
            .filter_map(|name| self.backups.records.get_key_value(name))
    }

    /// The index of each last run that has succeeded, and its service; the newest first.
    pub(crate) fn successful_backups(&self) -> impl Iterator<Item = &(u64, String)> {
        self.backups.succeeded.iter().rev()
    }

    /// The last record of checks, which may be about a former repository.
    pub(crate) fn stored_backup_check(&self) -> Option<&Check> {
        self.backups.check.as_deref()
    }

    pub(crate) fn is_backup_repository(&self, location: &str) -> bool {
        self.backup_settings()
            .is_some_and(|settings| settings.repository == location)
    }

    /// The checks of the present repository.
    pub(crate) fn backup_check(&self) -> Option<&Check> {
        self.stored_backup_check()
            .filter(|check| self.is_backup_repository(&check.repository))
    }

    pub(crate) fn failed_backup_check(&self) -> Option<&Check> {
        self.backup_check().filter(|check| !check.error.is_empty())
    }

    pub(crate) fn restores(&self) -> &OrdMap<RequestId, Arc<Restore>> {
        &self.backups.restores
    }

    /// Returns when the last successful backup of each service with a schedule started. The empty name stands for the
    /// cluster's own state.
    pub fn last_backups(&self) -> impl Iterator<Item = (&str, Option<WallTime>)> {
        let records = self.backups.records.iter();
        let scheduled = records.filter(|(_, record)| !record.timer.schedule.is_empty());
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

    /// Whether the cluster may only read its repository.
    pub(crate) fn backups_are_read_only(&self) -> bool {
        self.backup_settings()
            .is_some_and(|settings| settings.is_read_only)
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
            Edit::Check(check) => {
                let current = self.backups.check.as_ref().map(|old| old.version);
                check_version(
                    "the check of the repository".to_owned(),
                    check.version,
                    current,
                )?;
                Arc::make_mut(check).version = index;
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
            .chain(tables.check.clone().map(Edit::Check))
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
            Edit::Check(check) => tables.check = Some(check),
            Edit::Record(service, record) => tables.set_record(service, record),
            Edit::Restore(id, Some(restore)) => drop(tables.restores.insert(id, restore)),
            Edit::Restore(id, None) => drop(tables.restores.remove(&id)),
        }
    }
}

impl BackupTables {
    fn set_record(&mut self, service: String, record: Option<Arc<Record>>) {
        self.busy.remove(&service);
        if let Some(index) = self.records.remove(&service).and_then(|old| old.success()) {
            self.succeeded.remove(&(index, service.clone()));
        }

        let Some(record) = record else {
            return;
        };
        self.busy.extend(record.is_busy().then(|| service.clone()));
        self.succeeded
            .extend(record.success().map(|index| (index, service.clone())));
        self.records.insert(service, record);
    }
}

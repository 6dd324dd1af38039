//! The commands for backups, and what the calls of a leader would tell a node.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::service::Service;
use skep_proto::time::{ClusterTime, WallTime};

use crate::backups::calls::dumps;
use crate::backups::catalog::{Listing, Snapshot};
use crate::backups::{check, proof, restores, runs, switch};
use crate::decision::BackupOutput;
use crate::state::backups::{DumpStage, Edit, Phase, Saved, Script, ScriptStage, Settings};
use crate::state::{BackupChange, Change, State, VolumeUser};

/// What a node is asked to save.
#[derive(Clone, Debug)]
pub struct Capture {
    /// The name of the service.
    pub service: String,
    /// `None` for the cluster's state.
    pub node: Option<NodeId>,
    /// Slot numbers, or the host name for a global service.
    pub slots: Vec<String>,
    /// The names of the volumes.
    pub volumes: Vec<String>,
    /// Whether a dump is saved in place of the files; `None` if none can be made now.
    pub dump: Option<bool>,
}

impl Capture {
    fn snapshot(&self, id: String) -> Snapshot {
        Snapshot {
            id,
            service: self.service.clone(),
            slots: self.slots.clone(),
            sources: self.volumes.iter().map(|name| (name.clone(), 1)).collect(),
            is_dump: self.dump == Some(true),
            ..Snapshot::default()
        }
    }
}

/// What a node is asked to restore.
#[derive(Clone, Debug)]
pub struct NodeRestore {
    /// The node.
    pub node: NodeId,
    /// The ID of the backup.
    pub backup: String,
    /// The number of the restore.
    pub number: u64,
    /// Whether its copies are current, and not in place yet.
    pub is_switching: bool,
    /// Whether it is a drill.
    pub is_drill: bool,
    /// Whether its backup is a dump.
    pub is_dump: bool,
    /// Whether the leader takes that dump for loaded.
    pub is_loaded: bool,
    /// Whether a user's command has to change its copies first.
    pub has_script: bool,
    /// Whether the task for that command should run now.
    pub runs_script: bool,
    /// The names of the volumes.
    pub volumes: Vec<String>,
}

/// Returns the change of `backup config`.
pub fn configure() -> Change {
    let settings = Settings {
        repository: "/backups".to_owned(),
        password_secret: "key".to_owned(),
        ..Settings::default()
    };
    Edit::Settings(Some(Arc::new(settings))).into()
}

/// Returns the change of `backup now`.
pub fn request(state: &State, service: &str) -> Change {
    runs::request(state, service)
}

/// Returns the change of `backup cancel`, unless that is refused.
pub fn cancel(state: &State, service: &str, wall: WallTime) -> Option<Change> {
    runs::cancel(state, service, wall)
}

/// Returns the change of `backup check --all`.
pub fn request_check(state: &State) -> Change {
    check::request(state, true)
}

/// Whether the last check of the repository has failed.
pub fn has_failed_check(state: &State) -> bool {
    state.failed_backup_check().is_some()
}

/// Returns the change of `backup restore`, unless that is refused.
pub fn start_restore(
    state: &State,
    (id, now): (RequestId, ClusterTime),
    service: &Service,
    (backup, capture): (String, &Capture),
    node: NodeId,
    has_script: bool,
) -> Option<Change> {
    let snapshot = capture.snapshot(backup);
    let request = switch::Request {
        service,
        snapshot: &snapshot,
        slots: capture.slots.iter().map(String::as_str).collect(),
        node: Some(node),
        is_drill: false,
        command: Vec::new(),
        start_timeout: Duration::from_secs(10),
    };
    let mut restore = switch::plan(state, request, now).ok()?;
    restore.script = has_script.then(|| Script {
        command: vec!["scrub".to_owned()],
        stage: ScriptStage::Due,
    });
    Some(Edit::Restore(id, Some(Arc::new(restore))).into())
}

/// Returns the output of the call that plans a scheduled drill among these backups, unless that is refused.
pub fn plan_drill(
    state: &State,
    id: RequestId,
    now: ClusterTime,
    service: &str,
    backups: &[(String, &Capture)],
) -> Option<BackupOutput> {
    let listing = Listing {
        backups: backups
            .iter()
            .map(|(id, capture)| capture.snapshot(id.clone()))
            .collect(),
        ..Listing::default()
    };
    let drill = proof::plan(state, &listing, service, now).ok()?;
    Some(BackupOutput::Planned(BackupChange(Edit::Restore(
        id,
        Some(Arc::new(drill)),
    ))))
}

/// Returns the IDs of the backups that `backup ls` shows as proven.
pub fn proven(state: &State) -> impl Iterator<Item = &String> {
    let records = state.backup_records().values();
    records.filter_map(|record| Some(&record.drills.passed.as_ref()?.backup))
}

/// Returns the changes of `backup restore --cancel`.
pub fn cancel_restore(state: &State, service: &str) -> Vec<Change> {
    restores::cancel(state, service)
}

/// Returns a part of an active run.
pub fn capture(state: &State, service: &str, run: u64, part: usize) -> Option<Capture> {
    let active = state.backup_records().get(service)?.active.as_ref()?;
    let part = active.parts.get(part).filter(|_| active.number == run)?;
    Some(Capture {
        service: service.to_owned(),
        node: part.node,
        slots: part.slots.clone(),
        volumes: part.sources.clone(),
        dump: dumps::command(state, service, part)
            .map(|command| command.is_some())
            .ok(),
    })
}

/// Returns the node with the copy of a volume that is current for a slot.
pub fn current_node(state: &State, volume: &str, user: &VolumeUser) -> Option<NodeId> {
    Some(state.volume(volume)?.users.get(user)?.node)
}

/// Returns the output of a call that has saved a backup.
pub fn saved(id: String) -> BackupOutput {
    let saved = Saved {
        id,
        ..Saved::default()
    };
    BackupOutput::Saved(saved, None)
}

/// Returns all restores.
pub fn restores(state: &State) -> impl Iterator<Item = (RequestId, NodeRestore)> {
    state.restores().iter().map(|(id, restore)| {
        let restore = NodeRestore {
            node: restore.node,
            backup: restore.backup.clone(),
            number: restore.number,
            is_switching: restore.phase == Phase::Switching,
            is_drill: restore.is_drill,
            is_dump: restore.dump.is_some(),
            is_loaded: restore.dump == Some(DumpStage::Loaded),
            has_script: restore.script.is_some(),
            runs_script: restore.script_stage() == Some(ScriptStage::Running),
            volumes: restore.volumes().cloned().collect(),
        };
        (*id, restore)
    })
}

/// Describes a backup or a restore that has not ended.
pub fn unfinished(state: &State) -> Option<String> {
    let mut records = state.backup_records().iter();
    let run = records
        .find(|(_, record)| record.queued || record.active.is_some() || record.drills.is_due);
    let mut restores = state.restores().values();
    let restore = restores.find(|restore| restore.phase != Phase::Ended);
    run.map(|run| format!("{run:?}"))
        .or(restore.map(|restore| format!("{restore:?}")))
        .or(state
            .backup_check()
            .filter(|check| check.is_running)
            .map(|check| format!("{check:?}")))
}

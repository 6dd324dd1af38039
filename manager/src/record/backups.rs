//! The stored form of the records of backups. Some of its messages are also those of the API.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId};

use super::stored::backup_change::Kind;
use super::stored::backup_part::Result as PartResult;
use super::{stored, unknown_kind};
use crate::state::BackupChange;
use crate::state::backups::{
    Check, DrillResult, Drills, DumpStage, Edit, Maintenance, Part, Phase, Record, Restore, Run,
    Saved, Script, ScriptStage, Settings, Timer, Trial,
};

const PHASES: [(Phase, wire::RestorePhase); 5] = [
    (Phase::Fetching, wire::RestorePhase::Fetching),
    (Phase::Switching, wire::RestorePhase::Switching),
    (Phase::Starting, wire::RestorePhase::Starting),
    (Phase::CleaningUp, wire::RestorePhase::CleaningUp),
    (Phase::Ended, wire::RestorePhase::Ended),
];

const DUMP_STAGES: [(DumpStage, stored::DumpStage); 7] = [
    (DumpStage::Preparing, stored::DumpStage::Preparing),
    (DumpStage::Loading, stored::DumpStage::Loading),
    (DumpStage::Stopping, stored::DumpStage::Stopping),
    (DumpStage::Restarting, stored::DumpStage::Restarting),
    (DumpStage::Verifying, stored::DumpStage::Verifying),
    (DumpStage::Finishing, stored::DumpStage::Finishing),
    (DumpStage::Loaded, stored::DumpStage::Loaded),
];

pub(crate) fn write_phase(phase: Phase) -> i32 {
    let found = PHASES.iter().find(|(known, _)| *known == phase);
    found.map_or(0, |(_, number)| (*number).into())
}

/// Leaves out the settings of feature level 9 that have their defaults.
pub(crate) fn write_settings(settings: &Settings) -> wire::BackupSettings {
    wire::BackupSettings {
        repository: Some(settings.repository.clone()),
        password_secret: Some(settings.password_secret.clone()),
        env_secret: Some(settings.env_secret.clone()),
        cluster_schedule: Some(settings.cluster_schedule.clone()),
        cluster_keep: Some(settings.cluster_keep.clone()),
        memory_bytes: Some(settings.memory_bytes),
        io_bytes_per_second: Some(settings.io_bytes_per_second),
        append_only: settings.is_append_only.then_some(true),
        read_only: settings.is_read_only.then_some(true),
        cacert_secret: Some(settings.cacert_secret.clone()).filter(|name| !name.is_empty()),
        check_schedule: Some(settings.check_schedule.clone())
            .filter(|text| *text != Settings::default().check_schedule),
    }
}

/// Takes the fields that `from` lacks from `old`.
pub(crate) fn read_settings(from: wire::BackupSettings, old: Settings) -> Settings {
    Settings {
        repository: from.repository.unwrap_or(old.repository),
        password_secret: from.password_secret.unwrap_or(old.password_secret),
        env_secret: from.env_secret.unwrap_or(old.env_secret),
        cluster_schedule: from.cluster_schedule.unwrap_or(old.cluster_schedule),
        cluster_keep: from.cluster_keep.unwrap_or(old.cluster_keep),
        memory_bytes: from.memory_bytes.unwrap_or(old.memory_bytes),
        io_bytes_per_second: from.io_bytes_per_second.unwrap_or(old.io_bytes_per_second),
        is_append_only: from.append_only.unwrap_or(old.is_append_only),
        is_read_only: from.read_only.unwrap_or(old.is_read_only),
        cacert_secret: from.cacert_secret.unwrap_or(old.cacert_secret),
        check_schedule: from.check_schedule.unwrap_or(old.check_schedule),
    }
}

pub(crate) fn write_saved(saved: &Saved) -> wire::SavedBackup {
    wire::SavedBackup {
        id: saved.id.clone(),
        node: saved.node.clone(),
        bytes: saved.bytes,
        added_bytes: saved.added_bytes,
        pause_ms: wire::millis(saved.pause),
    }
}

pub(crate) fn read_saved(from: wire::SavedBackup) -> Saved {
    Saved {
        id: from.id,
        node: from.node,
        bytes: from.bytes,
        added_bytes: from.added_bytes,
        pause: Duration::from_millis(from.pause_ms),
    }
}

pub(super) fn write(change: &BackupChange) -> stored::BackupChange {
    let kind = match &change.0 {
        Edit::Settings(settings) => {
            Kind::Settings(settings.as_deref().map(write_settings).unwrap_or_default())
        }
        Edit::Maintenance(maintenance) => Kind::Maintenance(stored::BackupMaintenance {
            through: maintenance.through,
            pruned: maintenance.pruned.unix_millis(),
            error: maintenance.error.clone(),
        }),
        Edit::Check(check) => Kind::Check(stored::BackupCheck {
            version: check.version,
            repository: check.repository.clone(),
            timer: Some(write_timer(&check.timer)),
            number: check.number,
            running: check.is_running,
            cancelled: check.is_cancelled,
            reads_all: check.reads_all,
            passes: check.passes,
            ended: check.ended.unix_millis(),
            error: check.error.clone(),
        }),
        Edit::Record(service, record) => Kind::Record(stored::NamedBackupRecord {
            service: service.clone(),
            record: record.as_deref().map(write_record),
        }),
        Edit::Restore(id, restore) => Kind::Restore(stored::NamedRestore {
            id: id.to_bytes(),
            restore: restore.as_deref().map(write_restore),
        }),
    };
    stored::BackupChange { kind: Some(kind) }
}

pub(super) fn read(from: stored::BackupChange) -> Result<BackupChange, WireError> {
    let edit = match from.kind.ok_or_else(|| unknown_kind("backup"))? {
        Kind::Settings(settings) => {
            let settings = Some(settings).filter(|settings| settings.repository.is_some());
            Edit::Settings(
                settings.map(|settings| Arc::new(read_settings(settings, Settings::default()))),
            )
        }
        Kind::Maintenance(maintenance) => Edit::Maintenance(Arc::new(Maintenance {
            through: maintenance.through,
            pruned: WallTime::from_unix_millis(maintenance.pruned),
            error: maintenance.error,
        })),
        Kind::Check(check) => Edit::Check(Arc::new(Check {
            version: check.version,
            repository: check.repository,
            timer: read_timer(check.timer.unwrap_or_default()),
            number: check.number,
            is_running: check.running,
            is_cancelled: check.cancelled,
            reads_all: check.reads_all,
            passes: check.passes,
            ended: WallTime::from_unix_millis(check.ended),
            error: check.error,
        })),
        Kind::Record(named) => {
            let record = named.record.map(read_record).transpose()?;
            Edit::Record(named.service, record.map(Arc::new))
        }
        Kind::Restore(named) => {
            let restore = named.restore.map(read_restore).transpose()?;
            Edit::Restore(wire::request_id(&named.id)?, restore.map(Arc::new))
        }
    };
    Ok(BackupChange(edit))
}

fn write_record(record: &Record) -> stored::BackupRecord {
    stored::BackupRecord {
        version: record.version,
        schedule: record.timer.schedule.clone(),
        computed: record.timer.computed.unix_millis(),
        next: record.timer.next.map(WallTime::unix_millis),
        due: record.due.map(WallTime::unix_millis),
        queued: record.queued,
        count: record.count,
        active: record.active.as_ref().map(write_run),
        last: record.last.as_ref().map(write_run),
        last_success: record.last_success.map(WallTime::unix_millis),
        staged_on: record
            .staged_on
            .iter()
            .map(|node| node.to_bytes())
            .collect(),
        incomplete: record.incomplete.clone(),
        drills: (record.drills != Drills::default()).then(|| write_drills(&record.drills)),
    }
}

fn read_record(from: stored::BackupRecord) -> Result<Record, WireError> {
    let staged_on = from
        .staged_on
        .iter()
        .map(|node| wire::id(node, "staged_on"));
    Ok(Record {
        version: from.version,
        timer: read_timer(stored::BackupTimer {
            schedule: from.schedule,
            computed: from.computed,
            next: from.next,
        }),
        due: from.due.map(WallTime::from_unix_millis),
        queued: from.queued,
        count: from.count,
        active: from.active.map(read_run).transpose()?,
        last: from.last.map(read_run).transpose()?,
        last_success: from.last_success.map(WallTime::from_unix_millis),
        staged_on: staged_on.collect::<Result<_, _>>()?,
        incomplete: from.incomplete,
        drills: read_drills(from.drills.unwrap_or_default()),
    })
}

fn write_run(run: &Run) -> stored::BackupRun {
    let parts = run.parts.iter().map(|part| stored::BackupPart {
        node: part.node.map(WireId::to_bytes),
        slots: part.slots.clone(),
        sources: part.sources.clone(),
        result: part.result.as_ref().map(|result| match result {
            Ok(saved) => PartResult::Saved(write_saved(saved)),
            Err(error) => PartResult::Error(error.clone()),
        }),
    });
    stored::BackupRun {
        number: run.number,
        index: run.index,
        started: run.started.unix_millis(),
        ended: run.ended.unix_millis(),
        error: run.error.clone(),
        parts: parts.collect(),
        obstacle: run.obstacle.clone(),
    }
}

fn read_run(from: stored::BackupRun) -> Result<Run, WireError> {
    let parts = from.parts.into_iter().map(|part| {
        Ok(Part {
            node: part.node.map(|node| wire::id(&node, "node")).transpose()?,
            slots: part.slots,
            sources: part.sources,
            result: part.result.map(|result| match result {
                PartResult::Saved(saved) => Ok(read_saved(saved)),
                PartResult::Error(error) => Err(error),
            }),
        })
    });
    Ok(Run {
        number: from.number,
        index: from.index,
        started: WallTime::from_unix_millis(from.started),
        ended: WallTime::from_unix_millis(from.ended),
        error: from.error,
        parts: parts.collect::<Result<_, WireError>>()?,
        obstacle: from.obstacle,
    })
}

fn write_restore(restore: &Restore) -> stored::BackupRestore {
    let dump = DUMP_STAGES
        .iter()
        .find(|(stage, _)| Some(*stage) == restore.dump);
    stored::BackupRestore {
        version: restore.version,
        number: restore.number,
        service: restore.service.clone(),
        slots: restore.replicas.clone(),
        node: restore.node.to_bytes(),
        backup: restore.backup.clone(),
        sources: restore.sources.clone(),
        drill: restore.is_drill,
        command: restore.command.clone(),
        start_timeout_ms: wire::millis(restore.start_timeout),
        phase: write_phase(restore.phase),
        since_ms: restore.since.millis(),
        fetch_ms: wire::millis(restore.fetch_time),
        start_ms: wire::millis(restore.start_time),
        error: restore.error.clone(),
        renamed: restore.renamed.clone(),
        obstacle: restore.obstacle.clone(),
        stored_as: restore.stored_as.clone(),
        missing_bytes: restore.missing_bytes,
        standby: restore.standby,
        script: restore.script.as_ref().map(write_script),
        refreshed_by: restore.refreshed_by.clone(),
        dump: dump.map_or(0, |(_, number)| (*number).into()),
        trial: restore.trial.map(|trial| stored::BackupTrial {
            backup_time: trial.backup_time.unix_millis(),
            scheduled: trial.is_scheduled,
        }),
        readers: restore.readers.clone(),
    }
}

fn read_restore(from: stored::BackupRestore) -> Result<Restore, WireError> {
    let phase = PHASES
        .iter()
        .find(|(_, number)| i32::from(*number) == from.phase);
    let dump = DUMP_STAGES
        .iter()
        .find(|(_, number)| i32::from(*number) == from.dump);
    Ok(Restore {
        version: from.version,
        number: from.number,
        service: from.service,
        replicas: from.slots,
        node: wire::id(&from.node, "node")?,
        backup: from.backup,
        sources: from.sources,
        is_drill: from.drill,
        command: from.command,
        start_timeout: Duration::from_millis(from.start_timeout_ms),
        phase: phase.ok_or_else(|| unknown_kind("phase"))?.0,
        since: ClusterTime::from_millis(from.since_ms),
        fetch_time: Duration::from_millis(from.fetch_ms),
        start_time: Duration::from_millis(from.start_ms),
        error: from.error,
        renamed: from.renamed,
        obstacle: from.obstacle,
        stored_as: from.stored_as,
        missing_bytes: from.missing_bytes,
        standby: from.standby,
        script: from.script.map(read_script).transpose()?,
        refreshed_by: from.refreshed_by,
        dump: dump.map(|(stage, _)| *stage),
        trial: from.trial.map(|trial| Trial {
            backup_time: WallTime::from_unix_millis(trial.backup_time),
            is_scheduled: trial.scheduled,
        }),
        readers: from.readers,
    })
}

fn write_script(script: &Script) -> stored::RestoreScript {
    let stage = match script.stage {
        ScriptStage::Due => stored::ScriptStage::Due,
        ScriptStage::Running => stored::ScriptStage::Running,
        ScriptStage::Stopping => stored::ScriptStage::Stopping,
        ScriptStage::Done => stored::ScriptStage::Done,
    };
    stored::RestoreScript {
        command: script.command.clone(),
        stage: stage.into(),
    }
}

fn read_script(from: stored::RestoreScript) -> Result<Script, WireError> {
    let stage = stored::ScriptStage::try_from(from.stage).map_err(|_| unknown_kind("stage"))?;
    Ok(Script {
        command: from.command,
        stage: match stage {
            stored::ScriptStage::Due => ScriptStage::Due,
            stored::ScriptStage::Running => ScriptStage::Running,
            stored::ScriptStage::Stopping => ScriptStage::Stopping,
            stored::ScriptStage::Done => ScriptStage::Done,
        },
    })
}

fn write_timer(timer: &Timer) -> stored::BackupTimer {
    stored::BackupTimer {
        schedule: timer.schedule.clone(),
        computed: timer.computed.unix_millis(),
        next: timer.next.map(WallTime::unix_millis),
    }
}

fn read_timer(from: stored::BackupTimer) -> Timer {
    Timer {
        schedule: from.schedule,
        computed: WallTime::from_unix_millis(from.computed),
        next: from.next.map(WallTime::from_unix_millis),
    }
}

fn write_drills(drills: &Drills) -> stored::BackupDrills {
    let write = |result: &DrillResult| stored::BackupDrillResult {
        repository: result.repository.clone(),
        backup: result.backup.clone(),
        backup_time: result.backup_time.unix_millis(),
        ended: result.ended.unix_millis(),
        error: result.error.clone(),
    };
    stored::BackupDrills {
        timer: Some(write_timer(&drills.timer)),
        due: drills.is_due,
        passes: drills.passes,
        passed: drills.passed.as_ref().map(write),
        failed: drills.failed.as_ref().map(write),
    }
}

fn read_drills(from: stored::BackupDrills) -> Drills {
    let read = |result: stored::BackupDrillResult| DrillResult {
        repository: result.repository,
        backup: result.backup,
        backup_time: WallTime::from_unix_millis(result.backup_time),
        ended: WallTime::from_unix_millis(result.ended),
        error: result.error,
    };
    Drills {
        timer: read_timer(from.timer.unwrap_or_default()),
        is_due: from.due,
        passes: from.passes,
        passed: from.passed.map(read),
        failed: from.failed.map(read),
    }
}

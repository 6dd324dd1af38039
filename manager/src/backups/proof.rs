//! Starts the restore drills that are due, one at a time, and records the results of all drills. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::time::{ClusterTime, WallTime};

use super::Refusal;
use super::catalog::{self, Listing, Wanted};
use super::{Outcome, STEP, outcome, run, switch};
use crate::decision::{BackupCall, BackupOutput, Decisions, Observations};
use crate::state::backups::{DrillResult, Edit, Phase, Record, Restore};
use crate::state::{Change, Entry, State};

/// No user waits, and a large database may take long to recover.
const START_TIMEOUT: Duration = Duration::from_secs(900);

pub(super) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    // A backup with the same schedule comes first.
    let mut records = state.busy_backup_records();
    let Some((service, record)) = records
        .find(|(_, record)| record.drills.is_due && !record.queued && record.active.is_none())
    else {
        return;
    };
    let is_in_the_way = |restore: &Arc<Restore>| {
        !matches!(restore.phase, Phase::CleaningUp | Phase::Ended)
            && (restore.is_drill || restore.service == *service)
    };
    if state.restores().values().any(is_in_the_way) {
        return;
    }

    let call = BackupCall::PlanDrill(service.clone());
    let outcome = outcome(observed, &call);
    run(observed, call, decisions);

    let mut record = Record::clone(record);
    let mut changes = Vec::new();
    match outcome {
        Outcome::Pending => return,
        Outcome::Returned(BackupOutput::Planned(change)) => {
            changes.push(Change::Backup(change.clone()))
        }
        Outcome::Returned(_) => {}
        Outcome::Failed(error) => record.drills.note(result(state, observed.wall, error)),
    }
    record.drills.is_due = false;
    changes.push(Edit::Record(service.clone(), Some(Arc::new(record))).into());

    decisions.propose(STEP, Entry::atomic(changes));
}

fn result(state: &State, ended: WallTime, error: String) -> DrillResult {
    DrillResult {
        repository: state
            .backup_settings()
            .map(|settings| settings.repository.clone())
            .unwrap_or_default(),
        ended,
        error,
        ..DrillResult::default()
    }
}

/// Returns the change that records how a drill has ended.
pub(super) fn record(state: &State, drill: &Restore, wall: WallTime) -> Option<Change> {
    let backup_time = drill.trial?.backup_time;
    let mut record = state
        .backup_records()
        .get(&drill.service)
        .cloned()
        .unwrap_or_default();
    Arc::make_mut(&mut record).drills.note(DrillResult {
        backup: drill.backup.clone(),
        backup_time,
        ..result(state, wall, drill.error.clone())
    });
    Some(Edit::Record(drill.service.clone(), Some(record)).into())
}

/// Returns the scheduled drill of a service. Its slots take turns.
pub(crate) fn plan(
    state: &State,
    listing: &Listing,
    name: &str,
    now: ClusterTime,
) -> Result<Restore, Refusal> {
    let service = state
        .service_named(name)
        .ok_or("the service has been removed")?;
    catalog::passed_over(state, listing, name)?;

    let record = state.backup_records().get(name);
    let parts = record
        .iter()
        .flat_map(|record| &record.last)
        .flat_map(|run| &run.parts);
    let slots = Vec::from_iter(parts.flat_map(|part| &part.slots));
    let turn = record.and_then(|record| {
        usize::try_from(record.drills.passes)
            .ok()?
            .checked_rem(slots.len())
    });
    let wanted = Wanted {
        service,
        from: None,
        slot: turn.map(|turn| slots[turn].as_str()),
        backup: "",
        any_slot: true,
    };
    let (snapshot, slots) = catalog::select(state, &listing.backups, &wanted)?;

    let request = switch::Request {
        service,
        snapshot,
        slots,
        node: None,
        is_drill: true,
        command: Vec::new(),
        start_timeout: START_TIMEOUT,
    };
    let mut drill = switch::plan(state, request, now)?;
    if let Some(trial) = &mut drill.trial {
        trial.is_scheduled = true;
    }
    Ok(drill)
}

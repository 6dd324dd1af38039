//! Has the repository checked on its schedule and on request. Pure.

use std::sync::Arc;

use super::{Outcome, STEP, advance, outcome, run};
use crate::decision::{BackupCall, Decisions, Observations};
use crate::state::backups::{Check, Edit};
use crate::state::{Change, Entry, State};

/// Daily checks read all data in a month.
const PARTS: u32 = 30;

/// Returns into how many parts a check divides the data.
pub(crate) fn parts(check: &Check) -> u32 {
    if check.reads_all { 1 } else { PARTS }
}

/// Returns the record for the present repository, which may be new.
fn current(state: &State) -> Check {
    let former = state.stored_backup_check();
    state.backup_check().cloned().unwrap_or_else(|| Check {
        version: former.map_or(0, |check| check.version),
        number: former.map_or(0, |check| check.number),
        repository: state
            .backup_settings()
            .map(|settings| settings.repository.clone())
            .unwrap_or_default(),
        ..Check::default()
    })
}

fn start(check: &mut Check, reads_all: bool) {
    // Only a check of the same data can take back a failure, or answer a user who waits.
    check.reads_all = reads_all || check.reads_all && (check.is_running || !check.error.is_empty());
    check.number += 1;
    check.is_running = true;
    check.is_cancelled = false;
}

pub(crate) fn request(state: &State, reads_all: bool) -> Change {
    let mut check = current(state);
    start(&mut check, reads_all);
    Edit::Check(Arc::new(check)).into()
}

/// Returns `None` if no check is running.
pub(crate) fn cancel(state: &State) -> Option<Change> {
    let check = state.backup_check().filter(|check| check.is_running)?;
    Some(
        Edit::Check(Arc::new(Check {
            is_running: false,
            is_cancelled: true,
            ..check.clone()
        }))
        .into(),
    )
}

pub(super) fn decide(
    state: &State,
    observed: &Observations,
    is_maintaining: bool,
    decisions: &mut Decisions,
) {
    let Some(settings) = state.backup_settings() else {
        return;
    };
    let mut check = current(state);
    let was_running = check.is_running;
    if let Some((timer, due)) = advance(
        &check.timer,
        Some((&settings.check_schedule, None)),
        observed,
        decisions,
    ) {
        check.timer = timer;
        if due.is_some() && !was_running {
            start(&mut check, false);
        }
    }

    // To a check, the files that a prune removes would look lost.
    if was_running && !is_maintaining {
        let call = BackupCall::Check(check.number);
        let error = match outcome(observed, &call) {
            Outcome::Pending => None,
            Outcome::Returned(_) => Some(String::new()),
            Outcome::Failed(error) => Some(error),
        };
        run(observed, call, decisions);
        if let Some(error) = error {
            check.passes = check.passes.wrapping_add(error.is_empty().into());
            check.is_running = false;
            check.ended = observed.wall;
            check.error = error;
        }
    }

    if state.backup_check() != Some(&check) {
        decisions.propose(STEP, Entry::new(vec![Edit::Check(Arc::new(check)).into()]));
    }
}

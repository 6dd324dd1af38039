//! Decides when services are backed up and restored, and which calls may use the repository at the same time. Pure.
//!
//! `runs` follows the schedules, `restores` takes a restore or a drill through its phases, and `catalog` chooses among the
//! backups that the repository lists. `check` and `proof` find out whether those can be restored.

mod binds;
pub(crate) mod calls;
pub(crate) mod catalog;
pub(crate) mod check;
mod drill;
mod mapping;
pub(crate) mod passwords;
pub(crate) mod proof;
pub(crate) mod restores;
pub(crate) mod runs;
pub(crate) mod sources;
pub(crate) mod switch;
#[cfg(test)]
pub(crate) mod tests;
mod version;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::option::Schedule;
use skep_proto::time::WallTime;

use crate::decision::{
    BackupCall, BackupOutput, Call, CallId, Decisions, ErrorKind, Observations, Output, Progress,
};
use crate::plan::level;
use crate::state::backups::{Edit, Maintenance, Phase, Timer};
use crate::state::{Entry, State};

/// The name of this step in its proposals.
const STEP: &str = "backups";
/// Failures of a call, other than refusals, after which it is given up.
const MAX_FAILURES: u32 = 3;
/// The same while the repository is locked or out of reach: a few minutes, which outlasts the lock of a node that is lost,
/// and the restart of a server.
const MAX_WAITS: u32 = 24;
/// For how long a node may be down before its work is given up. It outlasts a hypervisor's pause and a daemon's restart.
const MAX_ABSENCE: Duration = Duration::from_secs(60);
/// A record holds an error for each node.
const MAX_ERROR_BYTES: usize = 600;

/// Why a restore or a drill cannot start, with the remedy. No other attempt would succeed on the same state.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(String);

impl From<&str> for Refusal {
    fn from(reason: &str) -> Self {
        Self(reason.to_owned())
    }
}

impl From<String> for Refusal {
    fn from(reason: String) -> Self {
        Self(reason)
    }
}

/// What has become of a call.
enum Outcome<'a> {
    Pending,
    Returned(&'a BackupOutput),
    /// It is given up, for this reason.
    Failed(String),
}

/// A call that writes to the repository, and its node. It starts when its turn comes.
struct Save {
    node: Option<NodeId>,
    /// The volumes and paths that it reads there.
    sources: Vec<String>,
    call: BackupCall,
}

pub(crate) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    decisions: &mut Decisions,
) {
    restores::decide(state, observed, decisions);
    if state.backups_are_read_only() {
        return;
    }
    let saves = runs::decide(state, observed, may_scan, decisions);
    proof::decide(state, observed, decisions);

    // Maintenance locks the whole repository. It starts when nothing else runs, and gives way only to a restore.
    let maintenance = observed.calls.get(&CallId::Backup(BackupCall::Maintain));
    let has_started = maintenance.is_some_and(|call| !matches!(call.progress, Progress::Due(_)));
    let is_fetching = state
        .restores()
        .values()
        .any(|restore| restore.phase == Phase::Fetching);
    // A run whose calls have ended still counts, because what expires depends on its result.
    let mut records = state.busy_backup_records();
    let is_idle = records.all(|(_, record)| record.active.is_none())
        && !runs::is_state_due(state, may_scan)
        && !state.backup_check().is_some_and(|check| check.is_running);
    let is_maintaining =
        !is_fetching && (has_started || is_idle) && maintain(state, observed, decisions);
    check::decide(state, observed, is_maintaining, decisions);
    if !is_maintaining {
        take_turns(state, observed, saves, decisions);
    }
}

/// Runs one backup on each node at a time.
fn take_turns(
    state: &State,
    observed: &Observations,
    mut saves: Vec<Save>,
    decisions: &mut Decisions,
) {
    saves.sort_by_cached_key(|save| {
        observed
            .calls
            .get(&CallId::Backup(save.call.clone()))
            .is_none()
    });

    let mut busy = BTreeSet::new();
    for save in saves {
        if !is_switching(state, &save) && busy.insert(save.node) {
            run(observed, save.call, decisions);
        }
    }
}

/// Whether a restore is replacing data that a backup would read, also for another service that shares it. The backup could
/// mix restored volumes with former ones, and would make the replaced data the newest backup.
fn is_switching(state: &State, save: &Save) -> bool {
    state.restores().values().any(|restore| {
        let is_own =
            matches!(&save.call, BackupCall::Save { service, .. } if *service == restore.service);
        let is_restored = |source: &String| restore.sources.contains_key(source);
        restore.phase == Phase::Switching
            && save.node == Some(restore.node)
            && (is_own || save.sources.iter().any(is_restored))
    })
}

/// Has old backups removed after each new one. Returns whether that is under way.
fn maintain(state: &State, observed: &Observations, decisions: &mut Decisions) -> bool {
    // In a damaged repository, the old backups may be the only whole ones.
    let may_remove = state
        .backup_settings()
        .is_some_and(|settings| !settings.is_append_only)
        && state.failed_backup_check().is_none();
    let newest = state.successful_backups().next().map(|(index, _)| *index);
    let last = state.backup_maintenance();
    let Some(through) = newest.filter(|index| *index > last.through && may_remove) else {
        return false;
    };

    run(observed, BackupCall::Maintain, decisions);
    let (pruned, error) = match outcome(observed, &BackupCall::Maintain) {
        Outcome::Pending => return true,
        Outcome::Returned(BackupOutput::Maintained(true)) => (observed.wall, String::new()),
        Outcome::Returned(_) => (last.pruned, String::new()),
        Outcome::Failed(error) => (last.pruned, error),
    };
    let done = Edit::Maintenance(Arc::new(Maintenance {
        through,
        pruned,
        error,
    }));
    decisions.propose(STEP, Entry::new(vec![done.into()]));
    true
}

/// A cron expression and its time zone.
type Cron<'a> = (&'a str, Option<&'a str>);

/// Returns the new timer if its schedule has changed or its time has come, and in the second case that time too.
fn advance(
    timer: &Timer,
    cron: Option<Cron<'_>>,
    observed: &Observations,
    decisions: &mut Decisions,
) -> Option<(Timer, Option<WallTime>)> {
    let wall = observed.wall;
    let schedule =
        cron.map(|(expression, zone)| format!("{expression} ({})", zone.unwrap_or("UTC")));
    let schedule = schedule.unwrap_or_default();
    let is_current = timer.schedule == schedule && timer.computed <= wall;
    let due = timer.next.filter(|next| is_current && *next <= wall);
    if is_current && due.is_none() {
        decisions.wake_at_wall(timer.next?, observed);
        return None;
    }

    let parsed = cron.and_then(|(expression, zone)| Schedule::new(expression, zone).ok());
    let next = parsed.and_then(|schedule| schedule.next_after(wall));
    Some((
        Timer {
            schedule,
            computed: wall,
            next,
        },
        due,
    ))
}

fn run(observed: &Observations, call: BackupCall, decisions: &mut Decisions) {
    let known = observed.calls.get(&CallId::Backup(call.clone()));
    let is_retry = known.is_some_and(|record| record.failures > 0);
    decisions.run(Call::Backup { call, is_retry });
}

fn outcome<'a>(observed: &'a Observations, call: &BackupCall) -> Outcome<'a> {
    let id = CallId::Backup(call.clone());
    if let Some((_, Output::Backup(output))) = observed.calls.returned(&id) {
        return Outcome::Returned(output);
    }

    let failed = observed.calls.get(&id).and_then(|record| {
        let error = record.error.as_ref()?;
        let limit = match error.kind {
            ErrorKind::Refused | ErrorKind::NotFound => 1,
            ErrorKind::NotYet => MAX_WAITS,
            ErrorKind::TimedOut | ErrorKind::Other => MAX_FAILURES,
        };
        (record.failures >= limit).then(|| shortened(&error.message))
    });
    failed.map_or(Outcome::Pending, Outcome::Failed)
}

fn shortened(error: &str) -> String {
    let start = error.get(..error.floor_char_boundary(MAX_ERROR_BYTES));
    // An empty error would stand for success.
    start
        .filter(|text| !text.is_empty())
        .unwrap_or("unknown error")
        .to_owned()
}

/// Whether a node is down, but may still return in time. If so, there is another pass when that time ends.
fn may_return(
    state: &State,
    observed: &Observations,
    id: NodeId,
    decisions: &mut Decisions,
) -> bool {
    let Some(node) = state.node(id).filter(|_| state.is_down(id)) else {
        return false;
    };
    // A return for a moment does not start the time again.
    let unsteady_since = state.condition(id).and_then(|condition| condition.unsteady);
    let deadline = unsteady_since
        .unwrap_or(node.status.since)
        .after(MAX_ABSENCE);
    if observed.now < deadline {
        decisions.wake(deadline);
    }
    observed.now < deadline
}

/// Returns why a node cannot be called for a backup or a restore.
fn unavailable(state: &State, id: NodeId) -> Option<String> {
    let Some(node) = state.node(id) else {
        return Some(format!("node {id} has been removed"));
    };
    let host = &node.description.hostname;
    if state.is_down(id) {
        return Some(format!("node {host} is down"));
    }
    level::outdated_reason(node)
}

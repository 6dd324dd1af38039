//! Starts the backups that are due, and records their results. Pure.

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::service::Service;
use skep_proto::time::WallTime;

use super::{
    Cron, Outcome, STEP, Save, advance, may_return, outcome, run, shortened, sources, unavailable,
};
use crate::decision::{BackupCall, BackupOutput, CallId, Decisions, Observations};
use crate::state::backups::{CLUSTER, Edit, Part, Record, Run};
use crate::state::{Change, Entry, State, uses};

/// Records that one pass changes. Another pass follows.
const MAX_CHANGES: usize = 64;
/// The next maintenance removes such a snapshot from the repository.
const INCOMPLETE_KEPT: usize = 32;

pub(crate) const NO_REPOSITORY: &str =
    "the cluster has no repository for backups; set one with: skep backup config";

/// Returns the cron expression and the time zone for a service's backups.
fn schedule_of<'a>(state: &'a State, service: &str) -> Option<Cron<'a>> {
    if service == CLUSTER {
        return Some((&state.backup_settings()?.cluster_schedule, None));
    }
    let options = &state.service_named(service)?.spec.options().backup;
    Some((options.schedule.as_deref()?, options.time_zone.as_deref()))
}

/// Returns the change after which a run starts. Requests that wait for the same active run share the next one.
pub(crate) fn request(state: &State, service: &str) -> Change {
    let old = state.backup_records().get(service);
    let record = Record {
        queued: true,
        ..old.map(|old| Record::clone(old)).unwrap_or_default()
    };
    Edit::Record(service.to_owned(), Some(Arc::new(record))).into()
}

/// Returns the number of the run that starts, or has started, after all requests so far.
pub(crate) fn requested_run(state: &State, service: &str) -> u64 {
    let record = state.backup_records().get(service);
    record.map_or(1, |record| record.count + u64::from(record.queued))
}

/// Returns the change that ends the active run and the queued one, if there is either.
pub(crate) fn cancel(state: &State, service: &str, wall: WallTime) -> Option<Change> {
    let record = state.backup_records().get(service);
    let mut record =
        Record::clone(record.filter(|record| record.queued || record.active.is_some())?);
    record.count = requested_run(state, service);
    record.queued = false;
    record.last = Some(Run {
        number: record.count,
        index: state.applied(),
        ended: wall,
        error: "it was cancelled".to_owned(),
        obstacle: String::new(),
        ..record.active.take().unwrap_or_default()
    });
    Some(Edit::Record(service.to_owned(), Some(Arc::new(record))).into())
}

/// Returns the changes that start the active runs again, so that none has its parts in two repositories.
pub(crate) fn restart_all(state: &State) -> impl Iterator<Item = Change> {
    let active = state
        .busy_backup_records()
        .filter(|(name, record)| *name != CLUSTER && record.active.is_some());
    active.map(|(name, record)| {
        let record = Record {
            active: None,
            queued: true,
            ..Record::clone(record)
        };
        Edit::Record(name.clone(), Some(Arc::new(record))).into()
    })
}

/// Returns the log index of the last change to a service, its secrets, its configs or its set of anonymous volumes.
pub(super) fn revision(state: &State, service: &Service) -> u64 {
    let files = uses(&service.spec.task).filter_map(|(id, _)| state.file(id));
    // Only the state ties an anonymous volume to its slot.
    let versions = files.map(|file| file.version);
    versions
        .chain(state.first_anonymous_writes(service))
        .fold(service.version, u64::max)
}

/// Whether a service has been backed up since the cluster's state, and that state had changed by then. A cluster that is
/// rebuilt from the repository needs both. Without `may_scan`, only the service with the newest backup counts.
///
/// The removal of a node makes it due too, so that no restore from the repository admits that node again.
pub(crate) fn is_state_due(state: &State, may_scan: bool) -> bool {
    let cluster = state.backup_records().get(CLUSTER);
    let Some(cluster) =
        cluster.filter(|record| record.active.is_none() && state.backup_settings().is_some())
    else {
        return false;
    };
    let saved = cluster.last.as_ref().map_or(0, |run| run.index);
    if may_scan && state.has_removal_after(saved) {
        return true;
    }
    let newer = || {
        state
            .successful_backups()
            .take_while(|(index, _)| *index > saved)
    };
    let Some((newest, name)) = newer().next() else {
        return false;
    };

    let has_changed = |name: &str| {
        state
            .service_named(name)
            .is_some_and(|service| revision(state, service) > saved)
    };
    let mut versions = state
        .services()
        .map(|service| service.version)
        .chain(state.files().map(|file| file.version));
    cluster
        .last
        .as_ref()
        .is_some_and(|run| !run.error.is_empty())
        || has_changed(name)
        || may_scan
            && (newer().any(|(_, name)| has_changed(name))
                || versions.any(|version| saved < version && version <= *newest))
}

/// Returns the records that a pass looks at. Only a schedule or a changed service can wake an idle one, which a scan notices.
pub(super) fn visited(state: &State, may_scan: bool) -> Vec<(&String, &Arc<Record>)> {
    let records = state.backup_records();
    if may_scan {
        return records.iter().collect();
    }
    let busy = state
        .busy_backup_records()
        .filter(|(name, _)| *name != CLUSTER);
    records
        .get_key_value(CLUSTER)
        .into_iter()
        .chain(busy)
        .collect()
}

/// Returns the calls that the active runs still need.
pub(super) fn decide(
    state: &State,
    observed: &Observations,
    may_scan: bool,
    decisions: &mut Decisions,
) -> Vec<Save> {
    let records = state.backup_records();
    let scanned = state.services().take_while(|_| may_scan);
    let scheduled = scanned.filter(|service| {
        service.removed.is_none() && service.spec.options().backup.schedule.is_some()
    });
    let new = scheduled
        .map(|service| &service.spec.name)
        .filter(|name| !records.contains_key(*name));
    let empty = Arc::<Record>::default();

    let (mut saves, mut changes) = (Vec::new(), Vec::new());
    for (service, old) in visited(state, may_scan)
        .into_iter()
        .chain(new.map(|name| (name, &empty)))
    {
        let mut edit = RecordEdit {
            state,
            observed,
            service,
            record: old.clone(),
        };
        edit.follow_schedule(decisions);
        edit.follow_drill_schedule(decisions);
        edit.collect_results(&mut saves, decisions);
        if edit.record.queued || service == CLUSTER && is_state_due(state, may_scan) {
            edit.start();
        }
        edit.discard_staging(decisions);

        let record = edit.record;
        let is_orphaned = service != CLUSTER && state.service_named(service).is_none();
        if is_orphaned && old.active.is_none() && !old.queued && old.staged_on.is_empty() {
            changes.push(Edit::Record(service.clone(), None));
        } else if !Arc::ptr_eq(&record, old) {
            changes.push(Edit::Record(service.clone(), Some(record)));
        }
    }

    for change in changes.into_iter().take(MAX_CHANGES) {
        decisions.propose(STEP, Entry::new(vec![change.into()]));
    }
    saves
}

/// A record that is copied when it is first changed.
struct RecordEdit<'a> {
    state: &'a State,
    observed: &'a Observations,
    service: &'a str,
    record: Arc<Record>,
}

impl RecordEdit<'_> {
    fn edit(&mut self) -> &mut Record {
        Arc::make_mut(&mut self.record)
    }

    fn follow_schedule(&mut self, decisions: &mut Decisions) {
        let schedule = schedule_of(self.state, self.service);
        let Some((timer, due)) = advance(&self.record.timer, schedule, self.observed, decisions)
        else {
            return;
        };

        // A stack's schedule reaches all its services, because only a task's node knows whether its image has a volume.
        let service = self.state.service_named(self.service);
        let due = due
            .filter(|_| service.is_none_or(|service| sources::may_have_data(self.state, service)));

        let record = self.edit();
        record.timer = timer;
        record.due = record.due.or(due).filter(|_| schedule.is_some());
        // Times that were missed, or that pass during a run, are not made up for.
        record.queued |= due.is_some() && record.active.is_none();
    }

    fn follow_drill_schedule(&mut self, decisions: &mut Decisions) {
        let service = self.state.service_named(self.service);
        let options = service.map(|service| &service.spec.options().backup);
        let schedule = options.and_then(|options| {
            Some((
                options.drill_schedule.as_deref()?,
                options.time_zone.as_deref(),
            ))
        });
        let Some((timer, due)) = advance(
            &self.record.drills.timer,
            schedule,
            self.observed,
            decisions,
        ) else {
            return;
        };

        let record = self.edit();
        record.drills.timer = timer;
        record.drills.is_due = due.is_some() && (record.count > 0 || record.queued);
    }

    fn start(&mut self) {
        let state = self.state;
        let is_cluster = self.service == CLUSTER;
        let has_repository = state.backup_settings().is_some();
        if self.record.active.is_some() {
            return;
        }

        let parts = match state.service_named(self.service) {
            _ if !has_repository => Err(NO_REPOSITORY),
            _ if is_cluster => Ok(vec![Part::default()]),
            None => Err("the service has been removed"),
            Some(service) => Some(sources::parts(state, service))
                .filter(|parts| !parts.is_empty())
                .ok_or(sources::NO_DATA),
        };
        let started = self.observed.wall;
        let record = self.edit();
        (record.queued, record.count) = (false, record.count + 1);
        let run = Run {
            number: record.count,
            index: state.applied(),
            started,
            error: parts.as_ref().err().copied().unwrap_or_default().to_owned(),
            parts: parts.unwrap_or_default(),
            ..Run::default()
        };
        record
            .staged_on
            .extend(run.parts.iter().filter_map(|part| part.node));
        record.active = Some(run);
    }

    fn collect_results(&mut self, saves: &mut Vec<Save>, decisions: &mut Decisions) {
        let before = self.record.clone();
        let Some(active) = &before.active else {
            return;
        };

        for (position, part) in active
            .parts
            .iter()
            .enumerate()
            .filter(|(_, part)| part.result.is_none())
        {
            let call = BackupCall::Save {
                service: self.service.to_owned(),
                run: active.number,
                part: position,
            };
            let result = match outcome(self.observed, &call) {
                Outcome::Returned(BackupOutput::Saved(saved, None)) => Ok(saved.clone()),
                Outcome::Returned(BackupOutput::Saved(saved, Some(reason))) => {
                    let incomplete = &mut self.edit().incomplete;
                    incomplete.drain(..incomplete.len().saturating_sub(INCOMPLETE_KEPT - 1));
                    incomplete.push(saved.id.clone());
                    Err(shortened(reason))
                }
                Outcome::Failed(error) => Err(error),
                Outcome::Pending | Outcome::Returned(_) => {
                    match part
                        .node
                        .and_then(|node| self.why_given_up(node, part, decisions))
                    {
                        Some(reason) => Err(reason),
                        None => {
                            saves.push(Save {
                                node: part.node,
                                sources: part.sources.clone(),
                                call,
                            });
                            continue;
                        }
                    }
                }
            };

            // Its output is kept until the result is committed.
            if matches!(outcome(self.observed, &call), Outcome::Returned(_)) {
                run(self.observed, call, decisions);
            }
            let active = self.edit().active.as_mut();
            if let Some(part) = active.and_then(|run| run.parts.get_mut(position)) {
                part.result = Some(result);
            }
        }
        self.note_failed_attempt(active);
        self.end_if_complete();
    }

    fn note_failed_attempt(&mut self, run: &Run) {
        let mut pending = run
            .parts
            .iter()
            .enumerate()
            .filter(|(_, part)| part.result.is_none());
        let obstacle = pending.find_map(|(part, _)| {
            let call = BackupCall::Save {
                service: self.service.to_owned(),
                run: run.number,
                part,
            };
            let call = self.observed.calls.get(&CallId::Backup(call))?;
            Some(format!(
                "attempt {} failed: {}",
                call.failures,
                shortened(&call.error.as_ref()?.message)
            ))
        });
        let obstacle = obstacle.unwrap_or_default();
        if obstacle != run.obstacle
            && let Some(active) = &mut self.edit().active
        {
            active.obstacle = obstacle;
        }
    }

    /// Returns why the node of a part is no longer waited for.
    fn why_given_up(&self, node: NodeId, part: &Part, decisions: &mut Decisions) -> Option<String> {
        let state = self.state;
        let reason = unavailable(state, node)?;

        // Once a slot has gone on elsewhere, its former copy must not become its newest backup.
        let service = state.service_named(self.service);
        let waits = may_return(state, self.observed, node, decisions)
            && service.is_some_and(|service| {
                let parts = sources::parts(state, service);
                parts
                    .iter()
                    .any(|now| now.node == part.node && now.slots == part.slots)
            });
        (!waits).then_some(reason)
    }

    fn end_if_complete(&mut self) {
        let mut parts = self.record.active.iter().flat_map(|run| &run.parts);
        if parts.any(|part| part.result.is_none()) {
            return;
        }

        let wall = self.observed.wall;
        let record = self.edit();
        let Some(mut run) = record.active.take() else {
            return;
        };
        let errors = Vec::from_iter(
            run.parts
                .iter()
                .filter_map(|part| part.result.as_ref()?.as_ref().err()),
        );
        match errors[..] {
            [] => {}
            [error] => run.error = error.clone(),
            [error, ..] => run.error = format!("on {} nodes; the first: {error}", errors.len()),
        }
        if run.error.is_empty() {
            (record.due, record.last_success) = (None, Some(run.started));
        }
        run.ended = wall;
        run.obstacle.clear();
        record.last = Some(run);
    }

    /// Has the staging copies removed that no later run is expected to use.
    fn discard_staging(&mut self, decisions: &mut Decisions) {
        let (state, record) = (self.state, &self.record);
        if record.active.is_some() {
            return;
        }

        let mut gone = Vec::new();
        for node in record.stale_staging() {
            let call = BackupCall::DiscardStaging(self.service.to_owned(), node);
            if state.node(node).is_none()
                || matches!(outcome(self.observed, &call), Outcome::Returned(_))
            {
                gone.push(node);
            } else if unavailable(state, node).is_none() {
                run(self.observed, call, decisions);
            }
        }
        for node in gone {
            self.edit().staged_on.remove(&node);
        }
    }
}

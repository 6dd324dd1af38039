//! Takes each restore and each restore drill through its phases. Pure.
//!
//! A phase changes in one entry with whatever it does to volumes and services, so a new leader goes on from the record alone.

mod load;
mod readers;
mod script;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::node::Availability;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, STACK_LABEL};
use skep_proto::task::{Slot, Task, TaskState};

use super::{
    Outcome, STEP, drill, may_return, outcome, proof, run, shortened, switch, unavailable,
};
use crate::decision::{BackupCall, BackupOutput, CallId, Decisions, Observations};
use crate::plan::attempt;
use crate::plan::volume_home::is_live;
use crate::state::backups::{DumpStage, Edit, Phase, Restore, ScriptStage};
use crate::state::owners::restore_job;
use crate::state::stacks::{Release, ReleaseSpec, StackRecord};
use crate::state::{Change, Entry, State, VolumeOperation, VolumeUser};

/// Records of restores that have ended, for the clients that still wait for them.
const ENDED_KEPT: usize = 32;
/// On top of a drill's time limit, which starts with its container: the time to pull the image.
const PULL_ALLOWANCE: Duration = Duration::from_secs(300);

pub(super) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    let mut ended = Vec::new();
    for (id, restore) in state.restores() {
        let mut step = Step {
            state,
            observed,
            id: *id,
            restore,
            decisions: &mut *decisions,
            changes: Vec::new(),
        };
        let next = match restore.phase {
            Phase::Fetching => step.fetch(),
            Phase::Switching => step.install(),
            Phase::Starting if restore.is_drill => step.check_drill(),
            Phase::Starting => step.await_tasks(),
            Phase::CleaningUp => step.clean_up(),
            Phase::Ended => {
                ended.push((restore.version, *id));
                None
            }
        };
        if let Some(next) = next {
            step.commit(next);
        }
    }

    if let Some((_, oldest)) = ended.iter().min().filter(|_| ended.len() > ENDED_KEPT) {
        decisions.propose(STEP, Entry::new(vec![Edit::Restore(*oldest, None).into()]));
    }
}

/// Returns the changes that stop a service's drills, and its restores that have not touched it yet.
pub(crate) fn cancel(state: &State, service: &str) -> Vec<Change> {
    let restores = state.restores().iter();
    let restores =
        restores.filter(|(_, restore)| restore.service == service && restore.can_be_cancelled());
    let cancelled =
        restores.map(|(id, restore)| (*id, restore.failed("it was cancelled".to_owned())));
    cancelled
        .map(|(id, restore)| Edit::Restore(id, Some(Arc::new(restore))).into())
        .collect()
}

/// One look at one restore. Its methods return the new record, if that changes.
struct Step<'a> {
    state: &'a State,
    observed: &'a Observations,
    id: RequestId,
    restore: &'a Restore,
    decisions: &'a mut Decisions,
    /// What is committed with the new record.
    changes: Vec<Change>,
}

impl<'a> Step<'a> {
    fn commit(mut self, next: Restore) {
        if next.phase == Phase::CleaningUp && self.restore.phase != Phase::CleaningUp {
            self.changes
                .extend(proof::record(self.state, &next, self.observed.wall));
        }
        self.changes
            .push(Edit::Restore(self.id, Some(Arc::new(next))).into());
        self.decisions.propose(STEP, Entry::atomic(self.changes));
    }

    fn call(&mut self, call: BackupCall) -> Outcome<'a> {
        let outcome = outcome(self.observed, &call);
        run(self.observed, call, self.decisions);
        outcome
    }

    fn enter(&self, phase: Phase) -> Restore {
        Restore {
            phase,
            since: self.observed.now,
            obstacle: String::new(),
            ..self.restore.clone()
        }
    }

    fn fail(&self, reason: &str) -> Option<Restore> {
        Some(self.restore.failed(shortened(reason)))
    }

    /// Notes why a call that is being repeated has failed last.
    fn note_obstacle(&self, call: BackupCall) -> Option<Restore> {
        let error = self
            .observed
            .calls
            .get(&CallId::Backup(call))?
            .error
            .as_ref()?;
        let obstacle = shortened(&error.message);
        (obstacle != self.restore.obstacle).then(|| Restore {
            obstacle,
            ..self.restore.clone()
        })
    }

    /// Includes the earlier stages of a dump.
    fn fetch_time(&self) -> Duration {
        self.restore.fetch_time + self.observed.now.since(self.restore.since)
    }

    fn fetch(&mut self) -> Option<Restore> {
        let loading = self.restore.dump.filter(|stage| stage.has_service());
        let script = self.restore.script_stage();
        let is_scripting = matches!(script, Some(ScriptStage::Running | ScriptStage::Stopping));
        if may_return(self.state, self.observed, self.restore.node, self.decisions) {
            // The download goes on after a pause of the node.
            if loading.is_none() && !is_scripting {
                run(self.observed, BackupCall::Fetch(self.id), self.decisions);
            }
            return None;
        }
        if let Some(reason) = unavailable(self.state, self.restore.node) {
            return self.fail(&reason);
        }
        if let Some(stage) = loading {
            return self.load(stage);
        }
        if is_scripting {
            return self.run_script();
        }

        let next = match self.call(BackupCall::Fetch(self.id)) {
            Outcome::Returned(BackupOutput::Fetched(copies))
                if self.restore.dump.is_some_and(DumpStage::starts_service) =>
            {
                return match self.start_service(copies) {
                    Ok(()) => Some(self.next_stage()),
                    Err(reason) => self.fail(&reason),
                };
            }
            Outcome::Returned(BackupOutput::Fetched(copies))
                if script == Some(ScriptStage::Due) =>
            {
                return self.start_script(copies);
            }
            Outcome::Returned(BackupOutput::Fetched(copies)) if self.restore.is_drill => {
                self.start_service(copies).map(|()| Phase::Starting)
            }
            Outcome::Returned(_) => switch::switch(self.state, self.restore).map(|changes| {
                self.changes = changes;
                Phase::Switching
            }),
            Outcome::Failed(error) => Err(error),
            Outcome::Pending => return self.note_obstacle(BackupCall::Fetch(self.id)),
        };
        match next {
            Ok(phase) => Some(Restore {
                fetch_time: self.fetch_time(),
                ..self.enter(phase)
            }),
            Err(reason) => self.fail(&reason),
        }
    }

    fn start_service(&mut self, copies: &BTreeMap<String, String>) -> Result<(), String> {
        let (state, restore) = (self.state, self.restore);
        let live = state
            .service_named(&restore.service)
            .ok_or("the service has been removed")?;
        let node = state
            .node(restore.node)
            .ok_or("its node has been removed")?;
        switch::check_mounts(state, restore, live, node).map_err(|refusal| refusal.0)?;

        let service = drill::service(
            state,
            (self.id, restore),
            (live, node),
            copies,
            self.observed.wall,
        );
        if state.service_named(&service.spec.name).is_some() {
            return Err(format!(
                "another service has the name {}",
                service.spec.name
            ));
        }
        self.changes.push(Change::PutService(Arc::new(service)));
        Ok(())
    }

    /// It is never given up while its node exists: the tasks would start on whatever the node has.
    fn install(&mut self) -> Option<Restore> {
        let (state, restore) = (self.state, self.restore);
        let is_held = |name: &&String| {
            state
                .restore_into(restore.node, name)
                .is_some_and(|holder| holder == restore)
        };
        let held = Vec::from_iter(restore.sources.keys().filter(is_held));
        if state.node(restore.node).is_none() {
            return self.fail("its node has been removed");
        }
        let is_taken = |name: &String| state.restore_into(restore.node, name).is_some();
        if held.is_empty()
            && (restore.volumes().next().is_some() || restore.sources.keys().any(is_taken))
        {
            return self.fail("another restore has taken its place");
        }

        let volumes = held.iter().filter_map(|name| state.volume(name));
        let mut tasks = volumes
            .flat_map(|volume| volume.mounts_on(restore.node))
            .filter_map(|(_, task)| state.task(*task));
        if state.is_down(restore.node) || tasks.any(|task| task.desired > TaskState::Running) {
            return None;
        }

        let Outcome::Returned(BackupOutput::Installed(renamed)) =
            self.call(BackupCall::Install(self.id))
        else {
            return self.note_obstacle(BackupCall::Install(self.id));
        };
        self.changes.extend(held.into_iter().map(|name| {
            Change::from(VolumeOperation::Restored {
                name: name.clone(),
                node: restore.node,
                number: restore.number,
            })
        }));
        Some(Restore {
            renamed: renamed.clone(),
            readers: self.replace_readers(),
            ..self.enter(Phase::Starting)
        })
    }

    /// Waits until each restored slot has run on its copies for the monitor time of its service.
    fn await_tasks(&mut self) -> Option<Restore> {
        let (state, restore, now) = (self.state, self.restore, self.observed.now);
        let mut start_time = Duration::ZERO;
        for slot in restore.slots() {
            let Some(service) = state
                .service_named(&restore.service)
                .filter(|service| should_run(state, service, slot))
            else {
                continue;
            };
            let user = VolumeUser::new(&restore.service, slot);
            let tasks = || state.tasks_in(service.id, slot);
            let here = || tasks().filter(|task| task.node == Some(restore.node));

            let has_failed = |task: &&Arc<Task>| {
                matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
                    && state.times(task.id).ended > Some(restore.since)
            };
            if let Some(task) = here().find(has_failed) {
                return self.fail(&format!(
                    "the data is restored, but {user} {}",
                    attempt::end_of(task)
                ));
            }

            let started = here()
                .filter_map(|task| state.times(task.id).running)
                .filter(|at| *at >= restore.since)
                .min();
            let ready = started.map(|at| at.after(service.spec.update.monitor));
            let deadline = ready.unwrap_or(restore.since.after(restore.start_timeout));
            if now < deadline {
                self.decisions.wake(deadline);
                return None;
            }
            let Some(started) = started else {
                let status = tasks()
                    .find(|task| is_live(task))
                    .map(|task| status_of(task));
                return self.fail(&format!(
                    "the data is restored, but {user} does not run on it: {}",
                    status.unwrap_or_default()
                ));
            };
            start_time = start_time.max(started.since(restore.since));
        }

        if let Some(reader) = self.unready_reader() {
            let deadline = restore.since.after(restore.start_timeout);
            if now >= deadline {
                return self.fail(&format!(
                    "the data is restored, but {reader}, which reads it, does not run again"
                ));
            }
            self.decisions.wake(deadline);
            return None;
        }
        self.changes.extend(self.refresh());
        Some(Restore {
            start_time,
            ..self.enter(Phase::CleaningUp)
        })
    }

    /// Returns the change that queues the release which makes the rest of the stack fit the data of another service.
    fn refresh(&self) -> Option<Change> {
        let service = self.state.service_named(&self.restore.service)?;
        let spec = ReleaseSpec {
            stack: service.spec.labels.get(STACK_LABEL)?.clone(),
            by: self.restore.refreshed_by.clone()?,
            created: self.observed.wall,
            why: format!("backup {:.8} in {}", self.restore.backup, service.spec.name),
            refreshes: Some(service.spec.name.clone()),
            ..ReleaseSpec::default()
        };
        let release = Release::queued(self.id, spec, self.observed.now);
        Some(StackRecord::Release(Arc::new(release)).into_change())
    }

    fn check_drill(&mut self) -> Option<Restore> {
        let (state, restore) = (self.state, self.restore);
        if let Some(reason) = unavailable(state, restore.node) {
            return self.fail(&reason);
        }
        let Some(service) = state
            .service(restore_job(self.id, None))
            .filter(|service| service.removed.is_none())
        else {
            return self.fail("the drill's service has been removed");
        };
        if let Some(task) = state
            .tasks_of(service.id)
            .find(|task| task.status.state.ended())
        {
            return self.fail(&format!("its task {}", attempt::end_of(task)));
        }

        // A task with a health check is running only once that has succeeded.
        let task = state.tasks_of(service.id).next();
        if let Some(task) = task.filter(|task| task.status.state == TaskState::Running) {
            return match self.call(BackupCall::InspectCheck(self.id, task.id)) {
                Outcome::Pending => None,
                Outcome::Returned(BackupOutput::HasCheck(true)) => Some(Restore {
                    start_time: state
                        .times(task.id)
                        .running
                        .unwrap_or(self.observed.now)
                        .since(restore.since),
                    ..self.enter(Phase::CleaningUp)
                }),
                // That says nothing about the backup, but nobody else would notice it in a scheduled drill.
                Outcome::Returned(_) => Some(Restore {
                    trial: restore.trial.filter(|trial| trial.is_scheduled),
                    ..restore.failed(drill::NO_CHECK.to_owned())
                }),
                Outcome::Failed(error) => self.fail(&error),
            };
        }

        self.await_start(task, "its task did not become healthy in time")
    }

    /// Waits for the task of a temporary service, unless its node would never get it.
    fn await_start(&mut self, task: Option<&Arc<Task>>, timeout_error: &str) -> Option<Restore> {
        let restore = self.restore;
        let node = self.state.node(restore.node)?;
        if node.spec.availability != Availability::Active
            && task.is_none_or(|task| task.node.is_none())
            && let Err(reason) = switch::check_takes_tasks(node)
        {
            return self.fail(&reason);
        }

        let deadline = restore
            .since
            .after(restore.start_timeout.saturating_add(PULL_ALLOWANCE));
        if self.observed.now < deadline {
            self.decisions.wake(deadline);
            return None;
        }
        let status = task.map(|task| status_of(task)).unwrap_or_default();
        self.fail(&format!("{timeout_error}: {status}"))
    }

    /// Returns the unchanged record, to be committed with the removal. The planner deletes the service once its task is gone.
    fn remove_service(&mut self, id: ServiceId) -> Option<Restore> {
        let service = self
            .state
            .service(id)
            .filter(|service| service.removed.is_none())?;
        self.changes
            .extend(crate::jobs::removal(self.state, service, self.observed.now));
        Some(self.restore.clone())
    }

    fn clean_up(&mut self) -> Option<Restore> {
        let (state, restore) = (self.state, self.restore);
        let temporary = [
            (restore.is_drill || restore.script.is_some()).then(|| restore_job(self.id, None)),
            restore.dump.map(|stage| restore_job(self.id, Some(stage))),
        ];
        if let Some(id) = temporary
            .into_iter()
            .flatten()
            .find(|id| state.service(*id).is_some())
        {
            return self.remove_service(id);
        }

        if state.node(restore.node).is_none() {
            return Some(self.enter(Phase::Ended));
        }
        if state.is_down(restore.node) {
            return None;
        }
        match self.call(BackupCall::DiscardRestore(self.id)) {
            Outcome::Returned(_) => Some(self.enter(Phase::Ended)),
            Outcome::Pending | Outcome::Failed(_) => {
                self.note_obstacle(BackupCall::DiscardRestore(self.id))
            }
        }
    }
}

/// A job, and a service that is scaled to 0, start on the copies whenever they next run.
fn should_run(state: &State, service: &Service, slot: Slot) -> bool {
    match slot {
        Slot::Replica(_) => VolumeUser::new(&service.spec.name, slot).runs(state),
        Slot::Node(_) => {
            service.spec.mode == Mode::Global && state.tasks_in(service.id, slot).next().is_some()
        }
    }
}

fn status_of(task: &Task) -> String {
    let details = [&task.status.error, &task.status.message];
    let details = details.into_iter().find(|text| !text.is_empty());
    format!(
        "it is {}{}",
        task.status.state,
        details.map(|text| format!(", {text}")).unwrap_or_default()
    )
}

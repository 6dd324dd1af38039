//! Keeps a migration within its release: only that retries it, one that has started may finish, and one that has not never
//! starts. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::rollout::{OutcomeState, Request, RequestKind, Until};
use skep_proto::service::{Revision, Service};
use skep_proto::spec::{STACK_LABEL, ServiceSpec};
use skep_proto::task::{Slot, Task, TaskState, TaskStatus};
use skep_proto::time::ClusterTime;

use super::{Failure, Pass, Verdict, history};
use crate::plan;
use crate::state::backups;
use crate::state::owners::Owner;
use crate::state::stacks::Release;
use crate::state::{Change, Entry, State, slot_volumes};

/// A task that has a node gets this long to start. Withdrawing it at once could stop it just after its start.
const START_GRACE: Duration = Duration::from_secs(30);
const WITHDRAWN: &str = "its deploy ended before it could start";

fn of<'a>(state: &'a State, release: &'a Release) -> impl Iterator<Item = &'a Arc<Service>> {
    let members = release
        .spec
        .members
        .iter()
        .filter(|member| member.is_migration);
    members.filter_map(|member| history::service(state, release, &member.name))
}

fn unfinished<'a>(state: &'a State, service: &Service) -> Vec<&'a Arc<Task>> {
    let tasks = state.tasks_of(service.id);
    tasks
        .filter(|task| task.desired <= TaskState::Running && !task.status.state.ended())
        .collect()
}

/// Returns the name of a migration of the release that has started and not ended.
pub(crate) fn running<'a>(state: &'a State, release: &'a Release) -> Option<&'a str> {
    let service = of(state, release).find(|service| is_running(state, service))?;
    Some(&service.spec.name)
}

fn is_running(state: &State, service: &Service) -> bool {
    unfinished(state, service)
        .iter()
        .any(|task| task.status.state >= TaskState::Starting)
}

/// Whether the next deploy has to run a migration although nothing changes: its last run has failed, or its data may have
/// been restored since that began.
pub(crate) fn is_due(state: &State, migration: &Service) -> bool {
    let last = state.tasks_of(migration.id).max_by_key(|task| task.created);
    let last_run = last.map(|task| task.created);
    let stack = migration.spec.labels.get(STACK_LABEL);
    let mut neighbours = stack
        .into_iter()
        .flat_map(|stack| state.stack_services(stack));
    let has_replaced_data = |(id, restore): (&RequestId, &Arc<backups::Restore>)| {
        // The release that follows a restore may run the migration before the node has cleaned up.
        let refresh = stack.and_then(|stack| state.release_with(stack, *id));
        let since = refresh.map_or(restore.since, |release| release.requested);
        !restore.is_drill
            && restore.phase != backups::Phase::Fetching
            && (restore.error.is_empty() || !restore.renamed.is_empty())
            && Some(since) > last_run
            && state
                .service_named(&restore.service)
                .is_some_and(|service| may_reach(migration, service))
    };

    let (outcome, _) = plan::outcome(state, migration, completion(migration), state.time());
    matches!(outcome.state, OutcomeState::Failed | OutcomeState::Paused)
        || state.owner(migration) == Some(Owner::Release)
            && (state.restores().iter().any(has_replaced_data)
                || neighbours.any(|service| may_have_other_data(state, service, last)))
}

/// The managers do not see a restore from an archive. They see that a service with data was stopped, or was sent to another copy.
fn may_have_other_data(state: &State, service: &Service, last_run: Option<&Arc<Task>>) -> bool {
    let slot = Slot::Replica(1);
    let volumes = slot_volumes::owned(state, service, (service.template, &service.spec.task), slot);
    let Some(last_run) = last_run.filter(|_| volumes.iter().any(|volume| volume.writable)) else {
        return false;
    };
    let is_stop = |revision: &Revision| {
        revision.spec.mode.replicas() == Some(0) && revision.at > last_run.status.at
    };

    let tasks = || {
        state
            .tasks_in(service.id, slot)
            .filter(|task| state.times(task.id).running.is_some())
    };
    let node_at = |time: ClusterTime| {
        tasks()
            .filter(|task| task.created <= time)
            .max_by_key(|task| task.created)?
            .node
    };
    let has_other_copy = node_at(last_run.created)
        .zip(node_at(state.time()))
        .is_some_and(|(then, now)| {
            let mut copies = volumes
                .iter()
                .filter_map(|volume| state.volume(&volume.name)?.copies.get(&now));
            then != now && copies.any(|copy| !copy.shared && !copy.moved_in)
        });
    has_other_copy || service.history.iter().any(is_stop)
}

fn completion(service: &Service) -> Request {
    Request {
        until: Until::Completed,
        ..Request::new(service.revision, RequestKind::Repeat)
    }
}

fn last_attempt<'a>(state: &'a State, service: &Service) -> Option<&'a Arc<Task>> {
    let tasks = state
        .tasks_of(service.id)
        .filter(|task| task.template == service.template);
    tasks.max_by_key(|task| task.created)
}

/// Its database may be in another stack.
fn may_reach(migration: &Service, other: &Service) -> bool {
    let networks = &migration.spec.task.networks;
    migration.spec.labels.get(STACK_LABEL) == other.spec.labels.get(STACK_LABEL)
        || other
            .spec
            .task
            .networks
            .iter()
            .any(|used| networks.iter().any(|own| own.network == used.network))
}

#[derive(Debug, thiserror::Error)]
#[error(
    "the migration {0} is still running, and is not interrupted; try again when it has ended, or stop it with: skep service rm {0}"
)]
pub(crate) struct StillRunning(String);

/// Refuses a change that would interrupt a migration. `docker stack deploy` and `service update` take no turn.
pub(crate) fn check_update(
    state: &State,
    old: &Service,
    new: &Service,
) -> Result<(), StillRunning> {
    let name = &old.spec.name;
    let stack = old.spec.labels.get(STACK_LABEL);
    let mut releases = stack.into_iter().flat_map(|stack| state.releases(stack));
    let is_migration = releases.any(|release| {
        release.is_active()
            && release
                .member(name)
                .is_some_and(|member| member.is_migration)
    });

    if is_migration
        && old.spec.runs_once()
        && !new.spec.same_tasks(&old.spec)
        && is_running(state, old)
    {
        return Err(StillRunning(name.clone()));
    }
    Ok(())
}

impl Pass<'_> {
    /// Returns when a migration of the release runs again, if its last attempt has failed and its file allows another.
    pub(super) fn next_attempt(&self, release: &Release, service: &Service) -> Option<ClusterTime> {
        let mut applied = self.state.staged(release).take(release.applied as usize);
        let staged = applied.find(|staged| staged.id == service.id)?;
        let retries = service.spec.task.force.wrapping_sub(staged.spec.task.force);
        if retries >= staged.retries.into()
            || release.services.get(&service.spec.name)?.revision != service.revision
        {
            return None;
        }

        // Without a report of its end, it may still run.
        let state = self.state;
        let last = last_attempt(state, service)
            .filter(|task| task.status.state.ended() && task.status.state != TaskState::Complete)?;
        let at = state
            .times(last.id)
            .ended
            .unwrap_or(last.created)
            .after(staged.retry_delay);
        release
            .spec
            .deadline
            .is_none_or(|deadline| at < deadline)
            .then_some(at)
    }

    pub(super) fn retry_migrations(&mut self, release: &Release) -> Option<Entry> {
        let state = self.state;
        let failed = of(state, release).find(|service| {
            self.next_attempt(release, service)
                .is_some_and(|at| self.has_come(at))
                && !is_running(state, service)
        })?;

        let mut spec = ServiceSpec::clone(&failed.spec);
        spec.task.force = spec.task.force.wrapping_add(1);
        let again = plan::revised(
            &state.clone().at(self.observed.now),
            failed,
            spec,
            self.author(release, ""),
        );
        Some(self.put_services(release.clone(), vec![Arc::new(again)]))
    }

    /// Adds to the failure of a migration what happens next.
    pub(super) fn explain_migration(&self, service: &Service, mut failure: Failure) -> Failure {
        let name = &service.spec.name;
        let may_run = last_attempt(self.state, service)
            .is_some_and(|task| task.node.is_some() && !task.status.state.ended());
        match failure.rollout.as_ref().map(|rollout| rollout.state) {
            Some(OutcomeState::Failed | OutcomeState::Paused) if may_run => {
                failure.text += &format!(
                    "; it may still run there, so it is not tried again; before the next deploy, see: skep service ps {name}"
                );
            }
            Some(OutcomeState::Failed) => {
                failure.text +=
                    "; other services wait for it to complete, and the next deploy runs it again";
            }
            _ => {}
        }
        failure
    }

    /// Returns the changes that withdraw the migrations which have not started, or `None` while one has to be waited for.
    pub(super) fn end_migrations(&mut self, release: &Release) -> Option<Vec<Change>> {
        if running(self.state, release).is_some() {
            return None;
        }

        let mut changes = Vec::new();
        // The task of any other spec would only be restarted.
        for service in of(self.state, release).filter(|service| service.spec.runs_once()) {
            let tasks = unfinished(self.state, service);
            if tasks.is_empty() {
                changes.extend(self.end_update(service)?);
            }
            for task in tasks {
                if task.node.is_some() && !self.has_come(task.created.after(START_GRACE)) {
                    return None;
                }
                let mut status = TaskStatus::of(TaskState::Rejected, self.observed.wall);
                WITHDRAWN.clone_into(&mut status.error);
                changes.push(Change::Observed {
                    task: task.id,
                    status,
                });
            }
        }
        Some(changes)
    }

    /// Like [`Self::end_migrations`], for a migration whose task the planner may have yet to create.
    fn end_update(&mut self, service: &Service) -> Option<Vec<Change>> {
        let paused = match self.judge_service(service, completion(service)) {
            Verdict::Pending => return None,
            Verdict::Succeeded => None,
            Verdict::Failed(_) | Verdict::Incomplete(_) => {
                plan::paused(service, WITHDRAWN.to_owned())
            }
        };
        Some(Vec::from_iter(
            paused.map(|service| Change::PutService(Arc::new(service))),
        ))
    }
}

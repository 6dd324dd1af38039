//! Keeps a migration within its release: one that has started may finish, and one that has not never starts. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::rollout::{Request, RequestKind, Until};
use skep_proto::service::Service;
use skep_proto::spec::STACK_LABEL;
use skep_proto::task::{Task, TaskState, TaskStatus};

use super::{Pass, Verdict, history};
use crate::plan;
use crate::state::backups;
use crate::state::stacks::Release;
use crate::state::{Change, State};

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

/// Returns the names of the migrations of a stack whose data may have been restored since their last run began.
pub(crate) fn outdated(state: &State, stack: &str) -> Vec<String> {
    let has_replaced_data = |restore: &&Arc<backups::Restore>| {
        !restore.is_drill
            && restore.phase != backups::Phase::Fetching
            && (restore.error.is_empty() || !restore.renamed.is_empty())
    };
    let restores = state.restores().values().filter(has_replaced_data);
    let restored = Vec::from_iter(
        restores
            .filter_map(|restore| Some((state.service_named(&restore.service)?, restore.since))),
    );

    let is_outdated = |migration: &&Arc<Service>| {
        let last_run = state.tasks_of(migration.id).map(|task| task.created).max();
        restored
            .iter()
            .any(|(service, at)| Some(*at) > last_run && may_reach(migration, service))
            && state.is_migration(migration)
    };
    let services = state.stack_services(stack).filter(is_outdated);
    services.map(|service| service.spec.name.clone()).collect()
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
        let request = Request {
            until: Until::Completed,
            ..Request::new(service.revision, RequestKind::Repeat)
        };
        let paused = match self.judge_service(service, request) {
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

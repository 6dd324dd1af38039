//! Selects the tasks whose logs a client requests. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::NodeState;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};
use tonic::{Code, Status};

use crate::access::Access;
use crate::rpc::{limits, resolve};
use crate::state::State;

/// The tasks and services that references resolve to.
#[derive(Default)]
pub struct Selection {
    /// Tasks, ordered by slot and creation time.
    pub tasks: Vec<Arc<Task>>,
    /// Services, whose future tasks are selected too.
    pub services: Vec<ServiceId>,
    /// References that match nothing, each with its error. A node may still have their logs.
    pub unknown: Vec<(String, Status)>,
}

impl Selection {
    /// Fails with the first reference that matches nothing.
    pub(crate) fn require_known(&self) -> Result<(), Status> {
        self.unknown
            .first()
            .map_or(Ok(()), |(_, error)| Err(error.clone()))
    }
}

/// Resolves each reference to a service or a task. `tasks_first` says which to try first.
pub(crate) fn select(
    state: &State,
    access: &Access<'_>,
    references: &[String],
    tasks_first: bool,
) -> Result<Selection, Status> {
    limits::filters("references", references)?;
    let mut meant = Selection::default();
    for reference in references {
        match (access.service(reference), access.task(reference)) {
            (service, Ok(task)) if tasks_first || service.is_err() => {
                // Between the restarts of a slot, the cause is in the log of its last task.
                if !has_run(&task) {
                    meant.tasks.extend(with_files(state, reference).ok());
                }
                meant.tasks.push(task);
            }
            (Ok(service), _) if !tasks_first || service.spec.name == *reference => {
                meant.tasks.extend(of_service(state, &service));
                meant.services.push(service.id);
            }
            (service, task) => {
                let error = if tasks_first {
                    task.err()
                } else {
                    service.err()
                };
                match error {
                    Some(error)
                        if !matches!(error.code(), Code::NotFound | Code::PermissionDenied) =>
                    {
                        return Err(error);
                    }
                    _ => meant
                        .unknown
                        .extend(error.map(|error| (reference.clone(), error))),
                }
            }
        }
    }
    Ok(meant)
}

/// Whether its container runs. A task that waits for its health check is still starting.
pub fn is_running(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Starting | TaskState::Running)
}

/// Selects a running task. For a service or a slot without one, that is the last task that has run.
pub fn with_files(state: &State, reference: &str) -> Result<Arc<Task>, Status> {
    let found = resolve::task_or_replica(state, reference);
    let candidates = match (resolve::whole_service(state, reference), &found) {
        (_, Ok(task)) if has_run(task) => return found,
        (Some(service), _) => Vec::from_iter(state.tasks_of(service.id)),
        (None, Ok(task)) if resolve::names_slots(state, reference) => {
            Vec::from_iter(state.tasks_in(task.service, task.slot))
        }
        (None, Ok(_)) => Vec::new(),
        (None, Err(_)) => return found,
    };
    let last = candidates
        .into_iter()
        .filter(|task| has_run(task))
        .max_by_key(|task| task.created);
    last.cloned().ok_or_else(|| {
        Status::failed_precondition(format!(
            "{reference} has no container; see why with: skep service ps SERVICE"
        ))
    })
}

fn of_service(state: &State, service: &Service) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = state.tasks_of(service.id).cloned().collect();
    tasks.sort_by_key(|task| (task.slot, task.created));
    tasks
}

/// Removes finished tasks, oldest first, until at most `max` tasks remain, and returns the removed ones.
///
/// Each slot keeps a task history, so after a few updates most tasks of a service are finished.
pub(crate) fn leave_out(tasks: &mut Vec<Arc<Task>>, max: usize) -> BTreeSet<TaskId> {
    let surplus = tasks.len().saturating_sub(max);
    let ended = tasks.iter().filter(|task| task.status.state.ended());
    let mut ended: Vec<_> = ended.map(|task| (task.created, task.id)).collect();
    ended.sort_unstable();
    let left_out: BTreeSet<TaskId> = ended.iter().take(surplus).map(|(_, id)| *id).collect();
    tasks.retain(|task| !left_out.contains(&task.id));
    left_out
}

/// Returns a task's display name, such as `web.1`.
pub fn name(state: &State, task: &Task) -> String {
    let service = state.service(task.service);
    let service = service.map_or_else(
        || task.service.to_string(),
        |service| service.spec.name.clone(),
    );
    match task.slot {
        Slot::Replica(number) => format!("{service}.{number}"),
        Slot::Node(node) => format!("{service}.{node}"),
    }
}

/// Whether a task has, or has had, a container whose log can be read.
pub(crate) fn has_run(task: &Task) -> bool {
    task.node.is_some()
        && (task.status.state >= TaskState::Starting
            && !matches!(task.status.state, TaskState::Rejected | TaskState::Remove))
}

/// Returns whether a task can produce no more output: it has finished, or its node is down or removed.
pub fn is_over(state: &State, task: &Task) -> bool {
    let node = task.node.and_then(|id| state.node(id));
    task.status.state.ended() || node.is_none_or(|node| node.status.state == NodeState::Down)
}

#[cfg(test)]
mod tests {
    use skep_proto::task::TaskStatus;
    use skep_proto::time::WallTime;

    use super::*;
    use crate::builders;

    fn task(id: u128, state: TaskState) -> Arc<Task> {
        Arc::new(Task {
            status: TaskStatus::of(state, WallTime::default()),
            ..builders::task(TaskId::new(id), ServiceId::new(1))
        })
    }

    #[test]
    fn the_oldest_finished_tasks_are_dropped_above_the_limit() {
        let check = |max: usize, left_out: &[u128], stay: &[u128]| {
            let states = [
                (4, TaskState::Running),
                (3, TaskState::Failed),
                (2, TaskState::Shutdown),
                (1, TaskState::Running),
            ];
            let mut tasks: Vec<_> = states.map(|(id, state)| task(id, state)).into();
            let gone: Vec<TaskId> = leave_out(&mut tasks, max).into_iter().collect();
            let ids = |ids: &[u128]| ids.iter().map(|id| TaskId::new(*id)).collect::<Vec<_>>();
            assert_eq!(gone, ids(left_out), "{max}");
            let stayed: Vec<TaskId> = tasks.iter().map(|task| task.id).collect();
            assert_eq!(stayed, ids(stay), "{max}");
        };
        check(9, &[], &[4, 3, 2, 1]);
        check(3, &[2], &[4, 3, 1]);
        check(1, &[2, 3], &[4, 1]);
    }
}

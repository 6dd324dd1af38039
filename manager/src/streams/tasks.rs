//! Which tasks a reader means. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::{ServiceId, TaskId};
use skep_proto::node::NodeState;
use skep_proto::service::Service;
use skep_proto::task::{Slot, Task, TaskState};
use tonic::Status;

use crate::control::{limits, resolve};
use crate::state::State;

/// What references mean.
#[derive(Default)]
pub struct Meant {
    /// Tasks, in the order of their slots and ages.
    pub tasks: Vec<Arc<Task>>,
    /// Services, whose later tasks are meant too.
    pub services: Vec<ServiceId>,
}

/// Finds what references mean: services, or else tasks.
///
/// # Errors
/// Names the reference that means nothing.
pub fn meant(state: &State, references: &[String], only_tasks: bool) -> Result<Meant, Status> {
    limits::filters("references", references)?;
    let mut meant = Meant::default();
    for reference in references {
        let service = resolve::service(state, reference);
        match service {
            Ok(service) if !only_tasks => {
                meant.tasks.extend(of_service(state, &service));
                meant.services.push(service.id);
            }
            service => match (resolve::task(state, reference), service) {
                (Ok(task), _) => meant.tasks.push(task),
                (Err(status), _) if only_tasks => return Err(status),
                (Err(_), Err(status)) => return Err(status),
                (Err(status), Ok(_)) => return Err(status),
            },
        }
    }
    Ok(meant)
}

fn of_service(state: &State, service: &Service) -> Vec<Arc<Task>> {
    let mut tasks: Vec<_> = state.tasks_of(service.id).cloned().collect();
    tasks.sort_by_key(|task| (task.slot, task.created));
    tasks
}

/// Leaves out what is more than `most`: tasks that have ended, the oldest first. Gives those that it took.
///
/// Of each slot some are remembered, so that after a few updates most tasks of a service are of the past.
pub fn leave_out(tasks: &mut Vec<Arc<Task>>, most: usize) -> BTreeSet<TaskId> {
    let surplus = tasks.len().saturating_sub(most);
    let ended = tasks.iter().filter(|task| task.status.state.ended());
    let mut ended: Vec<_> = ended.map(|task| (task.created, task.id)).collect();
    ended.sort_unstable();
    let left_out: BTreeSet<TaskId> = ended.iter().take(surplus).map(|(_, id)| *id).collect();
    tasks.retain(|task| !left_out.contains(&task.id));
    left_out
}

/// A task's name for people, as `web.1`.
pub fn name(state: &State, task: &Task) -> String {
    let service = state.service(task.service);
    let service = service.map_or_else(|| task.service.to_string(), |it| it.spec.name.clone());
    match task.slot {
        Slot::Replica(number) => format!("{service}.{number}"),
        Slot::Node(node) => format!("{service}.{node}"),
    }
}

/// Whether a task has, or has had, a container whose log can be read.
pub fn has_run(task: &Task) -> bool {
    task.node.is_some()
        && (task.status.state >= TaskState::Starting
            && !matches!(task.status.state, TaskState::Rejected | TaskState::Remove))
}

/// Whether nothing more comes of a task: it has ended, or its node is given up.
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
    fn where_there_are_too_many_the_oldest_that_ended_are_left_out() {
        let check = |most: usize, left_out: &[u128], stay: &[u128]| {
            let states = [
                (4, TaskState::Running),
                (3, TaskState::Failed),
                (2, TaskState::Shutdown),
                (1, TaskState::Running),
            ];
            let mut tasks: Vec<_> = states.map(|(id, state)| task(id, state)).into();
            let gone: Vec<TaskId> = leave_out(&mut tasks, most).into_iter().collect();
            let ids = |ids: &[u128]| ids.iter().map(|id| TaskId::new(*id)).collect::<Vec<_>>();
            assert_eq!(gone, ids(left_out), "{most}");
            let stayed: Vec<TaskId> = tasks.iter().map(|task| task.id).collect();
            assert_eq!(stayed, ids(stay), "{most}");
        };
        check(9, &[], &[4, 3, 2, 1]);
        check(3, &[2], &[4, 3, 1]);
        check(1, &[2, 3], &[4, 1]);
    }
}

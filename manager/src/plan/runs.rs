//! Keeps a service and the jobs of `service run` from writing to the same data at once. Pure.

use std::sync::Arc;

use skep_proto::task::Task;

use crate::state::State;
use crate::state::owners::run_of;

/// The label of a run that writes in place of its stopped service. It holds the targets of those mounts.
pub(crate) const WRITES_LABEL: &str = "skep.run-writes";

/// Returns why a pending task may not be placed yet: a service and the runs that write in its place take turns.
pub(crate) fn wait_reason(state: &State, task: &Task) -> Option<String> {
    let own = state.service(task.service)?;
    let service = run_of(&own.spec).unwrap_or(own.id);
    // A task on a down node is never reported as stopped.
    let is_live = |task: &&Arc<Task>| {
        !task.status.state.ended() && task.node.is_none_or(|node| !state.is_down(node))
    };

    if service != own.id {
        let targets = own.spec.labels.get(WRITES_LABEL)?;
        // A pending task counts, or the run would take the data between two tasks of the service.
        if state.tasks_of(service).any(|task| is_live(&task)) {
            let name = &state.service(service)?.spec.name;
            return Some(format!("waiting for {name} to stop writing to {targets}"));
        }
    }

    let mut runs = state
        .runs()
        .filter(|run| run_of(&run.spec) == Some(service));
    runs.find_map(|run| {
        let targets = run.spec.labels.get(WRITES_LABEL)?;
        state
            .tasks_of(run.id)
            .filter(is_live)
            .find_map(|task| task.node)?;
        Some(format!(
            "waiting for {} to stop writing to {targets}",
            run.spec.name
        ))
    })
}

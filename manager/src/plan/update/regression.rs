//! Fails an update for a new task that cannot serve its clients, unless it recovers or another node can take it. Pure.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::node::Node;
use skep_proto::service::{Service, Update};
use skep_proto::task::{Task, TaskState};

use super::tolerance;
use crate::plan::draft::Draft;
use crate::plan::regression::{PROBED_WITHIN, Regression, newly_cut_off, of};
use crate::plan::routes::proxies::LISTEN_ADVICE;
use crate::plan::routes::trial::MONITOR_ADVICE;
use crate::plan::{filter, stop, task_edits};
use crate::state::Change;
use crate::state::listening::PortState;

/// Placement knows of a fault this long after it was found.
const RECORDED_WITHIN: Duration = Duration::from_secs(1);

/// Returns why a task fails its update, once it has had its time.
pub(super) fn failure(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    update: &Update,
) -> Option<String> {
    let state = &draft.state;
    if draft.is_refused(task) {
        let host = state.host(task.node?);
        return (!is_refused_only_here(draft, service, task)).then(|| {
            format!(
                "cannot start, because {host} cannot store its tasks; free disk space on {host}"
            )
        });
    }
    let (due, reason) = match of(state, service, task)? {
        Regression::CutOff(_) if fits_elsewhere(draft, service, task) => return None,
        Regression::CutOff(impairment) => (
            impairment.lasting_at(),
            format!(
                "{}; to find the cause: skep network doctor",
                impairment.describe(&state.host(task.node?))
            ),
        ),
        Regression::Ports(wait) => {
            let limit = wait.limit.max(tolerance::watched_for(update));
            let reason = if wait.ports == PortState::Stuck {
                format!(
                    "leaves the connections to its published ports waiting after {limit:?}; {MONITOR_ADVICE}"
                )
            } else {
                format!("listens on none of its published ports after {limit:?}; {LISTEN_ADVICE}")
            };
            (wait.since.after(limit), reason)
        }
    };
    if due > draft.now {
        draft.wake(due);
        return None;
    }
    Some(reason)
}

/// Stops the new tasks that another node can take. Returns whether there were any.
pub(super) fn place_again(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &[super::SlotTasks],
) -> bool {
    let mut has_stopped = false;
    for task in slots.iter().filter_map(|slot| slot.current.as_ref()) {
        if is_refused_only_here(draft, service, task) {
            draft.change(Change::SetDesired {
                task: task.id,
                desired: TaskState::Remove,
            });
            has_stopped = true;
            continue;
        }
        let Some(Regression::CutOff(impairment)) = of(&draft.state, service, task) else {
            continue;
        };
        let due = impairment
            .lasting_at()
            .max(task.created.after(PROBED_WITHIN));
        if due > draft.now {
            draft.wake(due);
        } else if fits_elsewhere(draft, service, task) {
            task_edits::end(draft, task.id);
            has_stopped = true;
        }
    }
    has_stopped
}

fn is_refused_only_here(draft: &Draft<'_>, service: &Service, task: &Task) -> bool {
    draft.is_refused(task)
        && service.spec.mode.replicas().is_some()
        && has_another_node(draft, service, task)
}

/// Placement has already avoided the node for a task that was created after its fault was known.
fn fits_elsewhere(draft: &Draft<'_>, service: &Service, task: &Task) -> bool {
    let was_unknown = newly_cut_off(&draft.state, task)
        .is_some_and(|found| task.created <= found.since.after(RECORDED_WITHIN));
    was_unknown && has_another_node(draft, service, task)
}

fn has_another_node(draft: &Draft<'_>, service: &Service, task: &Task) -> bool {
    let state = &draft.state;
    let takes_it = |node: &Arc<Node>| {
        !draft.unresponsive.contains_key(&node.id)
            && state.impairment_on(node.id, task).is_none()
            && filter::unfit(state, service, &service.spec.task, node).is_none()
    };
    !stop::stops_first(state, task) && state.nodes().any(takes_it)
}

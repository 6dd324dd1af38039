//! Finds the new tasks of an update that cannot serve the clients of their predecessors. Pure.
//!
//! Such a task replaces nothing. It fails the update unless it recovers, or another node can take it.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::node::Node;
use skep_proto::service::{Service, Update};
use skep_proto::task::{Task, TaskState};

use super::tolerance;
use crate::plan::draft::Draft;
use crate::plan::routes::proxies::LISTEN_ADVICE;
use crate::plan::routes::trial::MONITOR_ADVICE;
use crate::plan::{data, filter, orchestrate, stop};
use crate::state::listening::{PortState, PortWait};
use crate::state::{Impairment, Serving, State};

/// A node that is found unreachable within this time of a task's start probably was so before.
const PROBED_WITHIN: Duration = Duration::from_secs(6);
/// Placement knows of a fault this long after it was found.
const RECORDED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(in crate::plan) enum Regression {
    /// The update has moved its slot to a node that is cut off.
    CutOff(Impairment),
    Ports(PortWait),
}

/// A rollback goes on, because there is no better version to stop at.
pub(in crate::plan) fn of(state: &State, service: &Service, task: &Task) -> Option<Regression> {
    service
        .unfinished()
        .filter(|update| !update.state.rolls_back())?;
    if task.template != service.template || task.status.state.ended() {
        return None;
    }
    newly_cut_off(state, task)
        .map(Regression::CutOff)
        .or_else(|| {
            let wait = state.port_wait(service, task)?;
            // A database may migrate for any time before it listens, and a rollback would interrupt that.
            (wait.ports != PortState::Unchecked
                && !data::has_local_data(&service.spec.task)
                && !data::has_anonymous_data(state, task))
            .then_some(Regression::Ports(wait))
        })
}

fn newly_cut_off(state: &State, task: &Task) -> Option<Impairment> {
    let cut_off = |node| Serving::Impaired(state.impairment_on(node, task)?).cut_off();
    let found = cut_off(task.node?)?;
    let has_served = state
        .times(task.id)
        .running
        .is_some_and(|at| at.after(PROBED_WITHIN) < found.since);
    let former = state
        .tasks_in(task.service, task.slot)
        .filter(|other| other.template != task.template && state.times(other.id).running.is_some())
        .max_by_key(|other| (other.desired <= TaskState::Running, other.created))?;
    (!has_served && cut_off(former.node?).is_none()).then_some(found)
}

/// Returns why a task fails its update, once it has had its time.
pub(super) fn failure(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    update: &Update,
) -> Option<String> {
    let state = &draft.state;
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
        let Some(Regression::CutOff(impairment)) = of(&draft.state, service, task) else {
            continue;
        };
        let due = impairment
            .lasting_at()
            .max(task.created.after(PROBED_WITHIN));
        if due > draft.now {
            draft.wake(due);
        } else if fits_elsewhere(draft, service, task) {
            orchestrate::end(draft, task.id);
            has_stopped = true;
        }
    }
    has_stopped
}

/// Placement has already avoided the node for a task that was created after its fault was known.
fn fits_elsewhere(draft: &Draft<'_>, service: &Service, task: &Task) -> bool {
    let state = &draft.state;
    let takes_it = |node: &Arc<Node>| {
        !draft.unresponsive.contains_key(&node.id)
            && state.impairment_on(node.id, task).is_none()
            && filter::unfit(state, service, &service.spec.task, node).is_none()
    };
    let was_unknown = newly_cut_off(state, task)
        .is_some_and(|found| task.created <= found.since.after(RECORDED_WITHIN));
    was_unknown && !stop::stops_first(state, task) && state.nodes().any(takes_it)
}

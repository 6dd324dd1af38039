//! Finds the new tasks of an update that cannot serve the clients of their predecessors. Pure.
//!
//! Such a task replaces nothing.

use std::time::Duration;

use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use super::data;
use crate::state::listening::{PortState, PortWait};
use crate::state::{Impairment, Serving, State};

/// A node that is found unreachable within this time of a task's start probably was so before.
pub(super) const PROBED_WITHIN: Duration = Duration::from_secs(6);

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

pub(super) fn newly_cut_off(state: &State, task: &Task) -> Option<Impairment> {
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

//! A rollout succeeds only once a task accepts connections on a published port. Pure.

use skep_proto::rollout::{Outcome, OutcomeState};
use skep_proto::service::Service;
use skep_proto::time::ClusterTime;

use crate::plan::routes::proxies::LISTEN_ADVICE;
use crate::state::listening::SLOW_LISTEN_TIMEOUT;
use crate::state::{Serving, State, task_condition};

/// The published ports of a service, while none of its tasks serves them.
pub(super) struct Unserved {
    /// When its newest task has had enough time.
    pub(super) deadline: ClusterTime,
    are_closed: bool,
}

pub(super) fn unserved(state: &State, service: &Service) -> Option<Unserved> {
    let mut newest = None;
    let mut are_closed = true;
    for task in state
        .tasks_of(service.id)
        .filter(|task| state.serving(task) != Serving::No)
    {
        let condition = task_condition(task);
        if !(condition.has_closed_ports || condition.is_stuck || condition.has_stopped_accepting) {
            return None;
        }
        are_closed &= condition.has_closed_ports;
        newest = newest.max(state.times(task.id).running);
    }

    Some(Unserved {
        deadline: newest?.after(SLOW_LISTEN_TIMEOUT),
        are_closed,
    })
}

impl Unserved {
    pub(super) fn outcome(&self, is_late: bool) -> Outcome {
        let reason = if self.are_closed {
            format!("no task listens on a published port; {LISTEN_ADVICE}")
        } else {
            "no task serves the connections that wait at its published ports".to_owned()
        };
        let state = if is_late {
            OutcomeState::Failed
        } else {
            OutcomeState::InProgress
        };
        Outcome { state, reason }
    }
}

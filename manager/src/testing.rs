//! What the simulation needs in order to drive a leader's decisions. It is no part of the API, and may change in any release.

use skep_proto::ids::TaskId;

pub use crate::api::volumes::list::own_copies;
pub use crate::decision::{
    Call, CallError, CallId, CopyReports, ErrorKind, MoveStep, Observations, OrderError, Output,
    Proposal, Source, VolumeRequest,
};
use crate::leader::LiveState;
pub use crate::leader::decide::{Actions, Decider};
pub use crate::plan::routes::trial::Ports;
use crate::plan::routes::trial::TaskReport;
use crate::plan::{self, Ids, Plan, Scope};
use crate::routes::ProxyReport;
use crate::state::State;
pub use crate::volumes::calls::inspect_request;

/// Returns `report` as from a proxy that has its ports.
pub fn listening(report: ProxyReport) -> ProxyReport {
    ProxyReport {
        listens: true,
        ..report
    }
}

/// Adds the state of a task's ports to a report, and the number of its requests that wait for a response.
pub fn report_task(report: &mut ProxyReport, task: TaskId, ports: Ports, pending: u64) {
    let details = TaskReport {
        ports,
        refused: 0,
        reset: 0,
        unanswered: 0,
        pending,
    };
    report.tasks.insert(task, details);
}

/// Adds to a report that the requests of a service find no backend, and which of its busy tasks have only streams.
pub fn report_starvation(report: &mut ProxyReport, service: &str, streaming: &[TaskId]) {
    report.starved.insert(service.to_owned());
    report.streaming.extend(streaming);
}

/// Adds the nodes that would not start a task at `now`, as the runner does.
pub fn observe_unresponsive(
    observed: &mut Observations,
    live: &LiveState,
    now: std::time::Instant,
) {
    observed.unresponsive = live.unresponsive(now);
}

/// Plans the changes of tasks as a leader with these observations does.
pub fn plan_observed(scope: Scope, state: &State, observed: &Observations, ids: &mut Ids) -> Plan {
    plan::pass(
        scope,
        state,
        observed.plan_inputs(&observed.leader_view()),
        ids,
    )
}

//! What the simulation needs in order to drive a leader's decisions.  

pub mod backups;
pub mod drills;
pub mod maintenance;
mod planner;
pub mod stacks;
pub mod volume_move;

/// The steps of scheduled jobs.
pub mod cron {
    pub use crate::cron::{advance, start, suspend};
}

use std::time::{Duration, Instant};

use skep_proto::encryption::{EncryptionPolicy, EncryptionReport};
use skep_proto::ids::{NodeId, TaskId};

pub use crate::api::volumes::list::own_copies;
pub use crate::decision::{
    BackupCall, BackupOutput, Call, CallError, CallId, CopyReports, ErrorKind, MoveStep,
    Observations, OrderError, Output, Proposal, RecordReport, RecordTarget, Source, StandbyOutput,
    StandbyStep, VolumeRequest,
};
pub use crate::leader::decide::{Actions, Decider};
use crate::leader::{LiveState, Session};
pub use crate::plan::routes::task_report::Ports;
use crate::plan::routes::task_report::TaskReport;
use crate::plan::{self, Ids, Plan, Scope};
use crate::routes::ProxyReport;
pub use crate::routes::calls::table::proxy_table;
pub use crate::scaling::arrivals::Arrivals;
pub use crate::scaling::autoscale::{Autoscaler, Usage};
use crate::state::{Change, State};
pub use crate::volumes::calls::inspect_request;
pub use crate::volumes::choice::{Choice, choose};
pub use crate::volumes::requests::requests as volume_requests;
pub use planner::{plan, plan_as_leader, plan_with_proxies, plan_within, why};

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
        responses: Default::default(),
    };
    report.tasks.insert(task, details);
}

/// Adds to a report that the requests of a service find no backend, and which of its busy tasks have only streams.
pub fn report_starvation(report: &mut ProxyReport, service: &str, streaming: &[TaskId]) {
    report.starved.insert(service.to_owned());
    report.streaming.extend(streaming);
}

/// Adds the nodes that would not start a task at `now`, and the silent ones that peers reach, as the runner does.
pub fn observe_unresponsive(observed: &mut Observations, live: &LiveState, now: Instant) {
    observed.unresponsive = live.unresponsive(now);
    observed.reached = live.reached_nodes(now);
    observed.stalled = live.stalled_nodes();
    observed.encryption = live.encryption_reports();
}

/// Whether a task's silent node routes its connections to a backend that is gone.
pub fn is_outdated(state: &State, task: &skep_proto::task::Task) -> bool {
    state
        .serving(task)
        .impaired_by(crate::state::Cause::Outdated)
        .is_some()
}

/// Returns the change of `swarm update --encrypt`, unless that changes nothing or is refused.
pub fn request_encryption(state: &State, enabled: bool) -> Option<Change> {
    plan::encryption::request(state, enabled).ok()?
}

/// Returns what nodes are told about the encryption of all traffic.
pub fn encryption_policy(state: &State) -> EncryptionPolicy {
    state.encryption_policy()
}

/// Records a node's confirmation of a stage of that encryption.
pub fn report_encryption(live: &LiveState, session: &Session, report: EncryptionReport) {
    live.set_encryption_report(session, report);
}

/// Chooses the nodes that peers are asked about, as the runner does. Returns their number.
pub fn ask_about_silent_nodes(live: &LiveState, state: &State, observed: &Observations) -> usize {
    let silent = crate::leader::serving::silent_nodes(state, observed);
    live.ask_about(&silent);
    silent.len()
}

/// Records a peer's report that it reaches the containers of `nodes`, and gets their beacons.
pub fn report_reached(live: &LiveState, nodes: &[NodeId], now: Instant, down_after: Duration) {
    live.reached(nodes, nodes, now, down_after);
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

/// Resumes an update as the control API does.
pub fn resumed_in(
    state: &State,
    service: &skep_proto::service::Service,
) -> Option<skep_proto::service::Service> {
    crate::plan::resumed_in(state, service, String::new())
}

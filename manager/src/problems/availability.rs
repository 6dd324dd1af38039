//! Whether a service serves its clients, whatever grace its single tasks have. Pure.

use std::time::Duration;

use skep_proto::service::Service;
use skep_proto::task::{CLOSED_PORTS, Task, TaskState};
use skep_proto::time::ClusterTime;

use super::kind;
use super::report::{Report, Subject, task_name};
use super::slots::{PLAN_GRACE, SlotTasks, lacks_paths};
use crate::plan::stop::Conditions;
use crate::plan::{attempt, why};
use crate::state::{Cause, Impairment, Serving, State, task_condition};

/// Longer than a restart with the default delay. With the time to notice a lost node, it stays below 15 s.
const OUTAGE_GRACE: Duration = Duration::from_secs(8);
/// A path that does not return with its node is a lasting impairment by then.
const RETURN_TIME: Duration = Duration::from_secs(11);
/// A task in a crash loop that has run for this long serves again.
const SERVES_AFTER: Duration = Duration::from_secs(10);
/// A new task whose connections wait is listed once it has run for so long.
const STUCK_AFTER: Duration = Duration::from_secs(8);

/// The tasks of a crash loop run for moments, which must not change its severity each time.
pub(super) fn is_down(report: &mut Report<'_>, service: &Service, all_crash: bool) -> bool {
    let state = report.state;
    let mut serving = state
        .tasks_of(service.id)
        .filter(|task| state.serving(task) != Serving::No);
    !serving.any(|task| {
        let since = state.times(task.id).running;
        !all_crash || since.is_some_and(|at| report.has_come(at.after(SERVES_AFTER)))
    })
}

/// Runs after the rules that know a more specific cause.
pub(super) fn examine(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    let state = report.state;
    if report_unserved_ports(report, service) {
        return;
    }

    let mut impaired = None;
    for task in state.tasks_of(service.id) {
        let serving = state.serving(task);
        if serving == Serving::No || state.has_stopped_listening(service, task) {
            continue;
        }
        let impairment = match (serving, incomplete_return(report, task)) {
            (Serving::Impaired(impairment), None) => impairment,
            (Serving::Impaired(impairment), _) if is_listed(report, impairment) => impairment,
            (_, Some(since)) => Impairment {
                cause: Cause::Returning,
                since,
            },
            (_, None) => return,
        };
        impaired = Some((task, impairment));
    }
    let Some((task, impairment)) = impaired else {
        return outage(report, service, slots);
    };

    if is_listed(report, impairment) {
        let host = task.node.map(|node| state.host(node)).unwrap_or_default();
        let cause = format!(
            "requests may fail: {} {}",
            task_name(service, task),
            impairment.describe(&host)
        );
        let is_reachable = state
            .tasks_of(service.id)
            .any(|task| state.serving(task).is_reachable());
        report
            .add(kind::SERVICE_IMPAIRED, Subject::Service(service), &cause)
            .critical_if(!is_reachable)
            .since(impairment.since)
            .advise(
                &format!("repair {host}, or let the service run on another node"),
                "",
            );
    }
}

/// Reports a service whose tasks have stopped accepting connections. One that still listens may only be overloaded.
fn report_unserved_ports(report: &mut Report<'_>, service: &Service) -> bool {
    let state = report.state;
    let serving = || {
        state
            .tasks_of(service.id)
            .filter(|task| state.serving(task) != Serving::No)
    };
    let is_stuck_for_long = |report: &mut Report<'_>, task: &Task| {
        task_condition(task).is_stuck
            && state
                .times(task.id)
                .running
                .is_some_and(|at| report.has_come(at.after(STUCK_AFTER)))
    };
    if report.has_critical_problem() || serving().next().is_none() {
        return false;
    }
    if !serving().all(|task| task.has_stopped_accepting() || is_stuck_for_long(report, task)) {
        let has_replica =
            serving().any(|task| state.serving(task) == Serving::Yes && task.accepts_connections());
        let Some(task) = serving().find(|task| has_replica && task.has_stopped_accepting()) else {
            return false;
        };
        let cause = format!(
            "{} no longer serves its published ports, so other tasks get its connections",
            task_name(service, task)
        );
        report
            .add(kind::SERVICE_IMPAIRED, Subject::Service(service), &cause)
            .critical_if(false)
            .advise(
                "a health check would restart it; to find the cause",
                &format!("skep service logs {}", service.spec.name),
            );
        return true;
    }

    let are_closed = serving().all(|task| task_condition(task).has_closed_ports);
    let (kind, cause) = match are_closed {
        true => (
            kind::SERVICE_DOWN,
            "its tasks run, but no longer listen on a published port",
        ),
        false => (
            kind::SERVICE_IMPAIRED,
            "its tasks hang or are overloaded: connections wait to be served",
        ),
    };
    report
        .add(kind, Subject::Service(service), cause)
        .critical_if(are_closed)
        .advise(
            "a health check would restart them; to find the cause",
            &format!("skep service logs {}", service.spec.name),
        );
    true
}

fn is_listed(report: &mut Report<'_>, impairment: Impairment) -> bool {
    matches!(impairment.cause, Cause::Unsteady | Cause::Returning)
        || report.has_come(impairment.lasting_at())
}

/// Returns when the node of a task came back, if its daemon or its paths have yet to follow. A link that works for a
/// moment does not end an outage.
fn incomplete_return(report: &mut Report<'_>, task: &Task) -> Option<ClusterTime> {
    let state = report.state;
    let node = state
        .node(task.node?)
        .filter(|_| !task.attachments.is_empty())?;
    let changed = node.status.since;
    let returned = if state.is_down(node.id) {
        state
            .serving_since(node.id)
            .filter(|since| *since > changed.after(PLAN_GRACE))?
    } else {
        lacks_paths(state, node).then_some(changed)?
    };
    (!report.has_come(returned.after(RETURN_TIME))).then_some(returned)
}

/// Reports a service that has served, and has no task that does now.
fn outage(report: &mut Report<'_>, service: &Service, slots: &[SlotTasks<'_>]) {
    let state = report.state;
    let last = state
        .tasks_of(service.id)
        .filter_map(|task| Some((served_until(state, task)?, task)));
    let Some(next) = slots.iter().find_map(|slot| slot.current) else {
        return;
    };
    let last = last.max_by_key(|(until, _)| *until);
    let since = match last {
        // Periodic work pauses between its runs.
        Some((_, last))
            if attempt::succeeded(state, service, last) && !attempt::is_server(service, last) =>
        {
            return;
        }
        Some((since, _)) => since,
        None if has_deleted_predecessor(report, service, next) => next.created,
        None => match waited_since(state, service) {
            Some(since) => since,
            None => return,
        },
    };

    // The outage began when the node first went down, and has had its grace.
    let is_repeated = last.and_then(|(_, task)| task.node).is_some_and(|node| {
        state.is_down(node)
            && state
                .condition(node)
                .is_some_and(|condition| condition.unsteady.is_some())
    });
    if !report.has_critical_problem() && (is_repeated || report.has_come(since.after(OUTAGE_GRACE)))
    {
        let name = task_name(service, next);
        let explanation = why::explain(state, next, Conditions::without_leader(report.facts.now));
        let reason = if state.has_stopped_listening(service, next) {
            CLOSED_PORTS
        } else {
            &explanation.reason
        };
        let cause = format!("none of its tasks serves; {name}: {reason}");
        report
            .add(kind::SERVICE_DOWN, Subject::Service(service), &cause)
            .critical_if(true)
            .advise("for details", &format!("skep task why {name}"));
    }
    report.backdate(since);
}

/// Returns since when a service has waited for a node that is up now. Its problem lasts until a task serves.
fn waited_since(state: &State, service: &Service) -> Option<ClusterTime> {
    let waited = state.tasks_of(service.id).filter(|task| {
        let node = task.node.and_then(|id| state.node(id));
        task.desired < TaskState::Remove
            && node.is_some_and(|node| !state.is_down(node.id) && node.status.since > task.created)
    });
    waited.map(|task| task.created).min()
}

/// With a task history limit of 0, only the age of a server's task shows that it is not the first of its service.
fn has_deleted_predecessor(report: &Report<'_>, service: &Service, task: &Task) -> bool {
    let created = report.facts.wall_at(task.created).unix_millis();
    let delay = Duration::from_millis(created.saturating_sub(service.created.unix_millis()));
    report
        .state
        .cluster()
        .is_some_and(|cluster| cluster.spec.task_history == 0)
        && attempt::is_server(service, task)
        && delay > OUTAGE_GRACE
}

/// Returns when a task that does not serve stopped doing so, unless it never ran or was scaled away.
fn served_until(state: &State, task: &Task) -> Option<ClusterTime> {
    let times = state.times(task.id);
    times.running.filter(|_| task.desired < TaskState::Remove)?;
    let node = state.node(task.node?).filter(|node| state.is_down(node.id));
    let ends = [
        times.stopping,
        times.ended,
        state
            .unreported_exit(task)
            .or(node.map(|node| node.status.since)),
    ];
    ends.into_iter().flatten().min()
}

//! Finds a drain that keeps a task because its replacement does not work. Pure.

use std::collections::BTreeSet;

use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};

use super::kind;
use super::report::{Report, Subject, task_name};
use super::slots::LOOP_EXITS;
use crate::plan::attempt;
use crate::state::listening::PortState;

pub(super) fn stalled(report: &mut Report<'_>) {
    let state = report.state;
    let mut listed = BTreeSet::new();
    for (id, slot) in state.all_doubled() {
        let wanted = || {
            state
                .tasks_in(id, slot)
                .filter(|task| task.desired <= TaskState::Running)
        };
        let old = wanted().find(|task| state.is_draining(task) && state.gives_way(task));
        let new = wanted().find(|task| !state.gives_way(task));
        let (Some(service), Some(old), Some(new)) = (state.service(id), old, new) else {
            continue;
        };
        let Some(fault) = fault(report, service, new).filter(|_| listed.insert(id)) else {
            continue;
        };

        let host = old.node.map(|node| state.host(node)).unwrap_or_default();
        let name = task_name(service, old);
        let cause = format!("{name} stays on {host}, because its replacement {fault}");
        let advice = format!(
            "if it waits for a lock of the old task, drain {host} with --force; to see its output"
        );
        let command = format!("skep service logs --tail 20 {}", service.spec.name);
        report
            .add(kind::DRAIN_STALLED, Subject::Service(service), &cause)
            .advise(&advice, &command);
    }
}

fn fault(report: &mut Report<'_>, service: &Service, new: &Task) -> Option<&'static str> {
    let state = report.state;
    let restarts = state.restarts(service.id, new.slot);
    let failed = restarts.map_or(0, |it| usize::try_from(it.failed).unwrap_or(usize::MAX));
    let running = state
        .times(new.id)
        .running
        .filter(|_| !new.status.state.ended());
    let is_stable = running.is_some_and(|at| report.has_come(at.after(attempt::monitor(service))));
    if new.start_at.is_some() && failed >= LOOP_EXITS && !is_stable {
        return Some("keeps failing");
    }

    if report.facts.proxies.is_overdue(state, service, new.id) {
        return Some("does not listen on the port of its route");
    }
    let wait = state.port_wait(service, new)?;
    (wait.ports != PortState::Unchecked && report.has_come(wait.end()))
        .then_some("does not serve its published ports")
}

//! Whether a node and the services are as they were before its turn. Pure.

use std::collections::BTreeMap;

use skep_proto::host_problem::HostProblem;
use skep_proto::ids::ServiceId;
use skep_proto::node::{Node, NodeState};
use skep_proto::spec::RestartCondition;

use crate::decision::Observations;
use crate::plan::costs::serving_slots;
use crate::plan::{SessionState, task_counts};
use crate::state::{State, Stop, Turn};

/// With more services, a turn records only those on its node, so that it fits a log entry.
const MAX_SERVICES: usize = 10_000;

/// Counts the slots that have to serve again. A service on other nodes counts too, because it may fail without its database.
pub(super) fn served(state: &State, turn: &Turn) -> BTreeMap<ServiceId, u32> {
    let mut counts = BTreeMap::new();
    if turn.stop != Stop::Reboot {
        return counts;
    }

    let records_all = state.services().nth(MAX_SERVICES).is_none();
    for service in state
        .services()
        .filter(|service| !service.spec.mode.is_job())
    {
        // The user has accepted that the tasks here do not come back.
        let restarts = service.spec.task.restart.condition != RestartCondition::None;
        if records_all
            || state
                .tasks_of(service.id)
                .any(|task| task.node == Some(turn.node))
        {
            counts.insert(
                service.id,
                serving_slots(state, service.id, &|node| restarts || node != turn.node),
            );
        }
    }
    counts
}

/// Returns the first thing that has yet to recover.
pub(super) fn lack(state: &State, observed: &Observations, turn: &Turn) -> Option<String> {
    let node = state.node(turn.node)?;
    if let Some(fault) = fault(observed, node) {
        return Some(format!("node {} {fault}", node.description.hostname));
    }

    turn.served.iter().find_map(|(id, before)| {
        let service = state.service(*id).filter(|service| service.removed.is_none())?;
        let expected = task_counts(state, service).desired.min(*before);
        let serving = serving_slots(state, *id, &|_| true);
        let name = &service.spec.name;
        (serving < expected).then(|| {
            format!("service {name} runs {serving} of the {expected} tasks that it ran before; see: skep service ps {name}")
        })
    })
}

fn fault(observed: &Observations, node: &Node) -> Option<String> {
    if node.status.state != NodeState::Up {
        return Some(format!("is {}", node.status.state));
    }
    let session = observed
        .liveness
        .nodes
        .get(&node.id)
        .map(|live| live.session);
    if session.is_some_and(|session| session != SessionState::Open)
        || observed.unresponsive.contains_key(&node.id)
        || observed.shutting_down.contains(&node.id)
    {
        return Some("has no working session with the leader".to_owned());
    }
    if node.manages() && !observed.voters.reachable.contains(&node.id) {
        return Some("is a manager that the leader does not reach".to_owned());
    }

    let about = &node.description;
    let containers = HostProblem::read(&about.labels)
        .remove(&HostProblem::Containers)
        .unwrap_or_default();
    let faults = [&about.disk_fault, &about.network.fault, &containers];
    faults
        .into_iter()
        .find(|fault| !fault.is_empty())
        .map(|fault| format!("reports: {fault}"))
}

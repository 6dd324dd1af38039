//! The rule for a node that runs out of memory. Pure.

use skep_proto::node::Node;
use skep_proto::service::Service;

use super::kind;
use super::report::{Report, Subject};
use crate::state::State;

pub(super) fn examine(report: &mut Report<'_>, node: &Node) {
    let state = report.state;
    let probes = report.facts.probes.get(&node.id);
    let Some(pressure) = probes.and_then(|probes| probes.memory.as_ref()) else {
        return;
    };

    let mut cause = if pressure.killed.is_empty() {
        "little memory is left".to_owned()
    } else {
        format!(
            "it ran out of memory, and killed processes of {}",
            owner(state, &pressure.killed)
        )
    };
    if !pressure.grown.is_empty() {
        cause += &format!("; {} grew the most", owner(state, &pressure.grown));
    }

    let suspect = if pressure.grown.is_empty() {
        &pressure.killed
    } else {
        &pressure.grown
    };
    let command = service_of(state, suspect).map(|service| {
        format!(
            "skep service update --limit-memory SIZE {}",
            service.spec.name
        )
    });
    report
        .add(kind::MEMORY_PRESSURE, Subject::Node(node), &cause)
        .advise(
            "protect important services with --reserve-memory, and limit the one that grows",
            &command.unwrap_or_default(),
        );
}

fn service_of<'a>(state: &'a State, container: &str) -> Option<&'a Service> {
    let task = state.task(container.parse().ok()?)?;
    state.service(task.service).map(AsRef::as_ref)
}

fn owner(state: &State, container: &str) -> String {
    match service_of(state, container) {
        Some(service) => format!("service {}", service.spec.name),
        None if container.contains('/') => "a build".to_owned(),
        None => format!("container {container:.12}"),
    }
}

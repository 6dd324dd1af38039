//! Finds the problems that follow from another one, so that views can show them beneath it. Pure.

use std::collections::BTreeMap;

use skep_proto::ids::NodeId;
use skep_proto::task::TaskState;

use super::kind::{self, Kind};
use crate::state::{Problem, Serving, Severity, State};

/// What keeps the tasks of a node from serving.
const OF_NODE: &[Kind] = &[
    kind::NODE_DOWN,
    kind::NODE_UNRESPONSIVE,
    kind::NODE_UNSTEADY,
    kind::PEERS_UNREACHABLE,
];
/// What that does to a service.
const OF_SERVICE: &[Kind] = &[
    kind::VOLUME_WAIT,
    kind::REPLICAS_MISSING,
    kind::SERVICE_DOWN,
    kind::SERVICE_IMPAIRED,
];

fn is_among(problem: &Problem, kinds: &[Kind]) -> bool {
    kinds.iter().any(|kind| kind.name == problem.key.name)
}

/// Returns for each of the sorted `problems` the position of its first cause, if it has one.
pub(crate) fn causes(state: &State, problems: &[Problem]) -> Vec<Option<usize>> {
    // The worst problem of each object that can have effects.
    let mut worst = BTreeMap::new();
    for (position, problem) in problems.iter().enumerate() {
        let stops_service =
            problem.key.object_type == "service" && problem.severity == Severity::Critical;
        if stops_service || is_among(problem, OF_NODE) {
            worst
                .entry(problem.key.object_id.as_str())
                .or_insert(position);
        }
    }

    let direct = |position: usize| {
        let problem = problems.get(position)?;
        let cause = if is_among(
            problem,
            &[
                kind::MANAGER_UNREACHABLE,
                kind::NO_BACKENDS,
                kind::SITE_FAILING,
            ],
        ) {
            worst.get(problem.key.object_id.as_str())
        } else {
            faulty_nodes(state, problem)
                .iter()
                .find_map(|node| worst.get(node.to_string().as_str()))
        };
        cause.copied().filter(|cause| *cause != position)
    };
    let first = |position| std::iter::successors(direct(position), |cause| direct(*cause)).last();
    (0..problems.len()).map(first).collect()
}

/// Returns the nodes that may be to blame for a problem of another object.
fn faulty_nodes(state: &State, problem: &Problem) -> Vec<NodeId> {
    let id = &problem.key.object_id;
    let is_isolated = |node: &NodeId| state.is_isolated(*node);

    if is_among(problem, OF_SERVICE)
        && let Ok(service) = id.parse()
    {
        let running = state
            .tasks_of(service)
            .filter(|task| task.status.state == TaskState::Running);
        let struck = running.filter(|task| state.serving(task) != Serving::Yes);
        return struck.filter_map(|task| task.node).collect();
    }
    if is_among(problem, &[kind::PEERS_UNREACHABLE])
        && let Some(node) = id
            .parse()
            .ok()
            .filter(|node| !is_isolated(node))
            .and_then(|node| state.node(node))
    {
        return node
            .description
            .network
            .unreachable
            .iter()
            .copied()
            .filter(is_isolated)
            .collect();
    }
    Vec::new()
}

//! Finds the nodes from which a new task could not reach the tasks of a silent node. Pure.
//!
//! A node that gets no views learns new addresses from its tunnels, but accepts packets only from the nodes of its last view.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};
use skep_proto::time::ClusterTime;

use super::{LastHeard, node_loss};
use crate::state::{Serving, State};

/// The leader knows this long after a node is down whether it serves, and whether its standby process works.
const DECIDED_AFTER: Duration = Duration::from_secs(6);
/// By then, a silent node's tasks without data have been replaced on other nodes.
const MAX_WAIT: Duration = Duration::from_secs(90);

/// Whether `node` may be missing from a view of `network` that was sent at `time`.
fn may_be_unknown(state: &State, node: &Node, network: NetworkId, time: ClusterTime) -> bool {
    let Some(spec) = state.network(network).map(|network| &network.spec) else {
        return false;
    };
    let has_all_nodes =
        state.encryption().stage.has_full_mesh() || state.uses_ingress() && !spec.encrypted;
    if spec.ingress || has_all_nodes && node.status.since <= time {
        return false;
    }

    // A task that has ended has lost its attachments.
    !state.tasks_on(node.id).any(|task| {
        let times = state.times(task.id);
        times.running.is_some_and(|at| at <= time)
            && times.ended.is_none_or(|at| at > time)
            && networks(state, task).any(|used| used == network)
    })
}

fn networks<'a>(state: &'a State, task: &Task) -> impl Iterator<Item = NetworkId> + use<'a> {
    let spec = state.template(task.service, task.template);
    spec.into_iter()
        .flat_map(|spec| &spec.networks)
        .map(|used| used.network)
}

fn runs(task: &Task) -> bool {
    task.desired <= TaskState::Running && task.status.state == TaskState::Running
}

/// Whether a silent node learns new addresses. That takes a standby process that runs.
fn learns(state: &State, node: NodeId) -> bool {
    state
        .condition(node)
        .is_none_or(|condition| !condition.is_stalled)
}

/// Returns the services other than `client` that have backends on `network` only on silent nodes. Each comes with the
/// start of the silence, or with `None` if one of these nodes learns nothing.
fn silent_services<'a>(
    state: &'a State,
    client: &Service,
    network: NetworkId,
) -> Vec<(&'a str, Option<ClusterTime>)> {
    let peers = state
        .services_on(network)
        .filter(|peer| peer.id != client.id && !peer.spec.mode.is_job());
    let silent = peers.filter_map(|peer| {
        let backends = state
            .tasks_of(peer.id)
            .filter(|task| state.serving(task) != Serving::No);
        let times: Option<Vec<_>> = backends
            .map(|task| Some(learns(state, task.node?).then_some(state.serving_since(task.node?)?)))
            .collect();
        Some((peer.spec.name.as_str(), times?.into_iter().min()?))
    });
    silent.collect()
}

/// Returns each node on which a task of `service` may not reach another service, with the name of that service.
fn blocked<'a>(state: &'a State, service: &Service) -> Vec<(NodeId, &'a str)> {
    let mut found = Vec::new();
    if state.serving_nodes().next().is_none() {
        return found;
    }

    for used in &service.spec.task.networks {
        for (name, since) in silent_services(state, service, used.network) {
            let up = state
                .nodes()
                .filter(|node| node.status.state == NodeState::Up);
            let unknown = up.filter(|node| {
                since.is_none_or(|since| may_be_unknown(state, node, used.network, since))
            });
            found.extend(unknown.map(|node| (node.id, name)));
        }
    }
    found
}

/// Returns the nodes that take a task of `service` only if no other fits.
pub(super) fn avoided(state: &State, service: &Service) -> BTreeSet<NodeId> {
    blocked(state, service)
        .into_iter()
        .map(|(node, _)| node)
        .collect()
}

/// Returns why an update must not replace a working task: its successor may not reach what the task still does.
pub(super) fn obstacle(state: &State, service: &Service, old: &Task) -> Option<String> {
    let mut found = blocked(state, service);
    found.retain(|(node, _)| old.node == Some(*node));
    describe(state, service, found)
}

/// Returns why the tasks that have started during a silence may not work, and until when a rollout waits for that to end.
pub(super) fn doubt(state: &State, service: &Service) -> Option<(String, ClusterTime)> {
    let silent_since = state.serving_nodes().map(|(_, since)| since).min()?;
    let mut found = blocked(state, service);
    let nodes = BTreeSet::from_iter(found.iter().map(|(node, _)| *node));

    // A node falls silent some time before it counts as down.
    let started = state.tasks_of(service.id).filter_map(|task| {
        let (node, at) = (task.node?, state.times(task.id).running?);
        let is_new = runs(task) && at.after(DECIDED_AFTER) > silent_since;
        (is_new && nodes.contains(&node)).then_some((node, at))
    });
    let (nodes, times): (BTreeSet<_>, BTreeSet<_>) = started.unzip();
    found.retain(|(node, _)| nodes.contains(node));
    Some((
        describe(state, service, found)?,
        times.last()?.after(MAX_WAIT),
    ))
}

/// Warns before tasks are placed.
pub(crate) fn warning(state: &State, service: &Service) -> Option<String> {
    describe(state, service, blocked(state, service))
}

/// Warns of the nodes that have got tasks. The silence may have begun during the rollout.
pub(super) fn final_warning(state: &State, service: &Service) -> Option<String> {
    let mut found = blocked(state, service);
    found.retain(|(node, _)| {
        state
            .tasks_on(*node)
            .any(|task| task.service == service.id && runs(task))
    });
    describe(state, service, found).or_else(|| {
        let is_lost = |peer: &&Service| {
            state
                .tasks_of(peer.id)
                .all(|task| state.serving(task) == Serving::No)
        };
        state.down_nodes().find_map(|node| {
            let peer = peers_on(state, service, node.id).find(is_lost)?;
            Some(format!(
                "new tasks cannot reach {}, because its node {} is down; see: skep status",
                peer.spec.name,
                state.host(node.id)
            ))
        })
    })
}

/// Returns the other services that were last seen running on `node`, on a network of `service`.
fn peers_on<'a>(
    state: &'a State,
    service: &'a Service,
    node: NodeId,
) -> impl Iterator<Item = &'a Service> {
    let is_shared = |network| {
        service
            .spec
            .task
            .networks
            .iter()
            .any(|used| used.network == network)
    };
    let tasks = state.tasks_on(node).filter(move |task| {
        task.service != service.id
            && task.status.state == TaskState::Running
            && task.desired < TaskState::Remove
            && networks(state, task).any(is_shared)
    });
    tasks
        .filter_map(|task| state.service(task.service))
        .map(AsRef::as_ref)
        .filter(|peer| !peer.spec.mode.is_job())
}

/// Whether the only node of a peer has just fallen silent, so that [`final_warning`] cannot be known yet.
pub(super) fn is_undecided(
    state: &State,
    service: &Service,
    heard: &LastHeard,
    now: ClusterTime,
) -> bool {
    let period = node_loss::period(state);
    let window = period.div_f32(2.0)..period.saturating_add(DECIDED_AFTER);
    let mut silent = heard
        .0
        .iter()
        .filter(|(_, at)| window.contains(&now.since(**at)));
    silent.any(|(node, _)| {
        peers_on(state, service, *node).any(|peer| {
            state
                .tasks_of(peer.id)
                .all(|task| task.node == Some(*node) || state.serving(task) == Serving::No)
        })
    })
}

fn describe(state: &State, service: &Service, blocked: Vec<(NodeId, &str)>) -> Option<String> {
    let (nodes, names): (BTreeSet<_>, BTreeSet<_>) = blocked.into_iter().unzip();
    names.first()?;
    Some(format!(
        "new tasks of {} on {} may not reach {} until its node responds again; see: skep status",
        service.spec.name,
        Vec::from_iter(nodes.into_iter().map(|node| state.host(node))).join(", "),
        Vec::from_iter(names).join(", ")
    ))
}

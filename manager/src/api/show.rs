//! Converts objects to API responses, adding names next to the ids.

use std::sync::Arc;

use skep_proto::channel::JoinToken;
use skep_proto::cluster::Cluster;
use skep_proto::image::Image;
use skep_proto::network::Network;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::{Service, Update};
use skep_proto::spec::{Protocol, PublishMode};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;
use skep_proto::wire::WireId;

use super::Control;
use super::rollout::ChangeOutcome;
use crate::leader::LiveState;
use crate::plan::stop::{Conditions, Guard};
use crate::plan::{ServiceSummary, service_summary, shown_counts, why};
use crate::state::{State, VolumeUser};

/// A range of taken ports is reported by its first ones.
const MAX_PROBLEMS: usize = 100;

/// Returns a service with its task counts.
pub(super) fn service(state: &State, service: &Service) -> wire::ServiceEntry {
    service_entry(state, service, Some(service))
}

/// Returns `shown` with the task counts of `counted`.
pub(super) fn service_entry(
    state: &State,
    shown: &Service,
    counted: Option<&Service>,
) -> wire::ServiceEntry {
    let summary = counted.map(|service| shown_counts(state, service));
    wire::ServiceEntry {
        service: Some(wire::Service::from(shown)),
        running: summary.as_ref().map_or(0, |it| it.running),
        desired: summary.as_ref().map_or(0, |it| it.desired),
        completed: summary.and_then(|it| it.completed),
        feature_level: state.cluster().map_or(0, |it| it.feature_level),
    }
}

/// Builds the response to a service update.
pub(super) fn changed(changed: &ChangeOutcome) -> wire::UpdateServiceAnswer {
    let service = &changed.service;
    wire::UpdateServiceAnswer {
        id: service.id.to_bytes(),
        version: service.version,
        warnings: changed.warnings.clone(),
        revision: changed.revision,
        unchanged: changed.unchanged,
        spec: Some(wire::ServiceSpec::from(&*service.spec)),
    }
}

/// Returns a task with its spec and the names of its service and node.
pub(super) fn task(state: &State, guard: &mut Guard<'_>, task: &Task) -> wire::TaskEntry {
    let spec = state.template(task.service, task.template);
    wire::TaskEntry {
        spec: spec.map(|spec| wire::TaskSpec::from(&**spec)),
        ..watched(state, guard, task)
    }
}

/// Returns a task without its spec, for progress snapshots: many are sent per second, and each would repeat the spec
/// for every task. The tasks of one list share a guard, which counts the slots of a service once.
pub(super) fn watched(state: &State, guard: &mut Guard<'_>, task: &Task) -> wire::TaskEntry {
    let node = task.node.and_then(|id| state.node(id));
    let mut shown = wire::Task::from(task);
    if let Some(status) = &mut shown.status {
        status.error = skep_proto::text::without_error_numbers(&status.error);
    }
    let silent = node.filter(|node| node.status.state == NodeState::Down);
    if let (Some(node), Some(status)) = (silent, shown.status.as_mut())
        && !task.status.state.ended()
    {
        // The task's last status is stale, so report the node failure as the reason why it may not be running.
        status.error = format!("its node is down: {}", node.status.message);
    }
    let service = state.service(task.service);
    let delay = guard
        .drain_delay(task)
        .map(|it| format!("the drain waits: it {it}"));
    let note = delay.or_else(|| volume_note(state, task));
    if let Some((status, note)) = shown.status.as_mut().zip(note) {
        let separator = if status.message.is_empty() { "" } else { "; " };
        status.message = format!("{note}{separator}{}", status.message);
    }
    wire::TaskEntry {
        canary: service.is_some_and(|service| is_canary(service, task)),
        task: Some(shown),
        service_name: service.map_or_else(String::new, |it| it.spec.name.clone()),
        node_name: node.map_or_else(String::new, |node| node.description.hostname.clone()),
        ports: own_ports(service, task),
        spec: None,
    }
}

/// Says what keeps a task from starting, or where it has left data behind.
fn volume_note(state: &State, task: &Task) -> Option<String> {
    let names = Some(state.volumes_of(task.id)).filter(|it| !it.is_empty())?;
    if task.status.state < TaskState::Starting {
        return state.volume_delay(task).map(str::to_owned);
    }
    let service = state.service(task.service)?;
    if let Some(newer) = state.newer_volume_of(service, task.slot) {
        return Some(format!(
            "newer data is in {newer}, which the restored service does not mount"
        ));
    }

    let user = VolumeUser::new(&service.spec.name, task.slot);
    names.iter().find_map(|name| {
        let host = state.data_left_by(&user, name)?;
        Some(format!("earlier data of volume {name} is on {host}"))
    })
}

/// Returns the host-mode ports of a running task.
fn own_ports(service: Option<&Arc<Service>>, task: &Task) -> Vec<wire::PortBinding> {
    if task.status.state != TaskState::Running {
        return Vec::new();
    }
    let all = service.into_iter().flat_map(|service| &service.ports);
    let own = all.filter(|binding| binding.mode == PublishMode::Host);
    own.map(wire::PortBinding::from).collect()
}

/// Whether a task is a canary.
fn is_canary(service: &Service, task: &Task) -> bool {
    let update = service.unfinished();
    update.is_some_and(|update| update.canary_of().is_some())
        && task.template == service.template
        && task.desired <= TaskState::Running
}

/// Explains why a task is not running.
pub(super) fn why(
    state: &State,
    pending: &Task,
    conditions: Conditions<'_>,
) -> wire::WhyTaskAnswer {
    let explanation = why::explain(state, pending, conditions);
    let nodes = explanation
        .nodes
        .into_iter()
        .map(|refused| wire::RefusingNode {
            node: refused.node.to_bytes(),
            name: state
                .node(refused.node)
                .map_or_else(String::new, |node| node.description.hostname.clone()),
            refused_by: refused.by,
        });
    wire::WhyTaskAnswer {
        task: Some(task(state, &mut Guard::new(state, conditions), pending)),
        reason: explanation.reason,
        nodes: nodes.collect(),
        changes: explanation.changes,
    }
}

/// Returns a network with its services, or without them if `alone` is set.
pub(super) fn network(state: &State, network: &Network, alone: bool) -> wire::NetworkEntry {
    let services = state
        .users_of_network(network.id)
        .filter(|service| !alone && service.removed.is_none());
    let containers = state.containers_on(network.id).filter(|_| !alone);
    wire::NetworkEntry {
        network: Some(wire::Network::from(network)),
        services: services.map(|service| service.spec.name.clone()).collect(),
        addresses: u32::try_from(state.addresses(network.id).count()).unwrap_or(u32::MAX),
        containers: containers.map(|it| it.as_ref().into()).collect(),
    }
}

/// Builds a progress snapshot of a service and its tasks.
pub(super) fn progress(
    state: &State,
    live: &LiveState,
    it: &Service,
    conditions: Conditions<'_>,
) -> wire::ServiceProgress {
    let summary = service_summary(state, it);
    let mut problems = problems(state, live, it);
    problems.extend(given_up(it, &summary));
    let first = it.unfinished().and_then(Update::waits_for);
    let first = first.into_iter().flat_map(|job| state.tasks_of(job));
    let tasks = state.tasks_of(it.id).chain(first);
    let tasks = tasks.filter(|task| task.desired <= TaskState::Running);
    let mut service = wire::Service::from(it);
    // A watcher gets only the history entries of the current revision and of the update's target.
    let to = it.update.as_ref().map(|update| update.to);
    let of_now = |number: u64| number == it.revision || Some(number) == to;
    service.history.retain(|revision| of_now(revision.number));
    let mut guard = Guard::new(state, conditions);
    wire::ServiceProgress {
        service: Some(service),
        tasks: tasks.map(|each| watched(state, &mut guard, each)).collect(),
        running: summary.running,
        desired: summary.desired,
        converged: summary.converged,
        problems,
        completed: summary.completed,
        outcome: None,
    }
}

/// Describes the tasks of a job that failed and will not be retried.
fn given_up(it: &Service, summary: &ServiceSummary) -> Option<String> {
    let first = summary.given_up.first()?;
    let why = if first.status.error.is_empty() {
        first.status.state.to_string()
    } else {
        first.status.error.clone()
    };
    Some(format!(
        "{} of the job's tasks failed and are not tried again, such as {}.{}: {why}",
        summary.given_up.len(),
        it.spec.name,
        first.slot
    ))
}

/// Lists the problems that make a service unreachable: published ports in use by other programs.
fn problems(state: &State, live: &LiveState, it: &Service) -> Vec<String> {
    let mut problems = Vec::new();
    // A node reports the first port of a range for which it lacks file descriptors.
    let or_limit = match it.ports.len() {
        0 | 1 => "",
        _ => "; if the node's log says so, raise its limit of open files instead",
    };
    for binding in &it.ports {
        if problems.len() >= MAX_PROBLEMS {
            break;
        }
        let protocol = match binding.protocol {
            Protocol::Tcp => "tcp",
            Protocol::Udp => "udp",
        };
        for node in live.port_taken_on(binding.protocol, binding.published) {
            let name = state.node(node).map_or_else(
                || node.to_string(),
                |node| node.description.hostname.clone(),
            );
            problems.push(format!(
                "port {}/{protocol} is taken by another program on {name}: stop that program, or publish \
                 another port{or_limit}",
                binding.published
            ));
        }
    }
    problems
}

/// Returns the join tokens and the addresses of the managers that are not known to be down.
pub(super) fn join_tokens(state: &State, cluster: &Cluster) -> wire::JoinTokensAnswer {
    let reachable = state
        .nodes()
        .filter(|node| node.status.state != NodeState::Down);
    let managers = reachable.filter_map(|node| node.manager.as_ref());
    let token = |secret| JoinToken::new(&cluster.authority.certificate, secret).to_string();
    wire::JoinTokensAnswer {
        worker: token(cluster.tokens.worker),
        manager: token(cluster.tokens.manager),
        managers: managers
            .map(|manager| wire::Address::from(manager.address))
            .collect(),
    }
}

impl Control {
    /// Returns the cluster without its secrets.
    pub(super) fn show_cluster(&self, cluster: &Cluster) -> wire::ClusterEntry {
        wire::ClusterEntry {
            id: cluster.id.to_bytes(),
            version: cluster.version,
            created_ms: cluster.created.unix_millis(),
            spec: Some(wire::ClusterSpec::from(&cluster.spec)),
            root: cluster.authority.certificate.clone(),
            feature_level: cluster.feature_level,
            incarnation: cluster.incarnation,
            leader: Some(self.me.to_bytes()),
            autolock: cluster.unlock.is_some(),
        }
    }

    /// Returns a node with its manager status.
    pub(super) fn show_node(&self, state: &State, node: &Node) -> wire::NodeEntry {
        let running = state
            .tasks_on(node.id)
            .filter(|task| task.status.state == TaskState::Running);
        let mut shown = wire::Node::from(node);
        // Only the leader knows this, and it is not stored.
        if node.status.state == NodeState::Up
            && let Some(why) = self
                .live
                .why_unresponsive(node.id, std::time::Instant::now())
            && let Some(status) = &mut shown.status
        {
            why.text().clone_into(&mut status.message);
        }
        if node.status.state == NodeState::Down
            && state.serving_since(node.id).is_some()
            && let Some(status) = &mut shown.status
        {
            status.message.push_str("; its containers still answer");
        }
        if let Some(turn) = state.turn(node.id).and_then(|turn| turn.status())
            && let Some(status) = &mut shown.status
        {
            if !status.message.is_empty() {
                status.message.push_str("; ");
            }
            status.message.push_str(&turn);
        }
        wire::NodeEntry {
            node: Some(shown),
            leader: node.id == self.me,
            reachable: self.reachable(node),
            running: u32::try_from(running.count()).unwrap_or(u32::MAX),
            rooted: (state.cluster().zip(node.description.roots))
                .map(|(cluster, has)| has == cluster.roots()),
        }
    }

    /// Returns an image with the nodes that have it.
    pub(super) fn show_image(&self, image: &Arc<Image>) -> wire::ImageEntry {
        let holders = self.live.holders(image.digest);
        wire::ImageEntry {
            image: Some(wire::Image::from(&**image)),
            nodes: holders.into_iter().map(WireId::to_bytes).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::{ServiceId, TaskId};
    use skep_proto::spec::{ContainerSpec, ServiceSpec, TaskSpec};

    use super::*;
    use crate::builders;
    use crate::state::{Change, Entry};

    #[test]
    fn snapshots_do_not_repeat_the_spec_for_each_task() {
        let spec = ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new("web")));
        let service = Arc::new(builders::service(ServiceId::new(1), spec));
        let one = Arc::new(builders::task(TaskId::new(2), service.id));
        let mut state = State::default();
        let entry = Entry {
            changes: vec![
                Change::PutService(service.clone()),
                Change::PutTask(one.clone()),
            ],
            ..Entry::default()
        };
        assert!(state.apply(1, &entry).is_fully_applied());
        assert!(
            task(
                &state,
                &mut Guard::new(&state, Conditions::without_leader(state.time())),
                &one
            )
            .spec
            .is_some()
        );
        let conditions = Conditions::without_leader(state.time());
        let snapshot = progress(&state, &LiveState::default(), &service, conditions);
        let shown: Vec<_> = snapshot.tasks.iter().map(|it| &it.service_name).collect();
        assert_eq!(shown, ["web"]);
        assert!(snapshot.tasks.iter().all(|it| it.spec.is_none()));
    }
}

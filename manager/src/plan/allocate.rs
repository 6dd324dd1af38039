//! Allocates node numbers, addresses and ports to objects that lack them. Pure.
//!
//! Nothing is released here: a resource is free as soon as no object references it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::ids::{NetworkId, NodeId, ServiceId};
use skep_proto::network::{NetworkSpec, Predefined};
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::PublishMode;
use skep_proto::task::{Attachment, Task, TaskState, TaskStatus};

use super::draft::Draft;
use super::{address, pool, ports};
use crate::state::{ApplyError, Change, needs_vips};

/// Name of the network that carries published ports.
const INGRESS: &str = "ingress";

pub(super) fn allocate_all(draft: &mut Draft<'_>) {
    make_ingress(draft);
    number_nodes(draft);
    // Networks without a free address, so that later allocations need not search them.
    let mut used_up: BTreeSet<NetworkId> = BTreeSet::new();
    // Releasing a resource does not mark the services that wait for it.
    let mut services = draft.service_ids();
    services.extend(draft.state.lacking());
    let mut blocked = BTreeMap::new();
    for id in services {
        if let Err(reason) = allocate_service(draft, id, &mut used_up) {
            blocked.insert(id, reason);
        }
    }
    allocate_tasks(draft, &blocked, &mut used_up);
}

fn make_ingress(draft: &mut Draft<'_>) {
    let is_wanted = draft
        .state
        .cluster()
        .is_some_and(|it| !it.spec.ingress_removed);
    if draft.state.ingress().is_some() || !is_wanted {
        return;
    }
    let spec = NetworkSpec {
        name: INGRESS.to_owned(),
        labels: BTreeMap::new(),
        internal: false,
        attachable: false,
        ingress: true,
        subnet: None,
        gateway: None,
        mtu: None,
        ip_range: None,
        encrypted: false,
    };
    let id = draft.ids.network();
    // If no subnet is free, every pass tries again.
    if let Ok(network) = pool::new_network(&draft.state, id, spec, draft.wall) {
        draft.change(Change::PutNetwork(Arc::new(network)));
    }
}

/// Gives every node a small number and an address on the ingress network.
fn number_nodes(draft: &mut Draft<'_>) {
    let bare: Vec<NodeId> = draft.state.unnumbered_nodes().map(|node| node.id).collect();
    for id in bare {
        let (Some(node), Some(number)) = (draft.state.node(id).cloned(), free_number(draft)) else {
            continue;
        };
        draft.change(Change::PutNode(Arc::new(Node {
            number,
            ..Node::clone(&node)
        })));
    }
    let Some(ingress) = draft.state.ingress().map(|network| network.id) else {
        return;
    };
    let ungiven: Vec<NodeId> = draft.state.nodes_without_gateway().collect();
    for node in ungiven {
        let Some(address) = address::free(&draft.state, ingress) else {
            break;
        };
        draft.change(Change::GaveIngress { node, address });
    }
}

fn free_number(draft: &Draft<'_>) -> Option<u16> {
    let begin = draft.state.meta().last_number.checked_add(1).unwrap_or(1);
    let free = |number: &u16| draft.state.node_numbered(*number).is_none();
    (begin..=u16::MAX).chain(1..begin).find(free)
}

/// Fails with the reason why the service's new tasks have to wait.
fn allocate_service(
    draft: &mut Draft<'_>,
    id: ServiceId,
    used_up: &mut BTreeSet<NetworkId>,
) -> Result<(), String> {
    let Some(old) = draft
        .state
        .service(id)
        .filter(|it| it.removed.is_none())
        .cloned()
    else {
        return Ok(());
    };
    let mut service = Service::clone(&old);
    // An earlier VIP is released by the service's next revision, not
    // here.
    let has_one = needs_vips(&old.spec);
    if let Some(spec) = old.templates.get(&old.template).filter(|_| has_one) {
        for used in &spec.networks {
            // A finished pre-update job may outlive its networks.
            let there = draft.state.network(used.network).is_some();
            let given = service.vips.contains_key(&used.network);
            if !there || given || used_up.contains(&used.network) {
                continue;
            }
            match address::free(&draft.state, used.network) {
                Some(vip) => {
                    service.vips.insert(used.network, vip);
                }
                None => {
                    used_up.insert(used.network);
                }
            }
        }
    }
    service.ports = ports::bind(&draft.state, &old);
    if service.vips == old.vips && service.ports == old.ports {
        return Ok(());
    }
    match draft.attempt(Change::PutService(Arc::new(service))) {
        Ok(()) => Ok(()),
        Err(ApplyError::TooLong { most: max, .. }) => Err(format!(
            "cannot save the ports and VIPs of the service: it would be larger than {max} bytes; make it smaller, \
             or upgrade all managers"
        )),
        Err(_) => {
            draft.incomplete = true;
            Ok(())
        }
    }
}

fn allocate_tasks(
    draft: &mut Draft<'_>,
    blocked: &BTreeMap<ServiceId, String>,
    used_up: &mut BTreeSet<NetworkId>,
) {
    let mut networks_by_spec = BTreeMap::new();
    let new = draft
        .state
        .pending()
        .filter(|task| task.status.state == TaskState::New);
    let new: Vec<Arc<Task>> = new.cloned().collect();
    for task in new {
        if draft.full_for(task.id) {
            continue;
        }
        if let Some(reason) = blocked.get(&task.service) {
            hold(draft, &task, reason);
            continue;
        }
        let networks = networks_by_spec.entry((task.service, task.template));
        let Some(networks) = networks.or_insert_with(|| networks_of(draft, &task)) else {
            continue;
        };
        match addresses(draft, networks, used_up) {
            Ok(attachments) => {
                let status = TaskStatus::of(TaskState::Pending, draft.wall);
                let task = Task {
                    attachments,
                    status,
                    ..Task::clone(&task)
                };
                draft.change(Change::PutTask(Arc::new(task)));
            }
            Err(network) => {
                let found = draft.state.network(network);
                let name = found.map_or_else(|| network.to_string(), |it| it.spec.name.clone());
                hold(
                    draft,
                    &task,
                    &format!("no free address on network \"{name}\""),
                );
            }
        }
    }
}

/// Leaves a task new, with the reason as its error.
fn hold(draft: &mut Draft<'_>, task: &Task, reason: &str) {
    if task.status.error != reason {
        let mut status = TaskStatus::of(TaskState::New, draft.wall);
        reason.clone_into(&mut status.error);
        draft.change(Change::Observed {
            task: task.id,
            status,
        });
    }
}

/// Returns the networks of the task's spec, plus ingress if its service has a port there or a route. Returns `None` while
/// the service, its template or the ingress network is missing.
fn networks_of(draft: &Draft<'_>, task: &Task) -> Option<Vec<NetworkId>> {
    let service = draft.state.service(task.service)?;
    let spec = service.templates.get(&task.template)?;
    let mut networks: Vec<NetworkId> = spec.networks.iter().map(|used| used.network).collect();
    networks.retain(|network| Predefined::of(*network).is_none());
    if service
        .spec
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Ingress)
        || spec.predefined_network().is_none()
            && !crate::plan::routes::requested(&draft.state, &service.spec).is_empty()
    {
        networks.push(draft.state.ingress()?.id);
    }
    Some(networks)
}

/// Picks an address on each network, or returns the network that has none free.
fn addresses(
    draft: &Draft<'_>,
    networks: &[NetworkId],
    used_up: &mut BTreeSet<NetworkId>,
) -> Result<Vec<Attachment>, NetworkId> {
    if let Some(network) = networks.iter().find(|it| used_up.contains(it)) {
        return Err(*network);
    }
    let mut given: Vec<Attachment> = Vec::new();
    for network in networks {
        let chosen: Vec<Ipv4Addr> = given
            .iter()
            .filter(|other| other.network == *network)
            .map(|other| other.address)
            .collect();
        let Some(address) = address::free_beside(&draft.state, *network, &chosen) else {
            if chosen.is_empty() {
                used_up.insert(*network);
            }
            return Err(*network);
        };
        given.push(Attachment {
            network: *network,
            address,
        });
    }
    Ok(given)
}

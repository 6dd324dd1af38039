//! Compares the published ports and the routes with what the firewalls of the nodes close. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::firewall::{InputFilter, port_text};
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::spec::{PortSpec, Protocol, PublishMode, ServiceSpec};

use super::routes::{runs_proxy, served};
use crate::state::{ServicePort, State};

/// The number of ports that one command opens.
const MAX_OPENED: usize = 4;

/// The firewalls of the nodes that have one.
pub(crate) type Firewalls = BTreeMap<NodeId, Arc<InputFilter>>;
pub(crate) type Ports = BTreeSet<(Protocol, u16)>;

/// Whether IPv4 clients of other machines are meant to reach a port.
fn is_for_others(port: &PortSpec) -> bool {
    port.address
        .is_none_or(|address| address.is_ipv4() && !address.is_loopback())
}

fn is_open_on(state: &State, port: ServicePort, node: NodeId) -> bool {
    let Some(service) = state.service(port.service) else {
        return false;
    };
    let is_it = |spec: &&PortSpec| {
        spec.protocol == port.protocol && spec.published.is_none_or(|given| given == port.published)
    };
    let mut specs = service.spec.ports.iter().filter(is_it);
    specs.any(|spec| {
        let has_task = || {
            let mut tasks = state.tasks_of(service.id);
            tasks.any(|task| task.node == Some(node) && !task.status.state.ended())
        };
        is_for_others(spec) && (spec.mode == PublishMode::Ingress || has_task())
    })
}

/// Returns the ports of the proxy on a node that it blocks, if they serve a route of a service that `is_meant`.
fn blocked_routes(
    state: &State,
    node: &Node,
    filter: &InputFilter,
    is_meant: &dyn Fn(&ServiceSpec) -> bool,
) -> Ports {
    let [http, https] = state.route_settings().ports;
    let is_blocked = |port: &u16| filter.tcp.blocked.contains(*port);
    if !runs_proxy(state, node) || ![http, https].iter().any(is_blocked) {
        return Ports::new();
    }
    let served = served(state);
    let routes = served
        .routes
        .iter()
        .filter(|(service, _)| is_meant(&service.spec));
    let ports = routes.map(|(_, route)| if route.tls.is_some() { https } else { http });
    ports
        .filter(is_blocked)
        .map(|port| (Protocol::Tcp, port))
        .collect()
}

/// The ports of a node on which the cluster and its firewall disagree.
#[derive(Default)]
pub(crate) struct Conflicts {
    /// The firewall blocks them.
    pub(crate) blocked: Ports,
    /// They are open to clients that the firewall would drop.
    pub(crate) unfiltered: Ports,
}

pub(crate) fn conflicts(state: &State, node: &Node, filter: &InputFilter) -> Conflicts {
    let mut found = Conflicts {
        blocked: blocked_routes(state, node, filter, &|_| true),
        ..Conflicts::default()
    };
    for port in state.service_ports() {
        let closed = filter.of(port.protocol);
        let (closed, list) = if state.is_filtered(port) {
            (&closed.blocked, &mut found.blocked)
        } else {
            (&closed.restricted, &mut found.unfiltered)
        };
        if closed.contains(port.published) && is_open_on(state, port, node.id) {
            list.insert((port.protocol, port.published));
        }
    }
    found
}

/// Returns the command that opens the first few of `ports`.
pub(crate) fn command_to_open(filter: &InputFilter, ports: &Ports) -> String {
    filter.command_to_open(&Vec::from_iter(ports.iter().copied().take(MAX_OPENED)))
}

/// Returns a warning for each command that opens ports of a service that has just been stored.
pub(crate) fn warnings(state: &State, firewalls: &Firewalls, spec: &ServiceSpec) -> Vec<String> {
    let service = state.service_named(&spec.name).map(|service| service.id);
    let is_filtered = |&(protocol, published): &(Protocol, u16)| {
        service.is_none_or(|service| {
            state.is_filtered(ServicePort {
                service,
                protocol,
                published,
            })
        })
    };
    let published = spec.ports.iter().filter(|port| is_for_others(port));
    let published = published.filter_map(|port| Some((port.protocol, port.published?)));
    let published = Vec::from_iter(published.filter(is_filtered));

    let mut hosts: BTreeMap<(Ports, String), Vec<&str>> = BTreeMap::new();
    for (id, filter) in firewalls {
        let Some(node) = state.node(*id).filter(|node| !state.is_down(node.id)) else {
            continue;
        };
        let mut blocked = blocked_routes(state, node, filter, &|owner| owner.name == spec.name);
        let is_blocked =
            |(protocol, port): &&(Protocol, u16)| filter.of(*protocol).blocked.contains(*port);
        blocked.extend(published.iter().filter(is_blocked));
        if !blocked.is_empty() {
            let command = command_to_open(filter, &blocked);
            let names = hosts.entry((blocked, command)).or_default();
            names.push(&node.description.hostname);
        }
    }

    let mut warnings = Vec::new();
    for ((ports, command), mut names) in hosts {
        names.sort_unstable();
        let ports = Vec::from_iter(ports.into_iter().map(port_text));
        warnings.push(format!(
            "the firewall of {} blocks {} of {}; to open that, run there: {command}",
            first_few(&names),
            first_few(&Vec::from_iter(ports.iter().map(String::as_str))),
            spec.name
        ));
    }
    warnings
}

fn first_few(names: &[&str]) -> String {
    let (named, rest) = names.split_at(names.len().min(MAX_OPENED));
    match rest.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

//! Compares the published ports and the routes with what the firewalls of the nodes close. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use skep_proto::firewall::{Firewall, InputFilter, PortSet, port_text};
use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::spec::{PortSpec, Protocol, PublishMode, ServiceSpec};

use super::routes::dns::{ADDRESS_LABEL, Resolved, public_addresses};
use super::routes::{runs_proxy, served};
use crate::state::{ServicePort, State};

/// The number of ports that one command opens.
const MAX_OPENED: usize = 4;

/// The firewalls of the nodes that have one.
pub(crate) type Firewalls = BTreeMap<NodeId, Arc<Firewall>>;

/// Ports, each under the IP version of the clients that it concerns.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ports {
    ipv4: BTreeSet<(Protocol, u16)>,
    ipv6: BTreeSet<(Protocol, u16)>,
}

impl Ports {
    pub(crate) fn is_empty(&self) -> bool {
        self.ipv4.is_empty() && self.ipv6.is_empty()
    }

    pub(crate) fn names(&self) -> Vec<String> {
        let ipv4 = self.ipv4.iter().copied().map(port_text);
        let ipv6 = self.ipv6.iter().map(|port| port_text(*port) + " (IPv6)");
        ipv4.chain(ipv6).collect()
    }

    /// Returns the command that opens the first few.
    pub(crate) fn command_to_open(&self, firewall: &Firewall) -> String {
        let versions = [(&self.ipv4, &firewall.ipv4), (&self.ipv6, &firewall.ipv6)];
        let closed = versions.into_iter().filter(|(ports, _)| !ports.is_empty());
        let commands = closed.map(|(ports, filter)| {
            filter.command_to_open(&Vec::from_iter(ports.iter().copied().take(MAX_OPENED)))
        });
        Vec::from_iter(commands).join(" && ")
    }
}

/// The firewall of one node.
struct Gate<'a> {
    state: &'a State,
    node: &'a Node,
    firewall: &'a Firewall,
    resolved: &'a Resolved,
}

impl Gate<'_> {
    /// Whether the visitors of a node with both IP versions are meant to use IPv6 too. Unless its public addresses or
    /// the record of a routed name say so, they are not if the firewall admits no IPv6 client at all.
    fn expects_ipv6(&self) -> bool {
        let floating = &self.state.route_settings().dns.floating;
        let mut addresses = public_addresses(self.node);
        addresses.extend(floating);
        let own = self.node.description.interface_addresses();
        addresses.extend(own.filter(|address| self.resolved.contains_key(address)));
        let is_labelled = self.node.spec.labels.contains_key(ADDRESS_LABEL);
        addresses.iter().any(IpAddr::is_ipv6)
            || !is_labelled && self.firewall.ipv6.tcp.blocked != PortSet::all()
    }

    /// Adds a port if the firewall keeps out clients that are meant to reach it. `address` is the one that it is bound to.
    fn check(&self, (protocol, port): (Protocol, u16), address: Option<IpAddr>, to: &mut Ports) {
        let Firewall { ipv4, ipv6, .. } = self.firewall;
        let blocks = |filter: &InputFilter| filter.of(protocol).blocked.contains(port);
        let (for_ipv4, for_ipv6) = match address {
            Some(address) if address.is_loopback() => (false, false),
            Some(address) => (address.is_ipv4(), address.is_ipv6()),
            None if self.firewall.is_ipv6_only => (false, true),
            // A port that only some IPv4 clients may reach is closed to IPv6 on purpose.
            None => {
                let is_public = !ipv4.of(protocol).restricted.contains(port);
                (true, is_public && self.expects_ipv6())
            }
        };
        if for_ipv4 && blocks(ipv4) {
            to.ipv4.insert((protocol, port));
        } else if for_ipv6 && blocks(ipv6) {
            to.ipv6.insert((protocol, port));
        }
    }

    /// Returns the ports of the proxy that are blocked, if they serve a route of a service that `is_meant`.
    fn blocked_routes(&self, is_meant: &dyn Fn(&ServiceSpec) -> bool) -> Ports {
        let [http, https] = self.state.route_settings().ports;
        let mut blocked = Ports::default();
        if runs_proxy(self.state, self.node) {
            for port in [http, https] {
                self.check((Protocol::Tcp, port), None, &mut blocked);
            }
        }
        if blocked.is_empty() {
            return blocked;
        }

        let served = served(self.state);
        let routes = served.routes.iter();
        let routes = routes.filter(|(service, _)| is_meant(&service.spec));
        let used = routes.map(|(_, route)| if route.tls.is_some() { https } else { http });
        let used = BTreeSet::from_iter(used);
        for ports in [&mut blocked.ipv4, &mut blocked.ipv6] {
            ports.retain(|(_, port)| used.contains(port));
        }
        blocked
    }
}

/// Returns the entries of a service's spec by which a port is open on a node.
fn open_on(state: &State, port: ServicePort, node: NodeId) -> impl Iterator<Item = &PortSpec> {
    let service = state.service(port.service).into_iter();
    let specs = service.flat_map(|service| &service.spec.ports);
    specs.filter(move |spec| {
        let has_task = || {
            let mut tasks = state.tasks_of(port.service);
            tasks.any(|task| task.node == Some(node) && !task.status.state.ended())
        };
        spec.protocol == port.protocol
            && spec.published.is_none_or(|given| given == port.published)
            && (spec.mode == PublishMode::Ingress || has_task())
    })
}

/// The ports of a node on which the cluster and its firewall disagree.
pub(crate) struct Conflicts {
    /// The firewall blocks them.
    pub(crate) blocked: Ports,
    /// They are open to clients that the firewall would drop. Only IPv4 clients can get past it.
    pub(crate) unfiltered: Ports,
}

pub(crate) fn conflicts(
    state: &State,
    node: &Node,
    firewall: &Firewall,
    resolved: &Resolved,
) -> Conflicts {
    let gate = Gate {
        state,
        node,
        firewall,
        resolved,
    };
    let mut found = Conflicts {
        blocked: gate.blocked_routes(&|_| true),
        unfiltered: Ports::default(),
    };
    for port in state.service_ports() {
        let key = (port.protocol, port.published);
        let is_restricted =
            |filter: &InputFilter| filter.of(port.protocol).restricted.contains(port.published);
        if !is_restricted(&firewall.ipv4) && !is_restricted(&firewall.ipv6) {
            continue;
        }
        for spec in open_on(state, port, node.id) {
            let is_for_ipv4 = spec
                .address
                .is_none_or(|address| address.is_ipv4() && !address.is_loopback());
            if state.is_filtered(port) {
                gate.check(key, spec.address, &mut found.blocked);
            } else if is_for_ipv4 && is_restricted(&firewall.ipv4) {
                found.unfiltered.ipv4.insert(key);
            }
        }
    }
    found
}

/// Returns a warning for each command that opens ports of a service that has just been stored.
pub(crate) fn warnings(
    state: &State,
    firewalls: &Firewalls,
    resolved: &Resolved,
    spec: &ServiceSpec,
) -> Vec<String> {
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
    let published = spec.ports.iter();
    let published =
        published.filter_map(|port| Some(((port.protocol, port.published?), port.address)));
    let published = Vec::from_iter(published.filter(|(port, _)| is_filtered(port)));

    let mut hosts: BTreeMap<(Ports, String), Vec<&str>> = BTreeMap::new();
    for (id, firewall) in firewalls {
        let Some(node) = state.node(*id).filter(|node| !state.is_down(node.id)) else {
            continue;
        };
        let gate = Gate {
            state,
            node,
            firewall,
            resolved,
        };
        let mut blocked = gate.blocked_routes(&|owner| owner.name == spec.name);
        for (port, address) in &published {
            gate.check(*port, *address, &mut blocked);
        }
        if !blocked.is_empty() {
            let command = blocked.command_to_open(firewall);
            let names = hosts.entry((blocked, command)).or_default();
            names.push(&node.description.hostname);
        }
    }

    let mut warnings = Vec::new();
    for ((ports, command), mut names) in hosts {
        names.sort_unstable();
        let ports = ports.names();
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

//! Computes the backend tasks of each VIP and published port from a view.
//!
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use ipnet::Ipv4Net;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::spec::PublishMode;
use skep_proto::view::{EndpointState, EndpointView, NetworkView, PortView, View};

use crate::load_balancing::backend_subset::{LargeServices, large_services};
use crate::rules::{BalanceTargets, TargetChange};
use crate::step::ConntrackFilter;

/// The load-balancing targets for a set of networks, and the tracked connections that may stay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backends {
    pub balanced: BalanceTargets,
    /// Pairs of VIP and task, including draining tasks. The VIP is absent for a published port or a service without
    /// one.
    pub kept: Arc<BTreeSet<ConntrackFilter>>,
}

impl Backends {
    /// Adds the backends of other VIPs.
    pub(crate) fn with(mut self, other: &Self) -> Self {
        if *other != Self::default() {
            self.balanced.add_destinations(&other.balanced);
            Arc::make_mut(&mut self.kept).extend(other.kept.iter().cloned());
        }
        self
    }

    /// Returns the tasks to which a VIP may have connections.
    pub(crate) fn tasks_of(&self, vip: Ipv4Addr) -> BTreeSet<Ipv4Addr> {
        let tasks = self.kept.iter().filter_map(|one| match one {
            ConntrackFilter::Led { to, from } if *to == Some(vip) => Some(*from),
            _ => None,
        });
        tasks.collect()
    }

    /// Returns the conntrack entries to delete since `before`: those to tasks that are gone, and those that had no
    /// backend but now have one.
    #[must_use]
    pub fn gone_since(&self, before: &Self) -> Vec<ConntrackFilter> {
        let gone = before.kept.difference(&self.kept).cloned();
        let gone: BTreeSet<ConntrackFilter> = gone.filter(|one| !self.goes_on(one)).collect();
        // Datagrams sent while a VIP had no backend are tracked as going to the VIP itself. So are those that missed
        // the map while the backends changed; these are cleaned up whenever other entries of that VIP are deleted.
        let (had, has) = (before.balanced.vips(), self.balanced.vips());
        let mut vips: BTreeSet<Ipv4Addr> = has.difference(&had).copied().collect();
        vips.extend(gone.iter().filter_map(|one| match one {
            ConntrackFilter::Led { to, .. } => *to,
            _ => None,
        }));
        let untranslated = vips.into_iter().map(|vip| ConntrackFilter::Led {
            to: Some(vip),
            from: vip,
        });
        // For a published port they are tracked as going to the node itself, for as long as the client keeps sending.
        let (had, has) = (before.balanced.udp_ports(), self.balanced.udp_ports());
        let unled = has
            .difference(&had)
            .map(|port| ConntrackFilter::Unled { port: *port });
        let gone = gone.into_iter().chain(untranslated);
        let retargeted = self
            .balanced
            .udp_targets_gone_since(&before.balanced)
            .into_iter();
        let retargeted =
            retargeted.map(|(port, target)| ConntrackFilter::Retargeted { port, target });
        gone.chain(unled).chain(retargeted).collect()
    }

    /// Like `gone_since` when the previous state is unknown. Matches by the task subnets in `ranges`, since only our
    /// rules translate connections to them.
    #[must_use]
    pub fn gone_unseen(&self, ranges: &[Ipv4Net]) -> Vec<ConntrackFilter> {
        let tasks = self.kept.iter().filter_map(|one| match one {
            ConntrackFilter::Led { from, .. } => Some(*from),
            _ => None,
        });
        let kept: BTreeSet<Ipv4Addr> = tasks.collect();
        let astray = ranges.iter().map(|range| ConntrackFilter::Astray {
            range: *range,
            kept: kept.clone(),
        });
        let mut gone = self.gone_since(&Self::default());
        gone.extend(astray);
        gone
    }

    /// Returns whether connections stay valid: their task has only lost or gained a VIP, and conntrack keeps translating
    /// them while it exists.
    fn goes_on(&self, one: &ConntrackFilter) -> bool {
        match *one {
            ConntrackFilter::Led { to: Some(_), from } => {
                self.kept.contains(&ConntrackFilter::Led { to: None, from })
            }
            ConntrackFilter::Led { to: None, from } => {
                let first_with_vip = ConntrackFilter::Led {
                    to: Some(Ipv4Addr::UNSPECIFIED),
                    from,
                };
                let mut with_vip = self.kept.range(first_with_vip..);
                with_vip.any(|other| matches!(other, ConntrackFilter::Led { from: task, .. } if *task == from))
            }
            _ => false,
        }
    }
}

/// Selects the backends that containers have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Scope {
    pub(crate) networks: Vec<NetworkId>,
    /// The VIPs that are left out, because each container has a sample of its own.
    pub(crate) sampled: BTreeSet<Ipv4Addr>,
    /// Whether there may be connections to any task of those VIPs.
    pub(crate) tracks_sampled: bool,
}

/// Returns the VIP and the tasks of each service on these networks.
pub(crate) fn services_on<'v>(
    view: &'v View,
    networks: &[NetworkId],
) -> Vec<(Option<Ipv4Addr>, Vec<&'v EndpointView>)> {
    let mut services = Vec::new();
    for network in view.networks.iter().filter(|it| networks.contains(&it.id)) {
        let mut by_service: BTreeMap<ServiceId, Vec<&EndpointView>> = BTreeMap::new();
        for endpoint in &network.endpoints {
            by_service
                .entry(endpoint.service)
                .or_default()
                .push(endpoint);
        }
        for service in &network.services {
            services.push((
                service.vip,
                by_service.remove(&service.id).unwrap_or_default(),
            ));
        }
    }
    services
}

/// Returns the backends of the VIPs in a scope.
fn of_networks(view: &View, scope: &Scope) -> Backends {
    let mut backing = Backends::default();
    for (vip, all) in services_on(view, &scope.networks) {
        let is_sampled = vip.is_some_and(|vip| scope.sampled.contains(&vip));
        if !is_sampled || scope.tracks_sampled {
            Arc::make_mut(&mut backing.kept).extend(all.iter().map(|one| ConntrackFilter::Led {
                to: vip,
                from: one.address,
            }));
        }
        let has_run = all.iter().any(|one| one.state != EndpointState::Starting);
        if let Some(vip) = vip.filter(|_| has_run && !is_sampled) {
            let live = all.iter().filter(|one| one.state == EndpointState::Live);
            backing.balanced.add_vip(vip, live.map(|one| one.address));
        } else if let Some(vip) = vip.filter(|_| all.is_empty()) {
            backing.balanced.add_empty_vip(vip);
        }
    }
    backing
}

/// Returns the addresses of all tasks on these networks.
fn addresses_on(view: &View, scope: &[NetworkId]) -> BTreeSet<Ipv4Addr> {
    let networks = view.networks.iter().filter(|it| scope.contains(&it.id));
    let endpoints = networks.flat_map(|network| &network.endpoints);
    endpoints.map(|endpoint| endpoint.address).collect()
}

/// What follows from a change of backends.
pub(crate) struct BackendChange {
    before: Backends,
    pub(crate) targets: TargetChange,
    /// The conntrack entries to delete.
    pub(crate) gone: Vec<ConntrackFilter>,
}

impl BackendChange {
    pub(crate) fn between(before: &Backends, next: &Backends) -> Self {
        Self {
            before: before.clone(),
            targets: TargetChange::between(&before.balanced, &next.balanced),
            gone: next.gone_since(before),
        }
    }
}

/// The result of [`of_networks`] for each scope, so that its containers share the work and the memory.
#[derive(Default)]
pub(crate) struct SharedBackends {
    scopes: BTreeMap<Scope, Shared>,
    large: BTreeMap<Vec<NetworkId>, (Arc<View>, Arc<LargeServices>)>,
}

struct Shared {
    view: Arc<View>,
    backends: Backends,
    /// The change from the previous view, which most containers have.
    change: Option<Arc<BackendChange>>,
}

impl SharedBackends {
    pub(crate) fn large(&mut self, view: &Arc<View>, networks: &[NetworkId]) -> Arc<LargeServices> {
        let (known, large) = self.large.entry(networks.to_vec()).or_default();
        if !Arc::ptr_eq(known, view) {
            *large = Arc::new(large_services(view, networks, large));
            *known = Arc::clone(view);
        }
        Arc::clone(large)
    }

    pub(crate) fn get(&mut self, view: &Arc<View>, scope: &Scope) -> Backends {
        let known = self.scopes.get(scope);
        if let Some(known) = known.filter(|known| Arc::ptr_eq(&known.view, view)) {
            return known.backends.clone();
        }
        let (mut backends, mut change) = (of_networks(view, scope), None);
        if let Some(before) = known.map(|known| &known.backends) {
            backends.balanced.keep_slots(&before.balanced);
            let tasks = std::cell::LazyCell::new(|| addresses_on(view, &scope.networks));
            let exists = |address| tasks.contains(&address);
            backends
                .balanced
                .keep_unused_slots(&before.balanced, exists);
            match backends == *before {
                // Containers compare by pointer first.
                true => backends.clone_from(before),
                false => change = Some(Arc::new(BackendChange::between(before, &backends))),
            }
        }
        let shared = Shared {
            view: Arc::clone(view),
            backends: backends.clone(),
            change,
        };
        self.scopes.insert(scope.clone(), shared);
        backends
    }

    /// Returns the change from `before` to `next` for a container in this scope.
    pub(crate) fn change(
        &self,
        scope: &Scope,
        before: &Backends,
        next: &Backends,
    ) -> Arc<BackendChange> {
        let known = self
            .scopes
            .get(scope)
            .filter(|known| known.backends == *next);
        match known.and_then(|known| known.change.as_ref()) {
            Some(change) if change.before == *before => Arc::clone(change),
            _ => Arc::new(BackendChange::between(before, next)),
        }
    }

    /// Forgets the scopes that no container has asked for in this view.
    pub(crate) fn retain(&mut self, view: &Arc<View>) {
        self.large.retain(|_, (known, _)| Arc::ptr_eq(known, view));
        self.scopes
            .retain(|_, known| Arc::ptr_eq(&known.view, view));
    }
}

/// Returns the backends of the ingress ports on this node, except for ports that `is_led` rejects.
#[must_use]
pub fn of_ports(view: &View, is_led: impl Fn(&PortView) -> bool) -> Backends {
    let mut backing = Backends::default();
    for network in view.networks.iter().filter(|network| network.ingress) {
        // Looked up once for each service, which may have thousands of ports.
        let mut by_service: BTreeMap<ServiceId, Option<Vec<&EndpointView>>> = BTreeMap::new();
        let ports = view.ports.iter();
        for port in ports.filter(|port| port.mode == PublishMode::Ingress && is_led(port)) {
            let tasks = by_service.entry(port.service).or_insert_with(|| {
                has_run(network, port.service).then(|| live(network, port.service).collect())
            });
            let Some(tasks) = tasks else { continue };
            let tasks = tasks.iter().map(|one| (one.address, one.target_of(port)));
            backing
                .balanced
                .add_port(port.protocol, port.published, tasks);
            if let Some(address) = port.address {
                backing
                    .balanced
                    .restrict_port(port.protocol, port.published, address);
            }
        }
        for endpoint in by_service.into_values().flatten().flatten() {
            backing.balanced.add_backend_address(endpoint.address);
        }
        let all = network.endpoints.iter();
        Arc::make_mut(&mut backing.kept).extend(all.map(|one| ConntrackFilter::Led {
            to: None,
            from: one.address,
        }));
    }
    backing
}

/// Returns the address of a live backend of an ingress port. The caller varies `place` to rotate among them.
#[must_use]
pub fn target_of(view: &View, port: &PortView, place: usize) -> Option<SocketAddr> {
    let networks = view.networks.iter().filter(|network| network.ingress);
    let tasks: Vec<&EndpointView> = networks
        .flat_map(|network| live(network, port.service))
        .collect();
    let task = tasks.get(place.checked_rem(tasks.len())?)?;
    Some(SocketAddr::from((task.address, task.target_of(port))))
}

/// Returns whether a service has live backends on ingress, and `address` is not one of them.
#[must_use]
pub fn prefers_others(view: &View, service: ServiceId, address: IpAddr) -> bool {
    let networks = view.networks.iter().filter(|network| network.ingress);
    let mut tasks = networks
        .flat_map(|network| live(network, service))
        .peekable();
    tasks.peek().is_some() && tasks.all(|task| task.address != address)
}

/// Returns the state of each service on ingress: `Live` if it accepts new clients, `Draining` if it serves only
/// existing ones. A service that serves no clients is omitted.
#[must_use]
pub fn answering(view: &View) -> BTreeMap<ServiceId, EndpointState> {
    let mut answering = BTreeMap::new();
    let networks = view.networks.iter().filter(|network| network.ingress);
    for endpoint in networks.flat_map(|network| &network.endpoints) {
        match endpoint.state {
            EndpointState::Starting => {}
            EndpointState::Live => {
                answering.insert(endpoint.service, EndpointState::Live);
            }
            EndpointState::Draining => {
                let known = answering.entry(endpoint.service);
                known.or_insert(EndpointState::Draining);
            }
        }
    }
    answering
}

/// Returns whether a service has a live or draining task on a network. If all are draining, as after node loss,
/// replacements are coming, so clients are left to retry instead of being refused.
fn has_run(network: &NetworkView, service: ServiceId) -> bool {
    let mut own = network
        .endpoints
        .iter()
        .filter(|one| one.service == service);
    own.any(|one| one.state != EndpointState::Starting)
}

fn live(network: &NetworkView, service: ServiceId) -> impl Iterator<Item = &EndpointView> {
    network
        .endpoints
        .iter()
        .filter(move |one| one.service == service && one.state == EndpointState::Live)
}

#[cfg(test)]
mod tests {
    use skep_proto::ids::{NodeId, TaskId};
    use skep_proto::view::ServiceView;

    use super::*;

    const FRONT: NetworkId = NetworkId::new(1);
    const WEB: ServiceId = ServiceId::new(1);

    fn at(last: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, last)
    }

    /// Returns the backends of a service with these tasks, with or without a VIP.
    fn backing(vip: Option<u8>, tasks: &[u8]) -> Backends {
        let endpoint = |task: &u8| EndpointView {
            task: TaskId::new(u128::from(*task)),
            service: WEB,
            name: format!("web.{task}"),
            address: at(*task),
            node: NodeId::new(1),
            state: EndpointState::Live,
            hostname: None,
            targets: Vec::new(),
        };
        let service = ServiceView {
            id: WEB,
            name: "web".to_owned(),
            aliases: Vec::new(),
            vip: vip.map(at),
            stack: String::new(),
            reserved_names: Vec::new(),
        };
        let network = NetworkView {
            id: FRONT,
            name: "front".to_owned(),
            revision: 1,
            vni: 4096,
            subnet: "10.0.1.0/24".parse().unwrap(),
            gateway: at(1),
            mtu: 1450,
            internal: false,
            ingress: false,
            encrypted: false,
            endpoints: tasks.iter().map(endpoint).collect(),
            services: vec![service],
        };
        let view = View {
            networks: vec![network],
            ..View::default()
        };
        let scope = Scope {
            networks: vec![FRONT],
            ..Scope::default()
        };
        of_networks(&view, &scope)
    }

    #[test]
    fn connections_to_a_task_outlast_its_first_vip() {
        let gone = backing(Some(9), &[3]).gone_since(&backing(None, &[2, 3]));
        let is_gone = |task| {
            gone.contains(&ConntrackFilter::Led {
                to: None,
                from: at(task),
            })
        };
        assert!(is_gone(2) && !is_gone(3), "{gone:?}");
    }

    #[test]
    fn connections_to_a_removed_vip_last_as_long_as_the_task() {
        let before = backing(Some(9), &[2, 3]);
        assert!(backing(None, &[2, 3]).gone_since(&before).is_empty());
        let gone = backing(None, &[3]).gone_since(&before);
        let led = |task| ConntrackFilter::Led {
            to: Some(at(9)),
            from: at(task),
        };
        assert!(gone.contains(&led(2)), "{gone:?}");
        assert!(!gone.contains(&led(3)), "{gone:?}");
        let gone = backing(None, &[3]).gone_since(&backing(None, &[2, 3]));
        let whole = ConntrackFilter::Led {
            to: None,
            from: at(2),
        };
        assert_eq!(gone, [whole], "also by an address of before");
    }
}

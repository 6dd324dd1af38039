//! Which tasks stand behind which virtual address or published port, by a view.
//!
//! Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::spec::PublishMode;
use skep_proto::view::{EndpointState, EndpointView, NetworkView, PortView, View};

use crate::rules::Balanced;
use crate::step::Forget;

/// What a task on some networks is balanced to, and every connection that may stay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backing {
    pub balanced: Balanced,
    /// Virtual address (none for a published port, or where the service has none) and task: also those that drain.
    pub kept: BTreeSet<Forget>,
}

impl Backing {
    /// Connections of `before` that lead to tasks which are gone, or to nobody where somebody is now.
    #[must_use]
    pub fn gone_since(&self, before: &Self) -> Vec<Forget> {
        let gone = before.kept.difference(&self.kept).cloned();
        let gone: BTreeSet<Forget> = gone.filter(|one| !self.goes_on(one)).collect();
        // Datagrams sent while nobody was behind an address are tracked as going to the address itself. So are those
        // that found no choice just as targets changed: they are looked for where something is forgotten anyway.
        let (had, has) = (before.balanced.vips(), self.balanced.vips());
        let mut vips: BTreeSet<Ipv4Addr> = has.difference(&had).copied().collect();
        vips.extend(gone.iter().filter_map(|one| match one {
            Forget::Led { to, .. } => *to,
            _ => None,
        }));
        let untranslated = vips.into_iter().map(|vip| Forget::Led {
            to: Some(vip),
            from: vip,
        });
        // To a published port they are tracked as going to the node itself, for as long as their sender goes on.
        let (had, has) = (before.balanced.udp_ports(), self.balanced.udp_ports());
        let unled = has
            .difference(&had)
            .map(|port| Forget::Unled { port: *port });
        let gone = gone.into_iter().chain(untranslated);
        gone.chain(unled).collect()
    }

    /// The same where nobody remembers what was before, by the ranges that tasks have their addresses of: what is led
    /// there came by rules of ours.
    #[must_use]
    pub fn gone_unseen(&self, ranges: &[Ipv4Net]) -> Vec<Forget> {
        let tasks = self.kept.iter().filter_map(|one| match one {
            Forget::Led { from, .. } => Some(*from),
            _ => None,
        });
        let kept: BTreeSet<Ipv4Addr> = tasks.collect();
        let astray = ranges.iter().map(|range| Forget::Astray {
            range: *range,
            kept: kept.clone(),
        });
        let mut gone = self.gone_since(&Self::default());
        gone.extend(astray);
        gone
    }

    /// Whether connections that were balanced stay as they are: only the virtual address went, and the kernel translates
    /// them without it for as long as their task is there.
    fn goes_on(&self, one: &Forget) -> bool {
        let Forget::Led { to: Some(_), from } = *one else {
            return false;
        };
        self.kept.contains(&Forget::Led { to: None, from })
    }
}

/// The virtual addresses a task on these networks can reach.
#[must_use]
pub fn of_networks(view: &View, scope: &[NetworkId]) -> Backing {
    let mut backing = Backing::default();
    for network in view
        .networks
        .iter()
        .filter(|network| scope.contains(&network.id))
    {
        for service in &network.services {
            let all = network
                .endpoints
                .iter()
                .filter(|one| one.service == service.id);
            backing.kept.extend(all.map(|one| Forget::Led {
                to: service.vip,
                from: one.address,
            }));
            if let Some(vip) = service.vip.filter(|_| has_run(network, service.id)) {
                let tasks = live(network, service.id).map(|one| one.address);
                backing.balanced.add_vip(vip, tasks);
            }
        }
    }
    backing
}

/// The ports this node accepts for the whole cluster, save those that `is_led` denies.
#[must_use]
pub fn of_ports(view: &View, is_led: impl Fn(&PortView) -> bool) -> Backing {
    let mut backing = Backing::default();
    for network in view.networks.iter().filter(|network| network.ingress) {
        // Looked up once for each service, which may have thousands of ports.
        let mut by_service: BTreeMap<ServiceId, Option<Vec<Ipv4Addr>>> = BTreeMap::new();
        let ports = view.ports.iter();
        for port in ports.filter(|port| port.mode == PublishMode::Ingress && is_led(port)) {
            let tasks = by_service.entry(port.service).or_insert_with(|| {
                let tasks = live(network, port.service).map(|one| one.address);
                has_run(network, port.service).then(|| tasks.collect())
            });
            let Some(tasks) = tasks else { continue };
            let tasks = tasks.iter().map(|address| (*address, port.target));
            backing
                .balanced
                .add_port(port.protocol, port.published, tasks);
        }
        let all = network.endpoints.iter();
        backing.kept.extend(all.map(|one| Forget::Led {
            to: None,
            from: one.address,
        }));
    }
    backing
}

/// The address and port of some live task behind a published port, by a number that the caller varies.
#[must_use]
pub fn target_of(view: &View, service: ServiceId, place: usize) -> Option<Ipv4Addr> {
    let tasks: Vec<Ipv4Addr> = view
        .networks
        .iter()
        .filter(|network| network.ingress)
        .flat_map(|network| live(network, service))
        .map(|one| one.address)
        .collect();
    tasks.get(place.checked_rem(tasks.len())?).copied()
}

/// How services on ingress answer: `Live` where new clients are taken, `Draining` where only who was there before is
/// answered yet. One that answers nobody is left out.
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

/// Whether a service is to be found on a network, if perhaps not just now: some task is live, or drains. Where all drain, as
/// when their nodes are lost, others are on their way, and who asks is let ask again instead of being turned away.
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

    /// Of a service with these tasks, and with a virtual address or without one.
    fn backing(vip: Option<u8>, tasks: &[u8]) -> Backing {
        let endpoint = |task: &u8| EndpointView {
            task: TaskId::new(u128::from(*task)),
            service: WEB,
            name: format!("web.{task}"),
            address: at(*task),
            node: NodeId::new(1),
            state: EndpointState::Live,
            hostname: None,
        };
        let service = ServiceView {
            id: WEB,
            name: "web".to_owned(),
            aliases: Vec::new(),
            vip: vip.map(at),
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
            endpoints: tasks.iter().map(endpoint).collect(),
            services: vec![service],
        };
        let view = View {
            networks: vec![network],
            ..View::default()
        };
        of_networks(&view, &[FRONT])
    }

    #[test]
    fn who_is_connected_by_a_virtual_address_that_goes_stays_so_while_the_task_is_there() {
        let before = backing(Some(9), &[2, 3]);
        assert!(backing(None, &[2, 3]).gone_since(&before).is_empty());
        let gone = backing(None, &[3]).gone_since(&before);
        let led = |task| Forget::Led {
            to: Some(at(9)),
            from: at(task),
        };
        assert!(gone.contains(&led(2)), "{gone:?}");
        assert!(!gone.contains(&led(3)), "{gone:?}");
        let gone = backing(None, &[3]).gone_since(&backing(None, &[2, 3]));
        let whole = Forget::Led {
            to: None,
            from: at(2),
        };
        assert_eq!(gone, [whole], "also by an address of before");
    }
}

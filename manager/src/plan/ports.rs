//! Chooses published ports, in time linear in the number of ports, and lists those that the nodes use. Pure.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use skep_proto::drill::PartitionPorts;
use skep_proto::network::KeySlot;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{Protocol, PublishMode};

use crate::state::State;

/// The range from which a manager allocates published ports, as in Docker.
const DYNAMIC: RangeInclusive<u16> = 30_000..=32_767;

/// A binding for each port of the spec, while there are free ones. A port that was chosen before stays.
pub(super) fn bind(state: &State, service: &Service) -> Vec<PortBinding> {
    let ports = &service.spec.ports;
    let mut numbers: Vec<Option<u16>> = ports.iter().map(|port| port.published).collect();
    if numbers.contains(&None) {
        choose(state, service, &mut numbers);
    }
    let bound = ports.iter().zip(numbers).filter_map(|(port, published)| {
        Some(PortBinding {
            protocol: port.protocol,
            target: port.target,
            published: published?,
            mode: port.mode,
        })
    });
    bound.collect()
}

/// Fills in the numbers that the spec leaves open.
fn choose(state: &State, service: &Service, numbers: &mut [Option<u16>]) {
    let ports = &service.spec.ports;
    let named = ports
        .iter()
        .filter_map(|it| Some((it.protocol, it.published?)));
    let mut taken: BTreeSet<(Protocol, u16)> = named.collect();
    let key = |protocol, target, mode| (protocol, target, mode == PublishMode::Host);
    let mut before: BTreeMap<_, VecDeque<u16>> = BTreeMap::new();
    for it in &service.ports {
        if DYNAMIC.contains(&it.published) && !taken.contains(&(it.protocol, it.published)) {
            let same = before.entry(key(it.protocol, it.target, it.mode));
            same.or_default().push_back(it.published);
        }
    }
    for (port, number) in ports.iter().zip(&mut *numbers).filter(|it| it.1.is_none()) {
        let same = before.get_mut(&key(port.protocol, port.target, port.mode));
        *number = same.and_then(VecDeque::pop_front);
        taken.extend(number.map(|number| (port.protocol, number)));
    }
    // Each search goes on where the last one ended.
    let mut rest: BTreeMap<Protocol, RangeInclusive<u16>> = BTreeMap::new();
    for (port, number) in ports.iter().zip(numbers).filter(|it| it.1.is_none()) {
        *number = rest.entry(port.protocol).or_insert(DYNAMIC).find(|number| {
            let mut holders = state.port_holders(port.protocol, *number);
            !taken.contains(&(port.protocol, *number)) && holders.all(|(id, _)| id == service.id)
        });
    }
}

/// Returns the ports that the nodes use to communicate with each other.
pub fn cluster_ports(state: &State) -> PartitionPorts {
    let addrs = state
        .nodes()
        .filter_map(|node| Some(node.listen_addr()?.port()));
    let addrs: BTreeSet<u16> = addrs.collect();
    let overlay = state.cluster().map(|cluster| cluster.spec.data_path_port);
    let setting = state.encryption();
    let encrypts = setting.enabled
        || setting.stage.has_full_mesh()
        || state.networks().any(|network| network.spec.encrypted);
    let wireguard = overlay
        .filter(|_| encrypts)
        .map(|port| KeySlot::ALL.map(|slot| slot.port(port)));
    PartitionPorts {
        tcp: addrs.into_iter().collect(),
        udp: overlay
            .into_iter()
            .chain(wireguard.into_iter().flatten())
            .collect(),
    }
}

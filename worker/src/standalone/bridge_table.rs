//! The user-defined bridges of this node and the addresses of their running containers. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::{BridgeUse, find_bridge};
use skep_proto::time::WallTime;
use skep_proto::view::{EndpointState, EndpointView, NetworkView, ServiceView, View};

use super::Error;

/// Where subnets come from: beside the default ranges of the egress bridge, and far from the first overlays.
const POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 216, 0, 0), 14);
/// The pool has 256 such subnets, of 1,021 containers each.
const PREFIX: u8 = 22;
const MTU: u16 = 1500;

/// A running container on bridges.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) hostname: Option<String>,
    pub(super) attachments: Vec<AssignedAttachment>,
}

#[derive(Default, Debug)]
pub(super) struct BridgeTable {
    pub(super) networks: BTreeMap<NetworkId, Network>,
    pub(super) members: BTreeMap<TaskId, Member>,
}

impl BridgeTable {
    pub(super) fn find(&self, reference: &str) -> Result<&Network, Error> {
        find_bridge(self.networks.values(), reference).ok_or_else(|| {
            Error::Conflict(format!(
                "network {reference} not found among the bridges of this node; create it with skep network create \
                 -d bridge, or reach an overlay with --network container:TASK"
            ))
        })
    }

    /// Returns the running containers on a network.
    pub(super) fn on(
        &self,
        network: NetworkId,
    ) -> impl Iterator<Item = (TaskId, &Member, &AssignedAttachment)> {
        self.members.iter().filter_map(move |(id, member)| {
            let at = member.attachments.iter().find(|it| it.network == network)?;
            Some((*id, member, at))
        })
    }

    /// Adds a network, choosing its subnet if the spec has none.
    pub(super) fn add(
        &mut self,
        id: NetworkId,
        spec: NetworkSpec,
        created: WallTime,
    ) -> Result<Network, Error> {
        if self.networks.values().any(|it| it.spec.name == spec.name) {
            return Err(Error::Conflict(format!(
                "network with name {} already exists",
                spec.name
            )));
        }
        let is_free = |subnet: &Ipv4Net| {
            let mut used = self.networks.values().map(|it| it.subnet);
            used.all(|it| !it.contains(subnet) && !subnet.contains(&it))
        };
        let subnet = match spec.subnet {
            Some(subnet) => Some(subnet)
                .filter(is_free)
                .ok_or("--subnet overlaps that of another bridge"),
            None => (POOL.subnets(PREFIX).into_iter().flatten().find(is_free))
                .ok_or("no subnet is free; remove a bridge or use --subnet"),
        };
        let subnet = subnet.map_err(|reason| Error::Conflict(reason.to_owned()))?;
        let gateway = spec
            .gateway
            .or(subnet.hosts().next())
            .unwrap_or(subnet.network());
        let network = Network {
            id,
            version: 0,
            created,
            spec,
            subnet,
            gateway,
            vni: 0,
            last_given: gateway,
        };
        self.networks.insert(id, network.clone());
        Ok(network)
    }

    /// Chooses an address on each bridge. It is the next free one, so that a freed address is not reused at once.
    pub(super) fn allocate(
        &mut self,
        uses: &[BridgeUse],
    ) -> Result<Vec<AssignedAttachment>, Error> {
        let mut attachments = Vec::new();
        for used in uses {
            let mut network = self.find(&used.network)?.clone();
            let taken: BTreeSet<Ipv4Addr> =
                self.on(network.id).map(|(.., at)| at.address).collect();
            let subnet = network.subnet;
            let reserved = [network.gateway, subnet.network(), subnet.broadcast()];
            let range = network.spec.ip_range.unwrap_or(subnet);
            let all = || ipnet::Ipv4AddrRange::new(range.network(), range.broadcast());
            let mut ordered = all()
                .skip_while(|it| *it <= network.last_given)
                .chain(all());
            let address = ordered.find(|it| !taken.contains(it) && !reserved.contains(it));
            let address = address.ok_or_else(|| {
                Error::Conflict(format!("network {} has no free address", used.network))
            })?;
            network.last_given = address;
            attachments.push(attachment(&network, used, address));
            self.networks.insert(network.id, network);
        }
        Ok(attachments)
    }

    /// Returns the local view. Each container is also a service without a VIP, which carries its aliases.
    pub(super) fn view(&self) -> View {
        let network = |it: &Network| NetworkView {
            id: it.id,
            name: it.spec.name.clone(),
            revision: 0,
            vni: 0,
            subnet: it.subnet,
            gateway: it.gateway,
            mtu: it.spec.mtu.unwrap_or(MTU),
            internal: it.spec.internal,
            ingress: false,
            encrypted: false,
            endpoints: Vec::from_iter(self.on(it.id).map(|(task, member, at)| EndpointView {
                task,
                service: ServiceId::new(task.bits()),
                name: member.name.clone(),
                address: at.address,
                node: NodeId::new(0),
                state: EndpointState::Live,
                hostname: member.hostname.clone(),
                targets: Vec::new(),
            })),
            services: Vec::from_iter(self.on(it.id).map(|(task, member, at)| ServiceView {
                id: ServiceId::new(task.bits()),
                name: member.name.clone(),
                aliases: at.aliases.clone(),
                vip: None,
            })),
        };
        View {
            networks: self.networks.values().map(network).collect(),
            ..View::default()
        }
    }
}

pub(super) fn attachment(
    network: &Network,
    used: &BridgeUse,
    address: Ipv4Addr,
) -> AssignedAttachment {
    AssignedAttachment {
        network: network.id,
        address,
        subnet: network.subnet,
        aliases: used.aliases.clone(),
        ingress: false,
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::network::Predefined;

    use super::*;

    fn add(table: &mut BridgeTable, name: &str, subnet: Option<&str>) -> Option<String> {
        let spec = NetworkSpec {
            name: name.to_owned(),
            subnet: subnet.map(|it| it.parse().unwrap()),
            ..Predefined::None.network().spec
        };
        let id = NetworkId::new(table.networks.len() as u128);
        let added = table.add(id, spec, WallTime::default());
        added.ok().map(|it| it.subnet.to_string())
    }

    #[test]
    fn names_and_subnets_are_unique() {
        let mut table = BridgeTable::default();
        assert!(add(&mut table, "a", Some("10.216.1.0/24")).is_some());
        assert_eq!(add(&mut table, "b", None).unwrap(), "10.216.4.0/22");
        assert_eq!(add(&mut table, "b", None), None);
        assert_eq!(add(&mut table, "c", Some("10.0.0.0/8")), None);
    }

    #[test]
    fn a_freed_address_is_given_last() {
        let mut table = BridgeTable::default();
        add(&mut table, "small", Some("10.9.0.0/29"));
        let uses = [BridgeUse {
            network: "small".into(),
            aliases: Vec::new(),
        }];
        let start = |id: u128| {
            let attachments = table.allocate(&uses).ok()?;
            let last = attachments[0].address.octets()[3];
            let member = Member {
                name: id.to_string(),
                hostname: None,
                attachments,
            };
            table.members.insert(TaskId::new(id), member);
            Some(last)
        };
        let given = [1, 1, 2, 3, 4, 5, 6].map(start);
        assert_eq!(
            given,
            [Some(2), Some(3), Some(4), Some(5), Some(6), Some(2), None]
        );
    }
}

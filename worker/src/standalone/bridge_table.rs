//! The user-defined bridges of this node and the addresses of their running containers. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::{EndpointConfig, Link};
use skep_proto::engine_api::{AUX_ADDRESS_LABELS, ICC_LABEL};
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::{BRIDGE, find_bridge};
use skep_proto::time::WallTime;
use skep_proto::validate::Invalid;
use skep_proto::view::{EndpointState, EndpointView, NetworkView, ServiceView, View};

use super::Error;

/// Where subnets come from: beside the default ranges of the egress bridge, and far from the first overlays.
const POOL: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 216, 0, 0), 14);
/// The pool has 256 such subnets, of 1,021 containers each.
const PREFIX: u8 = 22;
const MTU: u16 = 1500;

/// A running container on bridges.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub(super) name: String,
    pub(super) hostname: Option<String>,
    pub(super) attachments: Vec<AssignedAttachment>,
    /// Its address on the default bridge.
    pub(super) default_address: Option<Ipv4Addr>,
    /// Each with the name of its bridge.
    pub(super) links: Vec<(String, Link)>,
}

#[derive(Default, Debug)]
pub(super) struct BridgeTable {
    pub(super) networks: BTreeMap<NetworkId, Network>,
    pub(super) members: BTreeMap<TaskId, Member>,
    /// Describes the bridges whose record cannot be read.
    pub(super) damage: Vec<String>,
}

impl BridgeTable {
    pub(super) fn find(&self, reference: &str) -> Result<&Network, Error> {
        find_bridge(self.networks.values(), reference).ok_or_else(|| {
            Error::Conflict(format!(
                "network {reference} not found among the bridges of this node; create it with: skep network create -d bridge"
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

    /// Returns the bridges whose containers must not reach each other.
    pub(super) fn isolated(&self) -> BTreeSet<NetworkId> {
        let is_isolated = |it: &&Network| {
            it.spec
                .labels
                .get(ICC_LABEL)
                .is_some_and(|it| it == "false")
        };
        self.networks
            .values()
            .filter(is_isolated)
            .map(|it| it.id)
            .collect()
    }

    /// Whether its view has any DNS name.
    pub(super) fn has_names(&self) -> bool {
        let mut members = self.members.values();
        members.any(|it| !it.attachments.is_empty() || !it.links.is_empty())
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

    /// Gives a member an address on a bridge: its fixed one, or else the next free one, so that a freed address is not
    /// reused at once.
    pub(super) fn allocate(
        &mut self,
        id: TaskId,
        used: &EndpointConfig,
    ) -> Result<AssignedAttachment, Error> {
        let mut network = self.find(&used.network)?.clone();
        let others = self.on(network.id).filter(|(other, ..)| *other != id);
        let mut taken: BTreeSet<Ipv4Addr> = others.map(|(.., at)| at.address).collect();
        let reserved = network
            .spec
            .labels
            .iter()
            .filter(|(key, _)| key.starts_with(AUX_ADDRESS_LABELS));
        taken.extend(reserved.filter_map(|(_, it)| it.parse::<Ipv4Addr>().ok()));
        check_address(&network, used)?;
        let range = network.spec.ip_range.unwrap_or(network.subnet);
        let all = || ipnet::Ipv4AddrRange::new(range.network(), range.broadcast());
        let mut ordered = all()
            .skip_while(|it| *it <= network.last_given)
            .chain(all());
        let name = &used.network;
        let address = match used.address {
            Some(fixed) if taken.contains(&fixed) => Err(format!(
                "address {fixed} is already in use on network {name}"
            )),
            Some(fixed) => Ok(fixed),
            None => ordered
                .find(|it| !taken.contains(it) && network.is_host_address(*it))
                .ok_or_else(|| format!("network {name} has no free address")),
        };
        let address = address.map_err(Error::Conflict)?;
        if used.address.is_none() {
            network.last_given = address;
        }
        let given = attachment(&network, used, address);
        let own = &mut self.members.entry(id).or_default().attachments;
        own.retain(|it| it.network != network.id);
        own.push(given.clone());
        self.networks.insert(network.id, network);
        Ok(given)
    }

    /// Returns the names of a container's links to those that run, as a network that only it sees.
    fn links(&self, id: TaskId, member: &Member) -> NetworkView {
        let endpoints = member.links.iter().filter_map(|(bridge, link)| {
            let (task, other) = self
                .members
                .iter()
                .find(|(_, it)| it.name == link.container)?;
            let address = match bridge.as_str() {
                BRIDGE => other.default_address?,
                _ => {
                    let network = self.find(bridge).ok()?.id;
                    other
                        .attachments
                        .iter()
                        .find(|it| it.network == network)?
                        .address
                }
            };
            Some(EndpointView {
                hostname: Some(link.alias.clone()),
                ..endpoint(*task, other, address)
            })
        });
        NetworkView {
            id: NetworkId::new(id.bits()),
            endpoints: endpoints.collect(),
            ..empty_view(&skep_proto::endpoint::default_bridge(Ipv4Net::default()))
        }
    }

    /// Returns the local view. Each container is also a service without a VIP, which carries its aliases.
    pub(super) fn view(&self) -> View {
        let network = |it: &Network| NetworkView {
            endpoints: Vec::from_iter(
                self.on(it.id)
                    .map(|(task, member, at)| endpoint(task, member, at.address)),
            ),
            services: Vec::from_iter(self.on(it.id).map(|(task, member, at)| ServiceView {
                id: ServiceId::new(task.bits()),
                name: member.name.clone(),
                aliases: [at.aliases.as_slice(), &[task.hostname()]].concat(),
                vip: None,
                stack: String::new(),
                reserved_names: Vec::new(),
            })),
            ..empty_view(it)
        };
        let linking = self.members.iter().filter(|(_, it)| !it.links.is_empty());
        let links = linking.map(|(id, member)| self.links(*id, member));
        View {
            networks: self.networks.values().map(network).chain(links).collect(),
            ..View::default()
        }
    }
}

fn empty_view(it: &Network) -> NetworkView {
    NetworkView {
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
        endpoints: Vec::new(),
        services: Vec::new(),
    }
}

fn endpoint(task: TaskId, member: &Member, address: Ipv4Addr) -> EndpointView {
    EndpointView {
        task,
        service: ServiceId::new(task.bits()),
        name: member.name.clone(),
        address,
        node: NodeId::new(0),
        state: EndpointState::Live,
        hostname: member.hostname.clone(),
        targets: Vec::new(),
    }
}

/// Checks that a fixed address is one of its network.
pub(super) fn check_address(network: &Network, used: &EndpointConfig) -> Result<(), Error> {
    match used.address.filter(|it| !network.is_host_address(*it)) {
        None => Ok(()),
        Some(address) => Err(Error::Invalid(Invalid {
            field: "--ip",
            reason: format!(
                "{address} is not a host address in {}, the subnet of network {}, or is its gateway",
                network.subnet, network.spec.name
            ),
        })),
    }
}

pub(super) fn attachment(
    network: &Network,
    used: &EndpointConfig,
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
        let used = EndpointConfig::on("small");
        let start = |id: u128| {
            Some(
                table
                    .allocate(TaskId::new(id), &used)
                    .ok()?
                    .address
                    .octets()[3],
            )
        };
        let given = [1, 1, 2, 3, 4, 5, 6].map(start);
        assert_eq!(
            given,
            [Some(2), Some(3), Some(4), Some(5), Some(6), Some(2), None]
        );
    }

    #[test]
    fn a_fixed_address_is_given_once_and_skipped() {
        let mut table = BridgeTable::default();
        add(&mut table, "small", Some("10.9.0.0/29"));
        for (id, fixed, expected) in [
            (1, Some(2), Some(2)),
            (2, Some(2), None),
            (2, Some(1), None),
            (2, Some(7), None),
            (2, Some(9), None),
            (2, None, Some(3)),
        ] {
            let used = EndpointConfig {
                address: fixed.map(|last| Ipv4Addr::new(10, 9, 0, last)),
                ..EndpointConfig::on("small")
            };
            let given = table.allocate(TaskId::new(id), &used).ok();
            assert_eq!(
                given.map(|it| it.address.octets()[3]),
                expected,
                "{fixed:?}"
            );
        }
    }
}

//! Reads and indexes the endpoints of standalone containers on overlays. Pure.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::ids::{NetworkId, NodeId};

use super::{Holder, State};

impl State {
    /// Returns the endpoint that holds an address, also if it has ended.
    pub(crate) fn container_at(
        &self,
        network: NetworkId,
        address: Ipv4Addr,
    ) -> Option<&Arc<ContainerEndpoint>> {
        self.containers.get(&(network, address))
    }

    /// Returns the containers on a network, ascending by address.
    pub fn containers_on(
        &self,
        network: NetworkId,
    ) -> impl Iterator<Item = &Arc<ContainerEndpoint>> {
        let range = (network, Ipv4Addr::UNSPECIFIED)..=(network, Ipv4Addr::BROADCAST);
        let all = self.containers.range(range).map(|(_, it)| it);
        all.filter(|it| !it.ended)
    }

    /// Returns the endpoints of a node's containers.
    pub(crate) fn containers_of(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = &Arc<ContainerEndpoint>> {
        let first = (node, NetworkId::new(0), Ipv4Addr::UNSPECIFIED);
        let last = (node, NetworkId::new(u128::MAX), Ipv4Addr::BROADCAST);
        let keys = self.index.containers_by_node.range(first..=last);
        keys.filter_map(|(_, network, address)| self.container_at(*network, *address))
    }

    /// Returns the endpoints that have ended and still hold their addresses.
    pub fn ended_containers(&self) -> impl Iterator<Item = &Arc<ContainerEndpoint>> {
        let keys = self.index.ended_containers.iter();
        keys.filter_map(|key| self.containers.get(key))
    }

    pub(super) fn index_container(
        &mut self,
        key: (NetworkId, Ipv4Addr),
        new: Option<Arc<ContainerEndpoint>>,
    ) {
        let (index, (network, address)) = (&mut self.index, key);
        if let Some(old) = self.containers.remove(&key) {
            index.addresses.remove(&key);
            index.ended_containers.remove(&key);
            index
                .containers_by_node
                .remove(&(old.node, network, address));
        }
        let Some(new) = new else { return };
        index.addresses.insert(key, Holder::Container);
        if new.ended {
            index.ended_containers.insert(key);
        } else {
            index
                .containers_by_node
                .insert((new.node, network, address));
        }
        self.containers.insert(key, new);
    }
}

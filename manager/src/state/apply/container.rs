//! Applies changes to the endpoints of standalone containers. Pure.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::endpoint::ContainerEndpoint;
use skep_proto::ids::{NetworkId, NodeId};

use super::check_version;
use crate::state::{ApplyError, Holder, State};

/// Maximum number of endpoints of one node's containers, since every manager keeps them in memory.
const MAX_PER_NODE: usize = 4096;

impl State {
    pub(super) fn put_endpoint(&mut self, new: &ContainerEndpoint) -> Result<(), ApplyError> {
        let (network, address) = (new.network, new.address);
        let old = self.container_at(network, address).cloned();
        check_version(
            || name(address),
            new.version,
            old.as_ref().map(|it| it.version),
        )?;
        self.check_address(network, address, Some(Holder::Container))?;
        let in_use = old.as_ref().filter(|it| !it.ended);
        match in_use {
            Some(old) if (old.node, old.container) != (new.node, new.container) => {
                return Err(ApplyError::AddressTaken { address });
            }
            None if !new.ended => self.check_newcomer(new)?,
            _ => {}
        }
        if old.is_none() {
            self.note_given(network, address);
        }
        self.write_endpoint(new.clone());
        Ok(())
    }

    fn check_newcomer(&self, new: &ContainerEndpoint) -> Result<(), ApplyError> {
        if self.node(new.node).is_none() {
            let object = format!("node {}", new.node);
            return Err(ApplyError::Missing { object });
        }
        if self
            .containers_on(new.network)
            .any(|it| it.container == new.container)
        {
            let object = format!("an endpoint of container {} on this network", new.container);
            return Err(ApplyError::Exists { object });
        }
        if self.containers_of(new.node).count() >= MAX_PER_NODE {
            return Err(ApplyError::TooMany {
                what: "overlay addresses for the containers of this node",
                most: MAX_PER_NODE,
            });
        }
        Ok(())
    }

    fn write_endpoint(&mut self, mut new: ContainerEndpoint) {
        new.version = self.meta.index;
        self.touch(new.network);
        self.index_container((new.network, new.address), Some(Arc::new(new)));
    }

    pub(super) fn delete_endpoint(
        &mut self,
        network: NetworkId,
        address: Ipv4Addr,
        version: u64,
    ) -> Result<(), ApplyError> {
        let old = self.container_at(network, address);
        check_version(|| name(address), version, old.map(|it| it.version))?;
        if let Some(old) = old.filter(|it| !it.ended) {
            return Err(in_use(name(address), old));
        }
        self.index_container((network, address), None);
        Ok(())
    }

    /// Ends the endpoints of a node that is being removed.
    pub(super) fn end_containers_of(&mut self, node: NodeId) {
        let endpoints: Vec<_> = self.containers_of(node).cloned().collect();
        for endpoint in endpoints {
            self.write_endpoint(ContainerEndpoint {
                ended: true,
                ..ContainerEndpoint::clone(&endpoint)
            });
        }
    }

    /// Frees the addresses of the containers that have left a network that is being removed.
    pub(super) fn drop_containers(&mut self, network: NetworkId) {
        let ended = self.ended_containers().filter(|it| it.network == network);
        for address in ended.map(|it| it.address).collect::<Vec<_>>() {
            self.index_container((network, address), None);
        }
    }
}

pub(super) fn in_use(object: String, user: &ContainerEndpoint) -> ApplyError {
    let user = format!("container \"{}\" on node {}", user.name, user.node);
    ApplyError::InUse { object, user }
}

fn name(address: Ipv4Addr) -> String {
    format!("endpoint {address}")
}

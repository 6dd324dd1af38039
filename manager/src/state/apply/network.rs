//! Applies network changes and validates addresses. Pure.

use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::Ipv4Net;
use skep_proto::ids::NetworkId;
use skep_proto::network::{Network, OVERLAY_MTU, WIREGUARD_OVERHEAD};
use skep_proto::node::NodeState;
use skep_proto::service::Service;

use super::check_version;
use crate::state::{ApplyError, EncryptionSetting, Holder, Mark, State};

impl State {
    /// Returns the MTU of a network: its own, or else the largest that the underlay of every node allows.
    pub fn mtu_of(&self, network: &Network) -> u16 {
        let limits = self
            .nodes
            .values()
            .filter_map(|node| node.description.network.mtu);
        let overhead = if self.has_wireguard_overhead(network) {
            WIREGUARD_OVERHEAD
        } else {
            0
        };
        let largest = || limits.fold(OVERLAY_MTU, u16::min).saturating_sub(overhead);
        network.spec.mtu.unwrap_or_else(largest)
    }

    /// Returns whether a network exists and is encrypted.
    pub(crate) fn is_encrypted(&self, id: NetworkId) -> bool {
        self.network(id)
            .is_some_and(|network| network.spec.encrypted)
    }

    /// The check of the version keeps a former leader from skipping a stage.
    pub(in crate::state) fn set_encryption(
        &mut self,
        setting: EncryptionSetting,
    ) -> Result<(), ApplyError> {
        let old = self.encryption;
        if setting.version != old.version {
            return Err(ApplyError::Stale {
                object: "the encryption setting".to_owned(),
                made_from: setting.version,
                current: old.version,
            });
        }

        self.encryption = EncryptionSetting {
            version: self.meta.index,
            since: self.meta.time,
            ..setting
        };
        if setting.stage != old.stage {
            self.touch_all_networks();
            // Tasks may be waiting for a node that cannot encrypt.
            self.mark(Mark::Cluster);
        }
        Ok(())
    }

    /// Bumps the revision of every network, because their MTU or their encryption changed.
    pub(super) fn touch_all_networks(&mut self) {
        for network in self.networks.keys().copied().collect::<Vec<_>>() {
            self.touch(network);
        }
    }

    pub(super) fn put_network(&mut self, network: &Arc<Network>) -> Result<(), ApplyError> {
        let old = self.networks.get(&network.id).cloned();
        let object = || format!("network \"{}\"", network.spec.name);
        check_version(object, network.version, old.as_ref().map(|old| old.version))?;
        self.check_network(network, old.as_deref())?;
        let mut new = Network::clone(network);
        new.version = self.meta.index;
        if let Some(old) = &old {
            new.last_given = old.last_given;
        } else {
            self.meta.last_vni = new.vni;
            if new.spec.subnet.is_none() {
                self.meta.last_subnet = Some(new.subnet);
            }
        }
        self.index_network(new.id, Some(Arc::new(new)));
        self.touch(network.id);
        self.mark(Mark::Network(network.id));
        Ok(())
    }

    fn check_network(&self, network: &Network, old: Option<&Network>) -> Result<(), ApplyError> {
        let name = &network.spec.name;
        let set_once = |what| {
            Err(ApplyError::SetOnce {
                object: format!("network \"{name}\""),
                what,
            })
        };
        if let Some(old) = old {
            if (old.subnet, old.gateway, old.vni) != (network.subnet, network.gateway, network.vni)
            {
                return set_once("the subnet, gateway or VXLAN identifier");
            }
            if old.spec.ingress != network.spec.ingress {
                return set_once("the ingress flag");
            }
            if old.spec.encrypted != network.spec.encrypted {
                return set_once("encryption");
            }
        }
        if self
            .network_named(name)
            .is_some_and(|found| found.id != network.id)
        {
            return Err(ApplyError::NameTaken {
                kind: "network",
                name: name.clone(),
            });
        }
        if self
            .network_numbered(network.vni)
            .is_some_and(|id| id != network.id)
        {
            let number = u64::from(network.vni);
            return Err(ApplyError::NumberTaken {
                kind: "VXLAN identifier",
                number,
            });
        }
        for other in self
            .networks
            .values()
            .filter(|other| other.id != network.id)
        {
            if network.spec.ingress && other.spec.ingress {
                return Err(ApplyError::Exists {
                    object: "an ingress network".into(),
                });
            }
            if overlap(network.subnet, other.subnet) {
                return Err(ApplyError::Overlaps {
                    subnet: network.subnet.to_string(),
                    other: other.subnet.to_string(),
                    network: other.spec.name.clone(),
                });
            }
        }
        Ok(())
    }

    pub(super) fn delete_network(&mut self, id: NetworkId, version: u64) -> Result<(), ApplyError> {
        let network = self.networks.get(&id).cloned();
        let network = network.ok_or_else(|| ApplyError::Missing {
            object: format!("network {id}"),
        })?;
        let object = || format!("network \"{}\"", network.spec.name);
        check_version(object, version, Some(network.version))?;
        // Before the services, which may only be stopping.
        if let Some(user) = self.containers_on(id).next() {
            return Err(super::container::in_use(object(), user));
        }
        let past_lets_go = self.rules().frees_networks_of_finished_tasks();
        let holds = |it: &&Arc<Service>| !past_lets_go || self.is_on(it, id);
        if let Some(service) = self.services_on(id).find(holds) {
            let mut user = format!("service \"{}\"", service.spec.name);
            let mut nodes = self
                .tasks_of(service.id)
                .filter_map(|it| self.node(it.node?));
            if service.removed.is_some()
                && let Some(node) = nodes.find(|it| it.status.state == NodeState::Down)
            {
                user = format!(
                    "a task of the removed {user} on the down node {}",
                    node.description.hostname
                );
            }
            return Err(ApplyError::InUse {
                object: object(),
                user,
            });
        }
        let frees_gateways = self.rules().frees_gateways();
        let of_task = |(_, holder): &(Ipv4Addr, Holder)| match holder {
            Holder::Task(_) => true,
            Holder::Node(_) => !frees_gateways,
            Holder::Vip(_) | Holder::Container => false,
        };
        if let Some((address, _)) = self.addresses(id).find(of_task) {
            return Err(ApplyError::InUse {
                object: object(),
                user: format!("address {address}"),
            });
        }
        if network.spec.ingress {
            for node in self.gateways.keys().copied().collect::<Vec<_>>() {
                self.index_gateway(node, None);
            }
        }
        self.drop_vips(id);
        self.drop_containers(id);
        self.index_network(id, None);
        self.revisions.remove(&id);
        self.mark(Mark::Network(id));
        Ok(())
    }

    /// Releases the VIPs that services formerly attached to `network` still hold there.
    fn drop_vips(&mut self, network: NetworkId) {
        let holds = |service: &&Arc<Service>| service.vips.contains_key(&network);
        let holders: Vec<Arc<Service>> = self.services_on(network).filter(holds).cloned().collect();
        for holder in holders {
            let mut new = Service::clone(&holder);
            new.version = self.meta.index;
            new.vips.remove(&network);
            self.index_service(new.id, Some(Arc::new(new)));
        }
    }

    /// Checks that `who` may hold `address` on `network`.
    pub(super) fn check_address(
        &self,
        network: NetworkId,
        address: Ipv4Addr,
        who: Option<Holder>,
    ) -> Result<(), ApplyError> {
        let found = self.networks.get(&network);
        let found = found.ok_or_else(|| ApplyError::Missing {
            object: format!("network {network}"),
        })?;
        let holder = self.holder(network, address);
        let reserved = address == found.gateway || !found.subnet.contains(&address);
        if reserved || (holder.is_some() && holder != who) {
            return Err(ApplyError::AddressTaken { address });
        }
        Ok(())
    }

    /// Records the last allocated address, so that the next search starts after it.
    pub(super) fn note_given(&mut self, id: NetworkId, address: Ipv4Addr) {
        if let Some(found) = self.networks.get(&id) {
            let mut network = Network::clone(found);
            network.last_given = address;
            self.networks.insert(id, Arc::new(network));
        }
    }
}

fn overlap(one: Ipv4Net, other: Ipv4Net) -> bool {
    one.contains(&other.network()) || other.contains(&one.network())
}

//! Resolves the networks that a user names, and connects and disconnects containers, also while they run.
//!
//! The record says which networks a container is on. A change is saved once it has worked, and whatever a failure or a
//! crash leaves in between is brought back to the record.

use std::collections::BTreeSet;
use std::time::Duration;

use skep_netd::{InterfaceChange, InterfaceOptions};
use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::{BRIDGE_ID, EndpointConfig, Link, is_default_bridge};
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::network::{Network, Predefined};
use skep_proto::standalone::{NetworkMode, StandaloneOptions};
use skep_proto::validate::{self, Invalid};

use super::bridge_table::check_address;
use super::overlays::LEADER_TIMEOUT;
use super::{Entry, Error, StandaloneRunner, warn};
use crate::containers::record::Record;

pub(super) const NO_NETWORK: NetworkMode = NetworkMode::Predefined(Predefined::None);

/// Scripts that connect a container repeatedly recognise Docker's words.
fn is_on_already(container: &str, network: &str) -> Error {
    Error::Conflict(format!(
        "endpoint with name {container} already exists in network {network}"
    ))
}

/// Returns the network `host` or `none`, if `reference` names it and the container was created on it.
fn own_predefined(options: &StandaloneOptions, reference: &str) -> Option<Predefined> {
    Predefined::named(reference).filter(|network| {
        options.network == NetworkMode::Predefined(*network) && options.endpoints.is_empty()
    })
}

impl StandaloneRunner {
    fn find_bridge(&self, reference: &str) -> Option<Network> {
        self.shared.bridges.lock().find(reference).ok().cloned()
    }

    /// Replaces the reference to a bridge or an overlay by its name, and checks the settings for it.
    async fn resolve(&self, used: &mut EndpointConfig) -> Result<Network, Error> {
        let reference = &used.network;
        let network = match self.find_bridge(reference) {
            Some(bridge) => Some(bridge),
            None => self
                .shared
                .config
                .overlay(reference, None, LEADER_TIMEOUT)
                .await?
                .map(|it| it.0),
        };
        let network = network.ok_or_else(|| {
            Error::Conflict(format!(
                "network {reference} not found; create a bridge on this node with skep network create -d bridge, or an \
                 overlay on a manager with skep network create --attachable"
            ))
        })?;
        (used.network, used.overlay) = (network.spec.name.clone(), !network.is_bridge());
        check_address(&network, used)?;
        if used.overlay && !used.links.is_empty() {
            let reason =
                "links work only on bridges; give the other container a --network-alias".to_owned();
            return Err(Invalid {
                field: "--link",
                reason,
            }
            .into());
        }
        Ok(network)
    }

    /// On the default bridge, the other container must exist, as in Docker.
    fn resolve_links(&self, links: &mut [Link]) -> Result<(), Error> {
        for link in links {
            // Not "not found", which makes a client pull the image.
            let other = self
                .shared
                .table
                .find_of_user(&link.container)
                .map_err(|error| Invalid {
                    field: "--link",
                    reason: error.to_string(),
                })?;
            link.container.clone_from(&other.record().name);
        }
        Ok(())
    }

    /// Resolves the networks of a new container, and checks that they can be combined.
    pub(super) async fn resolve_networks(
        &self,
        options: &mut StandaloneOptions,
    ) -> Result<(), Error> {
        let mut networks: Vec<Network> = Vec::new();
        for used in &mut options.endpoints {
            let network = self.resolve(used).await?;
            if networks.iter().any(|it| it.spec.name == used.network) {
                let reason = format!("the container is on network {} already", used.network);
                return Err(Error::Conflict(reason));
            }
            networks.push(network);
        }
        let has_egress =
            options.network == NetworkMode::Bridge || networks.iter().any(|it| !it.spec.internal);
        if !has_egress && !options.ports.is_empty() {
            let reason = "a container whose networks are all internal cannot publish ports";
            return Err(Error::Conflict(reason.to_owned()));
        }
        self.resolve_links(&mut options.links)
    }

    /// Gets a container's address on a bridge or an overlay.
    pub(super) async fn join_network(
        &self,
        id: TaskId,
        record: &Record,
        used: &EndpointConfig,
        retry_for: Duration,
    ) -> Result<AssignedAttachment, Error> {
        match used.overlay {
            true => self.join_overlay(id, record, used, retry_for).await,
            false => self.join_bridge(id, record, used),
        }
    }

    /// Adds a network to a container.
    pub(crate) async fn connect_network(
        &self,
        entry: &Entry,
        mut used: EndpointConfig,
    ) -> Result<(), Error> {
        let _turn = entry.live_turn().await?;
        let mut record = Record::clone(&entry.record());
        let options = &mut record.spec.options;
        // A tool that has disconnected a stopped container connects it again if its next step fails.
        if own_predefined(options, &used.network).is_some() && entry.run().is_none() {
            return Ok(());
        }
        if ![NetworkMode::Bridge, NO_NETWORK].contains(&options.network)
            || Predefined::named(&used.network).is_some()
        {
            let reason =
                "the networks host, none and container:NAME cannot be combined with others";
            return Err(Error::Conflict(reason.to_owned()));
        }
        let mut change = InterfaceChange::AddDefaultBridge(used.mac);
        let is_default = is_default_bridge(&used.network);
        if is_default && options.network == NetworkMode::Bridge {
            return Err(is_on_already(&record.name, &used.network));
        } else if is_default {
            self.resolve_links(&mut used.links)?;
            options
                .join_default_bridge(used.clone())
                .map_err(Error::Conflict)?;
        } else {
            self.resolve(&mut used).await?;
            if options
                .endpoints
                .iter()
                .any(|it| it.network == used.network)
            {
                return Err(is_on_already(&record.name, &used.network));
            }
            options.endpoints.push(used.clone());
        }
        validate::standalone(&record.spec)?;
        let connected = async {
            if entry.run().is_some() {
                if !is_default {
                    let given = self
                        .join_network(entry.id, &record, &used, LEADER_TIMEOUT)
                        .await?;
                    change = InterfaceChange::Add(given, used.mac);
                }
                self.change_interfaces(entry, change).await?;
            }
            self.replace(entry, record).await
        };
        let connected = connected.await;
        self.settle(entry).await;
        connected
    }

    /// Takes a container off a network, also one that no longer exists.
    pub(crate) async fn disconnect_network(
        &self,
        entry: &Entry,
        reference: &str,
    ) -> Result<(), Error> {
        let _turn = entry.live_turn().await?;
        let mut record = Record::clone(&entry.record());
        let options = &mut record.spec.options;
        // As in Docker, the network mode stays, and applies again at the next start.
        match own_predefined(options, reference) {
            Some(Predefined::Host) if entry.run().is_some() => {
                let reason = "cannot disconnect container from host network; stop it first";
                return Err(Error::Conflict(reason.to_owned()));
            }
            Some(_) => return Ok(()),
            None => {}
        }

        let is_default = is_default_bridge(reference);
        let name = match is_default || options.endpoints.iter().any(|it| it.network == reference) {
            true => reference.to_owned(),
            false => {
                self.resolve(&mut EndpointConfig::on(reference))
                    .await?
                    .spec
                    .name
            }
        };
        let found = options.endpoints.iter().position(|it| it.network == name);
        match found {
            Some(index) => drop(options.endpoints.remove(index)),
            None if is_default && options.network == NetworkMode::Bridge => {
                (options.network, options.mac, options.links) = (NO_NETWORK, None, Vec::new());
            }
            None => {
                // Clients recognise "is not connected to".
                let reason = format!(
                    "container {} is not connected to network {name}",
                    record.name
                );
                return Err(Error::Conflict(reason));
            }
        }
        self.replace(entry, record).await?;
        let removed = self.remove_unwanted(entry).await;
        self.settle(entry).await;
        removed
    }

    /// After a change or a failed one: frees what the record does not have, and publishes the container's names.
    async fn settle(&self, entry: &Entry) {
        warn(
            entry.id,
            "cannot disconnect a container from a network",
            self.remove_unwanted(entry).await,
        );
        self.refresh_member(entry.id, &entry.record()).await;
        self.release_overlays(entry.id).await;
    }

    async fn change_interfaces(&self, entry: &Entry, change: InterfaceChange) -> Result<(), Error> {
        let id = entry.id;
        // A run that started without a network has only a namespace.
        if id.is_standalone() && self.netd.interfaces(id).await.is_none() {
            let (record, options) = (entry.record(), InterfaceOptions::default());
            let spec = &record.spec.task.container;
            let attached = self
                .netd
                .attach_standalone(id, &[], &options, (&[], spec))
                .await;
            attached.map_err(Error::failed)?;
        }
        let (network, action) = match &change {
            InterfaceChange::Add(attachment, _) => (attachment.network, "connect"),
            InterfaceChange::AddDefaultBridge(_) => (BRIDGE_ID, "connect"),
            InterfaceChange::Remove(network) => (*network, "disconnect"),
        };
        let before = self.netd.interfaces(id).await;
        let changed = self.netd.change_interfaces(id, change).await;
        if self.netd.interfaces(id).await != before {
            self.publish_network(network, action, Some(id));
        }
        let (sockets, address) = (
            self.netd.take_dns_sockets(id),
            self.netd.egress_address(id).await,
        );
        if let Some(run) = entry.run().filter(|_| !sockets.is_empty()) {
            warn(
                id,
                "cannot pass the DNS sockets to the supervisor",
                run.hold(&sockets).await,
            );
        }
        entry.change(|it| it.address = address);
        if id.is_standalone() {
            warn(
                id,
                "cannot update /etc/hosts",
                self.update_hosts(entry).await,
            );
        }
        changed.map_err(Error::failed)
    }

    /// Deletes the interfaces of a running container that its record does not have.
    async fn remove_unwanted(&self, entry: &Entry) -> Result<(), Error> {
        let held = self.netd.interfaces(entry.id).await;
        let Some(held) = held.filter(|_| entry.run().is_some()) else {
            return Ok(());
        };
        let record = entry.record();
        let options = &record.spec.options;
        let has = |name: &str, overlay| {
            options
                .endpoints
                .iter()
                .any(|it| (it.network.as_str(), it.overlay) == (name, overlay))
        };
        let mut unwanted: BTreeSet<NetworkId> = held.bridges.into_keys().collect();
        unwanted.retain(|id| match self.find_bridge(&id.to_string()) {
            Some(bridge) => !has(&bridge.spec.name, false),
            // That of a task is one of its service's networks.
            None => entry.id.is_standalone(),
        });
        let grants = self.grants(entry.id).into_iter();
        unwanted.extend(
            grants
                .filter(|it| !has(&it.network_name, true))
                .map(|it| it.network),
        );
        unwanted.extend(
            (held.default_bridge && options.network != NetworkMode::Bridge).then_some(BRIDGE_ID),
        );
        for network in unwanted {
            self.change_interfaces(entry, InterfaceChange::Remove(network))
                .await?;
        }
        Ok(())
    }

    /// Gives a running container the networks of its record, in its turn. Overlays wait for a session.
    pub(super) async fn converge(&self, entry: &Entry) -> Result<(), Error> {
        let (id, record) = (entry.id, entry.record());
        // A damaged record does not say which networks the container should have.
        if entry.damage().is_some() || entry.run().is_none_or(|run| run.ended().is_some()) {
            return Ok(());
        }
        self.remove_unwanted(entry).await?;
        let (held, options) = (
            self.netd.interfaces(id).await.unwrap_or_default(),
            &record.spec.options,
        );
        if options.network == NetworkMode::Bridge && !held.default_bridge {
            self.change_interfaces(entry, InterfaceChange::AddDefaultBridge(options.mac))
                .await?;
            self.refresh_member(id, &record).await;
        }
        let (grants, managers) = (self.grants(id), self.shared.config.network.managers());
        let has_session = managers.is_some_and(|it| it.is_connected());
        let mut result = Ok(());
        for used in options
            .endpoints
            .iter()
            .filter(|it| it.overlay && has_session)
        {
            let own = grants.iter().find(|it| it.network_name == used.network);
            // Attaching it again also tells the managers a new name.
            if own.is_some_and(|it| {
                it.container_name == record.name && held.overlays.contains_key(&it.network)
            }) {
                continue;
            }
            result = result.and(
                match self.join_overlay(id, &record, used, Duration::ZERO).await {
                    Ok(given) => {
                        self.change_interfaces(entry, InterfaceChange::Add(given, used.mac))
                            .await
                    }
                    Err(error) => Err(error),
                },
            );
        }
        result
    }
}

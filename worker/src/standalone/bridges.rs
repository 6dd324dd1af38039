//! Creates and removes user-defined bridges, and keeps netd's local view current. A bridge is a record; addresses are
//! chosen at each start, and recovered from netd.

use std::collections::BTreeMap;
use std::io;

use prost::Message;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::{BridgeUse, NetworkMode, StandaloneOptions};
use skep_proto::validate::{self, Invalid};
use skep_proto::wire::v1;

use super::bridge_table::{BridgeTable, Member, attachment};
use super::record::{FORMAT, Record, Records};
use super::{Config, DIRECTORY, Engine, Entry, Error, Phase, Standalone, lock, off_runtime};
use crate::clock::wall_now;

impl Config {
    fn bridge_records(&self) -> Records {
        Records(self.data_root.join(DIRECTORY).join("bridges"))
    }

    /// Blocks.
    pub(super) fn load_bridges(&self) -> io::Result<BTreeMap<NetworkId, Network>> {
        let mut networks = BTreeMap::new();
        for (id, bytes) in self.bridge_records().read_all::<NetworkId>()? {
            let bytes = bytes.unwrap_or_default();
            let message = bytes
                .strip_prefix(&[FORMAT])
                .and_then(|it| v1::Network::decode(it).ok());
            match message.and_then(|it| Network::try_from(it).ok()) {
                Some(network) => drop(networks.insert(id, network)),
                None => {
                    tracing::error!(network.id = %id, "cannot read the record of a bridge; restore it or create the bridge again")
                }
            }
        }
        Ok(networks)
    }
}

impl Standalone {
    /// Returns each bridge with the number of its running containers.
    pub(crate) fn bridges(&self) -> Vec<(Network, usize)> {
        let table = lock(&self.shared.bridges);
        let networks = table.networks.values();
        networks
            .map(|it| (it.clone(), table.on(it.id).count()))
            .collect()
    }

    /// Returns a bridge, and a container's address on it while that runs.
    pub(crate) fn on_bridge(
        &self,
        id: TaskId,
        name: &str,
    ) -> Option<(Network, Option<std::net::Ipv4Addr>)> {
        let table = lock(&self.shared.bridges);
        let network = table.find(name).ok()?;
        let own = table.on(network.id).find(|(member, ..)| *member == id);
        Some((network.clone(), own.map(|(.., at)| at.address)))
    }
}

fn member(record: &Record, attachments: Vec<AssignedAttachment>) -> Member {
    Member {
        name: record.name.clone(),
        hostname: record.spec.task.container.hostname.clone(),
        attachments,
    }
}

impl Engine {
    /// Changes the table and gives netd the result under one lock, so that no older view overtakes it.
    pub(super) fn change_bridges<T>(&self, change: impl FnOnce(&mut BridgeTable) -> T) -> T {
        let mut table = lock(&self.shared.bridges);
        let result = change(&mut table);
        self.netd.set_local_view(table.view());
        result
    }

    pub(crate) async fn create_bridge(&self, spec: NetworkSpec) -> Result<NetworkId, Error> {
        validate::network(&spec)?;
        if spec.ingress || spec.encrypted {
            let reason = "a bridge stays on its node, so it is neither encrypted nor for ingress; use overlay".to_owned();
            return Err(Invalid {
                field: "--driver",
                reason,
            }
            .into());
        }
        let id = NetworkId::new(rand::random());
        let network = self.change_bridges(|table| table.add(id, spec, wall_now()))?;
        let bytes = [vec![FORMAT], v1::Network::from(&network).encode_to_vec()].concat();
        let records = self.shared.config.bridge_records();
        let saved = off_runtime(move || {
            records
                .write(&id.to_string(), &bytes, true)
                .map_err(Error::failed)
        });
        saved
            .await
            .inspect_err(|_| self.change_bridges(|table| drop(table.networks.remove(&id))))?;
        Ok(id)
    }

    /// Removes a bridge on which no container runs. A stopped container needs a bridge of that name to start again.
    pub(crate) async fn remove_bridge(&self, reference: &str) -> Result<(), Error> {
        let network = self.change_bridges(|table| {
            let network = table.find(reference)?.clone();
            if let Some((_, member, _)) = table.on(network.id).next() {
                let (network, container) = (&network.spec.name, &member.name);
                return Err(Error::Conflict(format!(
                    "network {network} is in use by container {container}; stop it first"
                )));
            }
            table.networks.remove(&network.id);
            Ok(network)
        })?;
        let (id, records) = (network.id, self.shared.config.bridge_records());
        let removed = off_runtime(move || {
            skep_fs::tree::remove(&records.0.join(id.to_string())).map_err(Error::failed)
        });
        removed
            .await
            .inspect_err(|_| self.change_bridges(|table| drop(table.networks.insert(id, network))))
    }

    /// Replaces each reference to a bridge by its name, and checks that they can be combined.
    pub(super) fn resolve_bridges(&self, options: &mut StandaloneOptions) -> Result<(), Error> {
        let (table, mut names) = (lock(&self.shared.bridges), Vec::new());
        for used in &mut options.bridges {
            let spec = &table.find(&used.network)?.spec;
            let name = &spec.name;
            if names.contains(&name) {
                return Err(Error::Conflict(format!(
                    "the container is on network {name} already"
                )));
            }
            names.push(name);
            used.network.clone_from(name);
        }
        let mut all = table.networks.values();
        let is_internal =
            !names.is_empty() && all.all(|it| it.spec.internal || !names.contains(&&it.spec.name));
        if is_internal && (options.network == NetworkMode::Bridge || !options.ports.is_empty()) {
            let reason = "a container whose bridges are all internal can neither be on the default bridge nor publish ports";
            return Err(Error::Conflict(reason.to_owned()));
        }
        Ok(())
    }

    /// Connects a container that does not run to a bridge, or disconnects it.
    pub(crate) async fn set_bridge(
        &self,
        entry: &Entry,
        used: BridgeUse,
        connects: bool,
    ) -> Result<(), Error> {
        let _turn = entry.live_turn().await?;
        let mut record = Record::clone(&entry.record());
        if !matches!(entry.status().phase, Phase::Stopped) {
            let reason = format!(
                "the networks of container {} cannot change while it runs; stop it first",
                record.name
            );
            return Err(Error::Conflict(reason));
        }
        let options = &mut record.spec.options;
        let known = lock(&self.shared.bridges)
            .find(&used.network)
            .map(|it| it.spec.name.clone());
        let name = known.unwrap_or_else(|_| used.network.clone());
        if !options.set_bridge(
            BridgeUse {
                network: name,
                ..used
            },
            connects,
        ) {
            let state = if connects {
                "cannot be connected to that network"
            } else {
                "is not on that network"
            };
            return Err(Error::Conflict(format!(
                "container {} {state}",
                record.name
            )));
        }
        // A bridge that was removed must not keep the container from being disconnected from another such one.
        if connects {
            self.resolve_bridges(options)?;
        }
        validate::standalone(&record.spec)?;
        self.replace(entry, record).await
    }

    /// Chooses the addresses for a container's next run.
    pub(super) async fn join_bridges(
        &self,
        id: TaskId,
        record: &Record,
    ) -> Result<Vec<AssignedAttachment>, Error> {
        let uses = &record.spec.options.bridges;
        if uses.is_empty() {
            return Ok(Vec::new());
        }
        let attachments = self.change_bridges(|table| {
            let attachments = table.allocate(uses)?;
            table
                .members
                .insert(id, member(record, attachments.clone()));
            Ok::<_, Error>(attachments)
        })?;
        self.netd.publish_local_names().await;
        Ok(attachments)
    }

    /// Takes up the addresses that a previous daemon chose.
    pub(super) async fn recover_bridges(&self, id: TaskId, record: &Record) {
        let (uses, addresses) = (&record.spec.options.bridges, self.netd.addresses(id).await);
        if addresses.is_empty() {
            return;
        }
        let mut table = lock(&self.shared.bridges);
        let found = addresses.iter().zip(uses);
        let found = found.filter_map(|((network, address), used)| {
            Some(attachment(table.networks.get(network)?, used, *address))
        });
        let member = member(record, found.collect());
        table.members.insert(id, member);
    }

    /// Renames a container on its bridges, or with `None` frees its addresses.
    pub(super) async fn update_member(&self, id: TaskId, name: Option<String>) {
        if !lock(&self.shared.bridges).members.contains_key(&id) {
            return;
        }
        self.change_bridges(|table| {
            let renamed = table.members.remove(&id).zip(name);
            table
                .members
                .extend(renamed.map(|(member, name)| (id, Member { name, ..member })));
        });
        self.netd.publish_local_names().await;
    }
}

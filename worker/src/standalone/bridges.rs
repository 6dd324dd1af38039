//! Creates and removes user-defined bridges, and keeps netd's local view current. A bridge is a record; addresses are
//! chosen at each start, and recovered from netd.

use std::io;
use std::net::Ipv4Addr;

use prost::Message;
use skep_proto::assignment::AssignedAttachment;
use skep_proto::endpoint::{ContainerEndpoint, EndpointConfig};
use skep_proto::ids::{NetworkId, NodeId, TaskId};
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::standalone::{BRIDGE, NetworkMode};
use skep_proto::time::WallTime;
use skep_proto::validate::{self, Invalid};
use skep_proto::wire;

use super::bridge_table::{BridgeTable, Member, attachment};
use super::record::{FORMAT, Records};
use super::{Config, DIRECTORY, Error, Standalone, StandaloneRunner, off_runtime};
use crate::containers::record::Record;

const MAX_NAME: usize = 255;

impl Config {
    fn bridge_records(&self) -> Records {
        Records(self.data_root.join(DIRECTORY).join("bridges"))
    }

    /// Blocks.
    pub(super) fn load_bridges(&self) -> io::Result<BridgeTable> {
        let (mut table, records) = (BridgeTable::default(), self.bridge_records());
        for (id, bytes) in records.read_all::<NetworkId>()? {
            let bytes = bytes.unwrap_or_default();
            let message = bytes
                .strip_prefix(&[FORMAT])
                .and_then(|it| wire::Network::decode(it).ok());
            match message.and_then(|it| Network::try_from(it).ok()) {
                Some(network) => drop(table.networks.insert(id, network)),
                None => table.damage.push(format!(
                    "the record of bridge {id} is damaged; restore or remove {} and restart the daemon",
                    records.0.join(id.to_string()).display()
                )),
            }
        }
        Ok(table)
    }
}

impl Standalone {
    /// Returns each user-defined bridge with its running containers.
    pub(crate) fn bridges(&self) -> Vec<(Network, Vec<ContainerEndpoint>)> {
        let table = self.shared.bridges.lock();
        let with_members = |it: &Network| {
            let members = table.on(it.id).map(|(id, member, at)| ContainerEndpoint {
                aliases: at.aliases.clone(),
                ..endpoint(it.id, id, member, at.address)
            });
            (it.clone(), members.collect())
        };
        table.networks.values().map(with_members).collect()
    }

    /// Returns the default bridge with its running containers.
    pub(crate) async fn default_bridge(&self) -> Result<(Network, Vec<ContainerEndpoint>), Error> {
        let config = &self.shared.config;
        let netd = config.network.open(&config.exec_root).await;
        let subnet = netd.map_err(Error::failed)?.egress_subnet().await;
        let network = skep_proto::endpoint::default_bridge(subnet.unwrap_or_default());
        let table = self.shared.bridges.lock();
        let members = table.members.iter();
        let members =
            members.filter_map(|(id, it)| Some(endpoint(network.id, *id, it, it.default_address?)));
        let members = members.collect();
        Ok((network, members))
    }

    /// Returns a bridge, and a container's address on it while that runs.
    pub(crate) fn on_bridge(&self, id: TaskId, name: &str) -> Option<(Network, Option<Ipv4Addr>)> {
        let table = self.shared.bridges.lock();
        let network = table.find(name).ok()?;
        let own = table.on(network.id).find(|(member, ..)| *member == id);
        Some((network.clone(), own.map(|(.., at)| at.address)))
    }
}

fn endpoint(
    network: NetworkId,
    container: TaskId,
    member: &Member,
    address: Ipv4Addr,
) -> ContainerEndpoint {
    ContainerEndpoint {
        network,
        address,
        version: 0,
        node: NodeId::new(0),
        container,
        name: member.name.clone(),
        hostname: member.hostname.clone(),
        aliases: Vec::new(),
        ended: false,
    }
}

/// Docker allows nearly any name for a bridge.
fn check_name(name: &str) -> Result<(), Invalid> {
    let is_odd = |c: char| c.is_control() || "/=".contains(c);
    let reason = if name.parse::<NetworkMode>().is_ok() && !name.is_empty() {
        format!("\"{name}\" is a predefined network; choose another name")
    } else if name.is_empty()
        || name.len() > MAX_NAME
        || name.trim() != name
        || name.contains(is_odd)
    {
        format!(
            "{name:?} is not a name; use up to {MAX_NAME} bytes without '/', '=' or control characters"
        )
    } else {
        return Ok(());
    };
    Err(Invalid {
        field: "NETWORK",
        reason,
    })
}

impl StandaloneRunner {
    /// Changes the table and gives netd the result under one lock, so that no older view overtakes it.
    pub(super) fn change_bridges<T>(&self, change: impl FnOnce(&mut BridgeTable) -> T) -> T {
        let mut table = self.shared.bridges.lock();
        let result = change(&mut table);
        self.netd.set_isolated_bridges(table.isolated());
        self.netd.set_local_view(table.view());
        result
    }

    /// Like [`Self::change_bridges`], for a change of names, which resolve when this returns.
    async fn change_names(&self, change: impl FnOnce(&mut BridgeTable)) {
        let has_names = self.change_bridges(|table| {
            let had_names = table.has_names();
            change(table);
            had_names || table.has_names()
        });
        // The names of the cluster are computed again too, which the default bridge alone does not need.
        if has_names {
            self.netd.publish_local_names().await;
        }
    }

    pub(crate) async fn create_bridge(&self, spec: NetworkSpec) -> Result<NetworkId, Error> {
        check_name(&spec.name)?;
        let name = "local".to_owned();
        validate::network(&NetworkSpec {
            name,
            ..spec.clone()
        })?;
        if spec.ingress || spec.encrypted {
            let reason = "a bridge stays on its node, so it is neither encrypted nor for ingress; use overlay".to_owned();
            return Err(Invalid {
                field: "--driver",
                reason,
            }
            .into());
        }
        let id = NetworkId::new(rand::random());
        let network = self.change_bridges(|table| table.add(id, spec, WallTime::now()))?;
        let bytes = [vec![FORMAT], wire::Network::from(&network).encode_to_vec()].concat();
        let records = self.shared.config.bridge_records();
        let saved = off_runtime(move || {
            records
                .write(&id.to_string(), &bytes, true)
                .map_err(Error::failed)
        });
        saved
            .await
            .inspect_err(|_| self.change_bridges(|table| drop(table.networks.remove(&id))))?;
        self.publish_network(id, "create", None);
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
        let name = network.spec.name.clone();
        removed.await.inspect_err(|_| {
            self.change_bridges(|table| drop(table.networks.insert(id, network)))
        })?;
        self.shared
            .publish_network(id, ("bridge", name), "destroy", None);
        Ok(())
    }

    /// Reserves a container's address on a bridge. It has names there after [`Self::refresh_member`].
    pub(super) fn join_bridge(
        &self,
        id: TaskId,
        record: &Record,
        used: &EndpointConfig,
    ) -> Result<AssignedAttachment, Error> {
        let mut table = self.shared.bridges.lock();
        let given = table.allocate(id, used)?;
        if let Some(member) = table.members.get_mut(&id) {
            member.name.clone_from(&record.name);
        }
        Ok(given)
    }

    /// Returns a container with the addresses that netd has for it.
    async fn member(&self, id: TaskId, record: &Record) -> Option<Member> {
        let held = self.netd.interfaces(id).await?;
        let egress = self.netd.egress_address(id).await;
        let (table, options) = (self.shared.bridges.lock(), &record.spec.options);
        let bridges = || options.endpoints.iter().filter(|it| !it.overlay);
        let attachments = bridges().filter_map(|used| {
            let network = table.find(&used.network).ok()?;
            Some(attachment(network, used, *held.bridges.get(&network.id)?))
        });
        let links = bridges().flat_map(|used| {
            used.links
                .iter()
                .map(|it| (used.network.clone(), it.clone()))
        });
        let legacy = options
            .links
            .iter()
            .map(|it| (BRIDGE.to_owned(), it.clone()));
        Some(Member {
            name: record.name.clone(),
            hostname: record.spec.task.container.hostname.clone(),
            attachments: attachments.collect(),
            default_address: egress.filter(|_| held.default_bridge).map(|it| it.addr()),
            links: links.chain(legacy).collect(),
        })
    }

    /// Publishes a container's names on the bridges that it is attached to, and frees its addresses on the others.
    pub(super) async fn refresh_member(&self, id: TaskId, record: &Record) {
        let member = self.member(id, record).await;
        self.change_names(|table| {
            table.members.remove(&id);
            table.members.extend(member.map(|it| (id, it)));
        })
        .await;
    }

    /// Takes up the addresses that a previous daemon chose.
    pub(super) async fn recover_bridges(&self, id: TaskId, record: &Record) {
        if let Some(member) = self.member(id, record).await {
            self.shared.bridges.lock().members.insert(id, member);
        }
    }

    /// Renames a container on its bridges, or with `None` frees its addresses.
    pub(super) async fn update_member(&self, id: TaskId, name: Option<String>) {
        self.change_names(|table| {
            let renamed = table.members.remove(&id).zip(name);
            table
                .members
                .extend(renamed.map(|(member, name)| (id, Member { name, ..member })));
        })
        .await;
    }
}

//! The on-disk record of each attached task, stored next to the pinned namespaces.
//!
//! A reboot clears the records along with the namespaces. A record describes actual state, never desired state.

use std::fs;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use skep_proto::assignment::AssignedAttachment;
use skep_proto::ids::{NetworkId, TaskId};
use skep_proto::spec::Protocol;
use skep_proto::view::NetworkView;

use crate::error::NetError;
use crate::names::{
    Ns, SHARED_PORT, egress_port_of_task, interface, network_ns, open_port_of_task, port_of_task,
};

/// A port published only on the node that runs the task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostPort {
    /// The transport protocol.
    pub protocol: Protocol,
    /// The port on the node.
    pub published: u16,
    /// The port in the container.
    pub target: u16,
    /// The only address of the node at which it is open.
    pub address: Option<IpAddr>,
}

/// One attached task.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct Record {
    /// The format version. A daemon ignores records with a newer one.
    version: u32,
    /// Its network endpoints. The field name is a stored key.
    pub(crate) plugs: Vec<EndpointRecord>,
    /// Its address on the egress bridge.
    pub(crate) way_out: Option<Ipv4Addr>,
    /// The node's address on the egress bridge. `None` if an older release attached it.
    #[serde(default)]
    pub(crate) egress_gateway: Option<Ipv4Addr>,
    /// Whether its egress interface is on the shared port of the bridge.
    #[serde(default)]
    pub(crate) shared_egress: bool,
    /// The name of its egress interface, if that is not the one after its endpoints.
    #[serde(default)]
    pub(crate) egress_device: Option<String>,
    /// Whether it is on the default bridge, so that the node and other such containers reach its egress interface.
    #[serde(default)]
    pub(crate) default_bridge: bool,
    /// The MAC that a user chose for its egress interface.
    #[serde(default)]
    pub(crate) egress_mac: Option<[u8; 6]>,
    /// Whether its egress interface is still to get IPv6. It is not if an older release attached the container, which may
    /// have set up a VPN or a firewall for IPv4 only.
    #[serde(default)]
    pub(crate) awaits_ipv6: bool,
    /// Whether it never gets IPv6.
    #[serde(default)]
    pub(crate) is_ipv4_only: bool,
    /// Whether its DNS queries may be forwarded to external resolvers.
    pub(crate) outside: bool,
    pub(crate) ports: Vec<PortRecord>,
    /// DNS servers for external names, used instead of the node's resolvers.
    #[serde(default)]
    pub(crate) servers: Vec<IpAddr>,
    /// Its own search domains; the node's apply if there are none. `None` if an older release attached it.
    #[serde(default)]
    pub(crate) search: Option<Vec<String>>,
}

/// One interface on an overlay network.
#[derive(Clone, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct EndpointRecord {
    #[serde(with = "id")]
    pub(crate) network: NetworkId,
    pub(crate) address: Ipv4Net,
    pub(crate) device: String,
    pub(crate) ingress: bool,
    /// Whether it is on the shared port of the bridge.
    #[serde(default)]
    pub(crate) shared: bool,
    /// Whether its network gives no egress.
    #[serde(default)]
    pub(crate) internal: bool,
    /// Whether it is a standalone container's on an overlay, which may exist only while the view shows it.
    #[serde(default)]
    pub(crate) granted: bool,
    /// The MAC that a user chose.
    #[serde(default)]
    pub(crate) mac: Option<[u8; 6]>,
    /// The gateway address of a user-defined bridge with egress, which stands for the node.
    #[serde(default)]
    pub(crate) gateway: Option<Ipv4Addr>,
}

/// One host-mode published port.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, PartialEq, Eq)]
pub(crate) struct PortRecord {
    pub(crate) udp: bool,
    pub(crate) published: u16,
    pub(crate) target: u16,
    #[serde(default)]
    pub(crate) address: Option<IpAddr>,
    /// Whether the node's firewall applies to it. It does not if an older release attached the container.
    #[serde(default)]
    pub(crate) filtered: bool,
}

mod id {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};
    use skep_proto::ids::NetworkId;

    pub(super) fn serialize<S: Serializer>(id: &NetworkId, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<NetworkId, D::Error> {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

const VERSION: u32 = 1;
const SUFFIX: &str = "json";

impl EndpointRecord {
    /// Returns the name of its bridge port.
    pub(crate) fn port(&self, task: TaskId) -> String {
        match self.shared {
            true => SHARED_PORT.to_owned(),
            false => port_of_task(&task.to_string()),
        }
    }
}

impl Record {
    pub(crate) fn new(
        endpoints: Vec<EndpointRecord>,
        outside: bool,
        ports: Vec<PortRecord>,
    ) -> Self {
        Self {
            version: VERSION,
            plugs: endpoints,
            way_out: None,
            egress_gateway: None,
            shared_egress: false,
            egress_device: None,
            default_bridge: false,
            egress_mac: None,
            awaits_ipv6: true,
            is_ipv4_only: false,
            outside,
            ports,
            servers: Vec::new(),
            search: None,
        }
    }

    /// Returns the networks whose names it may resolve.
    pub(crate) fn scope(&self) -> Vec<NetworkId> {
        self.plugs
            .iter()
            .filter(|endpoint| !endpoint.ingress)
            .map(|endpoint| endpoint.network)
            .collect()
    }

    /// Returns the name of its port on the egress bridge.
    pub(crate) fn egress_port(&self, task: TaskId) -> String {
        match self.shared_egress {
            true => SHARED_PORT.to_owned(),
            false if self.default_bridge => open_port_of_task(&task.to_string()),
            false => egress_port_of_task(&task.to_string()),
        }
    }

    /// Returns the name of its egress interface.
    pub(crate) fn egress_name(&self) -> String {
        let chosen = self.egress_device.clone();
        chosen.unwrap_or_else(|| interface(self.plugs.len()))
    }

    /// Returns the interfaces whose MAC a user chose.
    pub(crate) fn with_own_mac(&self) -> Vec<String> {
        let endpoints = self.plugs.iter().filter(|it| it.mac.is_some());
        let egress = self
            .way_out
            .and(self.egress_mac)
            .map(|_| self.egress_name());
        endpoints
            .map(|it| it.device.clone())
            .chain(egress)
            .collect()
    }

    /// Returns the name of each interface in the container, with the namespace and the name of its bridge port.
    pub(crate) fn interfaces(&self, task: TaskId) -> impl Iterator<Item = (String, Ns, String)> {
        let overlays = self.plugs.iter().map(move |it| {
            let ns = network_ns(&it.network.to_string());
            (it.device.clone(), ns, it.port(task))
        });
        let egress = (self.egress_name(), Ns::Host, self.egress_port(task));
        overlays.chain(self.way_out.map(|_| egress))
    }

    /// Returns the gateway addresses of its user-defined bridges.
    pub(crate) fn bridge_gateways(&self) -> Vec<Ipv4Addr> {
        let endpoints = self.plugs.iter();
        endpoints.filter_map(|endpoint| endpoint.gateway).collect()
    }

    /// Its interface on the ingress network.
    pub(crate) fn ingress(&self) -> Option<&EndpointRecord> {
        self.plugs.iter().find(|endpoint| endpoint.ingress)
    }
}

/// Returns the record of a container that is about to be attached.
pub(crate) fn record_of(
    networks: &[(&AssignedAttachment, &NetworkView)],
    ports: &[HostPort],
) -> Record {
    let endpoints = networks
        .iter()
        .enumerate()
        .map(|(place, (attachment, network))| {
            // The ingress network has no on-link neighbours: all traffic goes through the gateway.
            let prefix = if network.ingress {
                32
            } else {
                network.subnet.prefix_len()
            };
            EndpointRecord {
                network: network.id,
                address: Ipv4Net::new(attachment.address, prefix).unwrap_or(network.subnet),
                device: interface(place),
                ingress: network.ingress,
                shared: false,
                internal: network.internal,
                granted: false,
                mac: None,
                gateway: None,
            }
        });
    let outside = networks.is_empty() || networks.iter().any(|(_, network)| !network.internal);
    let ports = ports.iter().map(|port| PortRecord {
        udp: port.protocol == Protocol::Udp,
        published: port.published,
        target: port.target,
        address: port.address,
        filtered: true,
    });
    Record::new(endpoints.collect(), outside, ports.collect())
}

fn path(dir: &Path, task: TaskId) -> PathBuf {
    dir.join(format!("{task}.{SUFFIX}"))
}

/// Loads all records in a directory, creating it if it is missing.
pub(crate) fn load_all(dir: &Path) -> Result<Vec<(TaskId, Record)>, NetError> {
    let failed = |act, source| NetError::Record {
        act,
        path: dir.to_owned(),
        source,
    };
    fs::create_dir_all(dir).map_err(|error| failed("create", error))?;
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| failed("list", error))? {
        let path = entry.map_err(|error| failed("list", error))?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let task = name
            .and_then(|name| name.strip_suffix(".json"))
            .and_then(|id| id.parse().ok());
        let Some(task) = task else { continue };
        let bytes = fs::read(&path).map_err(|error| failed("read", error))?;
        match serde_json::from_slice::<Record>(&bytes) {
            Ok(record) if record.version == VERSION => found.push((task, record)),
            Ok(_) => {
                tracing::warn!(task.id = %task, "ignoring a network record written by a newer skep")
            }
            // Left by a crash between create and write; that attach was never acknowledged.
            Err(error) => {
                tracing::warn!(task.id = %task, %error, "cannot read the task's network record")
            }
        }
    }
    Ok(found)
}

/// Writes a record atomically.
pub(crate) fn store(dir: &Path, task: TaskId, record: &Record) -> Result<(), NetError> {
    let path = path(dir, task);
    let write = || -> io::Result<()> {
        let fresh = path.with_extension("new");
        let mut file = fs::File::create(&fresh)?;
        file.write_all(&serde_json::to_vec(record)?)?;
        fs::rename(&fresh, &path)
    };
    write().map_err(|source| NetError::Record {
        act: "write",
        path: path.clone(),
        source,
    })
}

/// Removes a record. Succeeds if it does not exist.
pub(crate) fn remove(dir: &Path, task: TaskId) -> Result<(), NetError> {
    let path = path(dir, task);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(NetError::Record {
            act: "remove",
            path,
            source: error,
        }),
        _ => Ok(()),
    }
}

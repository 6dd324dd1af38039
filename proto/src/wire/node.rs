//! Wire conversions for nodes and their descriptions.

use std::net::SocketAddr;

use super::field::{
    address, address_bytes, bytes, enumeration, id, list, message, network_port, number, optional,
};
use super::{WireError, WireId};
use crate::ids::RaftId;
use crate::network::NetworkHealth;
use crate::node::{
    ManagerStatus, Node, NodeDescription, NodeMembership, NodeSpec, NodeStatus, PACED_SUFFIX, Roots,
};
use crate::time::{ClusterTime, WallTime};
use crate::wire;

impl From<&Node> for wire::Node {
    fn from(node: &Node) -> Self {
        Self {
            id: node.id.to_bytes(),
            version: node.version,
            created_ms: node.created.unix_millis(),
            spec: Some((&node.spec).into()),
            description: Some((&node.description).into()),
            address: address_bytes(node.address),
            status: Some((&node.status).into()),
            number: u32::from(node.number),
            manager: node.manager.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::Node> for Node {
    type Error = WireError;

    fn try_from(from: wire::Node) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            spec: message(from.spec, "spec")?,
            description: message(from.description, "description")?,
            address: address(&from.address, "address")?,
            status: message(from.status, "status")?,
            number: number(from.number, "number")?,
            manager: optional(from.manager, "manager")?,
        })
    }
}

impl From<NodeMembership> for wire::Place {
    fn from(place: NodeMembership) -> Self {
        Self {
            role: wire::Role::from(place.role).into(),
            raft: place.raft.map(|raft| raft.0),
        }
    }
}

impl TryFrom<wire::Place> for NodeMembership {
    type Error = WireError;

    fn try_from(from: wire::Place) -> Result<Self, WireError> {
        Ok(Self {
            role: enumeration::<wire::Role, _>(from.role, "role")?,
            raft: from.raft.map(RaftId),
        })
    }
}

impl From<&NodeSpec> for wire::NodeSpec {
    fn from(spec: &NodeSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.clone(),
            role: wire::Role::from(spec.role).into(),
            availability: wire::Availability::from(spec.availability).into(),
        }
    }
}

impl TryFrom<wire::NodeSpec> for NodeSpec {
    type Error = WireError;

    fn try_from(from: wire::NodeSpec) -> Result<Self, WireError> {
        Ok(Self {
            name: from.name,
            labels: from.labels,
            role: enumeration::<wire::Role, _>(from.role, "role")?,
            availability: enumeration::<wire::Availability, _>(from.availability, "availability")?,
        })
    }
}

impl From<&NodeDescription> for wire::NodeDescription {
    fn from(description: &NodeDescription) -> Self {
        Self {
            hostname: description.hostname.clone(),
            os: description.os.clone(),
            arch: description.arch.clone(),
            resources: Some(description.resources.into()),
            engine: description.engine.clone(),
            disk_fault: description.disk_fault.clone(),
            network: (description.network != NetworkHealth::default())
                .then(|| (&description.network).into()),
            labels: description.labels.clone(),
            routes: description.routes.iter().map(|net| (*net).into()).collect(),
            door: description.listen_port.map(u32::from),
            data_path: description.data_path.map(address_bytes),
            volumes: description.volumes.clone(),
            generic: description.generic.clone(),
            level: description.level,
            roots: description.roots.map(Into::into),
        }
    }
}

impl TryFrom<wire::NodeDescription> for NodeDescription {
    type Error = WireError;

    fn try_from(from: wire::NodeDescription) -> Result<Self, WireError> {
        Ok(Self {
            hostname: from.hostname,
            os: from.os,
            arch: from.arch,
            resources: message(from.resources, "resources")?,
            engine: from.engine,
            disk_fault: from.disk_fault,
            network: optional(from.network, "network")?.unwrap_or_default(),
            labels: from.labels,
            routes: list(from.routes, "routes")?,
            listen_port: from
                .door
                .map(|port| network_port(port, "door"))
                .transpose()?,
            data_path: (from.data_path.map(|it| address(&it, "data_path"))).transpose()?,
            volumes: from.volumes,
            generic: from.generic,
            level: from.level,
            roots: optional(from.roots, "roots")?,
        })
    }
}

impl From<Roots> for wire::Roots {
    fn from(roots: Roots) -> Self {
        Self {
            issuer: roots.issuer.to_vec(),
            trusted: roots.trusted.to_vec(),
        }
    }
}

impl TryFrom<wire::Roots> for Roots {
    type Error = WireError;

    fn try_from(from: wire::Roots) -> Result<Self, WireError> {
        Ok(Self {
            issuer: bytes(&from.issuer, "issuer")?,
            trusted: bytes(&from.trusted, "trusted")?,
        })
    }
}

impl From<&NodeStatus> for wire::NodeStatus {
    fn from(status: &NodeStatus) -> Self {
        Self {
            state: wire::NodeState::from(status.state).into(),
            since_ms: status.since.millis(),
            message: status.message.clone(),
            // Not written where the message says it: an older manager would drop the field.
            paced: status.paced && !status.message.ends_with(PACED_SUFFIX),
        }
    }
}

impl TryFrom<wire::NodeStatus> for NodeStatus {
    type Error = WireError;

    fn try_from(from: wire::NodeStatus) -> Result<Self, WireError> {
        Ok(Self {
            state: enumeration::<wire::NodeState, _>(from.state, "state")?,
            since: ClusterTime::from_millis(from.since_ms),
            paced: from.paced || from.message.ends_with(PACED_SUFFIX),
            message: from.message,
        })
    }
}

impl From<&ManagerStatus> for wire::ManagerStatus {
    fn from(status: &ManagerStatus) -> Self {
        Self {
            raft: status.raft.0,
            address: Some(status.address.into()),
        }
    }
}

impl TryFrom<wire::ManagerStatus> for ManagerStatus {
    type Error = WireError;

    fn try_from(from: wire::ManagerStatus) -> Result<Self, WireError> {
        Ok(Self {
            raft: RaftId(from.raft),
            address: message::<_, SocketAddr>(from.address, "address")?,
        })
    }
}

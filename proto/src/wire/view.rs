//! Wire conversions for a node's network view.

use super::field::{
    address, address_bytes, enumeration, id, ipv4, list, message, number, optional_address,
};
use super::{WireError, WireId};
use crate::difference::NetworkHead;
use crate::view::{EndpointView, NetworkView, NodeView, PortTarget, PortView, ServiceView, View};
use crate::wire;

impl From<&View> for wire::View {
    fn from(view: &View) -> Self {
        Self {
            data_path_port: u32::from(view.data_path_port),
            nodes: view.nodes.iter().map(Into::into).collect(),
            networks: view.networks.iter().map(Into::into).collect(),
            ports: view.ports.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::View> for View {
    type Error = WireError;

    fn try_from(from: wire::View) -> Result<Self, WireError> {
        Ok(Self {
            data_path_port: number(from.data_path_port, "data_path_port")?,
            nodes: list(from.nodes, "nodes")?,
            networks: list(from.networks, "networks")?,
            ports: list(from.ports, "ports")?,
        })
    }
}

impl From<&NodeView> for wire::NodeView {
    fn from(node: &NodeView) -> Self {
        Self {
            id: node.id.to_bytes(),
            address: address_bytes(node.address),
            number: u32::from(node.number),
            ingress: node.ingress.map(|address| address.octets().to_vec()),
            keys: node.keys.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::NodeView> for NodeView {
    type Error = WireError;

    fn try_from(from: wire::NodeView) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            address: address(&from.address, "address")?,
            number: number(from.number, "number")?,
            ingress: from
                .ingress
                .map(|bytes| ipv4(&bytes, "ingress"))
                .transpose()?,
            keys: list(from.keys, "keys")?,
        })
    }
}

impl From<&NetworkHead> for wire::NetworkHead {
    fn from(head: &NetworkHead) -> Self {
        Self {
            id: head.id.to_bytes(),
            name: head.name.clone(),
            revision: head.revision,
            vni: head.vni,
            subnet: Some(head.subnet.into()),
            gateway: head.gateway.octets().to_vec(),
            mtu: u32::from(head.mtu),
            internal: head.internal,
            ingress: head.ingress,
            encrypted: head.encrypted,
        }
    }
}

impl TryFrom<wire::NetworkHead> for NetworkHead {
    type Error = WireError;

    fn try_from(from: wire::NetworkHead) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            name: from.name,
            revision: from.revision,
            vni: from.vni,
            subnet: message(from.subnet, "subnet")?,
            gateway: ipv4(&from.gateway, "gateway")?,
            mtu: number(from.mtu, "mtu")?,
            internal: from.internal,
            ingress: from.ingress,
            encrypted: from.encrypted,
        })
    }
}

impl From<&NetworkView> for wire::NetworkView {
    fn from(network: &NetworkView) -> Self {
        Self {
            head: Some((&NetworkHead::of(network)).into()),
            endpoints: network.endpoints.iter().map(Into::into).collect(),
            services: network.services.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::NetworkView> for NetworkView {
    type Error = WireError;

    fn try_from(from: wire::NetworkView) -> Result<Self, WireError> {
        let head: NetworkHead = message(from.head, "head")?;
        Ok(head.with(
            list(from.endpoints, "endpoints")?,
            list(from.services, "services")?,
        ))
    }
}

impl From<&EndpointView> for wire::EndpointView {
    fn from(endpoint: &EndpointView) -> Self {
        Self {
            task: endpoint.task.to_bytes(),
            service: endpoint.service.to_bytes(),
            name: endpoint.name.clone(),
            address: endpoint.address.octets().to_vec(),
            node: endpoint.node.to_bytes(),
            state: wire::EndpointState::from(endpoint.state).into(),
            hostname: endpoint.hostname.clone(),
            targets: endpoint.targets.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::EndpointView> for EndpointView {
    type Error = WireError;

    fn try_from(from: wire::EndpointView) -> Result<Self, WireError> {
        Ok(Self {
            task: id(&from.task, "task")?,
            service: id(&from.service, "service")?,
            name: from.name,
            address: ipv4(&from.address, "address")?,
            node: id(&from.node, "node")?,
            state: enumeration::<wire::EndpointState, _>(from.state, "state")?,
            hostname: from.hostname,
            targets: list(from.targets, "targets")?,
        })
    }
}

impl From<&ServiceView> for wire::ServiceView {
    fn from(service: &ServiceView) -> Self {
        Self {
            id: service.id.to_bytes(),
            name: service.name.clone(),
            aliases: service.aliases.clone(),
            stack: service.stack.clone(),
            reserved_names: service.reserved_names.clone(),
            vip: service.vip.map(|address| address.octets().to_vec()),
        }
    }
}

impl TryFrom<wire::ServiceView> for ServiceView {
    type Error = WireError;

    fn try_from(from: wire::ServiceView) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            name: from.name,
            aliases: from.aliases,
            stack: from.stack,
            reserved_names: from.reserved_names,
            vip: from.vip.map(|bytes| ipv4(&bytes, "vip")).transpose()?,
        })
    }
}

impl From<&PortView> for wire::PortView {
    fn from(port: &PortView) -> Self {
        Self {
            service: port.service.to_bytes(),
            protocol: wire::Protocol::from(port.protocol).into(),
            published: u32::from(port.published),
            target: u32::from(port.target),
            mode: wire::PublishMode::from(port.mode).into(),
            address: port.address.map(address_bytes),
            filtered: port.filtered,
        }
    }
}

impl TryFrom<wire::PortView> for PortView {
    type Error = WireError;

    fn try_from(from: wire::PortView) -> Result<Self, WireError> {
        Ok(Self {
            service: id(&from.service, "service")?,
            protocol: enumeration::<wire::Protocol, _>(from.protocol, "protocol")?,
            published: number(from.published, "published")?,
            target: number(from.target, "target")?,
            mode: enumeration::<wire::PublishMode, _>(from.mode, "mode")?,
            filtered: from.filtered,
            address: optional_address(from.address, "address")?,
        })
    }
}

impl From<&PortTarget> for wire::PortTarget {
    fn from(port: &PortTarget) -> Self {
        Self {
            protocol: wire::Protocol::from(port.protocol).into(),
            published: u32::from(port.published),
            target: u32::from(port.target),
        }
    }
}

impl TryFrom<wire::PortTarget> for PortTarget {
    type Error = WireError;

    fn try_from(from: wire::PortTarget) -> Result<Self, WireError> {
        Ok(Self {
            protocol: enumeration::<wire::Protocol, _>(from.protocol, "protocol")?,
            published: number(from.published, "published")?,
            target: number(from.target, "target")?,
        })
    }
}

//! Wire conversions for the endpoints of standalone containers.

use super::{WireError, WireId, id, ipv4};
use crate::endpoint::{ContainerEndpoint, EndpointConfig, Link, MacAddress};
use crate::wire;

pub(super) fn mac_text(mac: Option<MacAddress>) -> String {
    mac.map(|it| it.to_string()).unwrap_or_default()
}

pub(super) fn mac(text: &str) -> Result<Option<MacAddress>, WireError> {
    let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
    parsed.map_err(|reason: String| WireError::new("mac", reason))
}

pub(super) fn links(texts: &[String]) -> Result<Vec<Link>, WireError> {
    let parsed: Result<Vec<Link>, String> = texts.iter().map(|it| it.parse()).collect();
    parsed.map_err(|reason| WireError::new("links", reason))
}

impl From<&EndpointConfig> for wire::EndpointConfig {
    fn from(used: &EndpointConfig) -> Self {
        Self {
            network: used.network.clone(),
            aliases: used.aliases.clone(),
            address: used.address.map(|it| it.octets().to_vec()),
            mac: mac_text(used.mac),
            links: used.links.iter().map(ToString::to_string).collect(),
            overlay: used.overlay,
        }
    }
}

impl TryFrom<wire::EndpointConfig> for EndpointConfig {
    type Error = WireError;

    fn try_from(from: wire::EndpointConfig) -> Result<Self, WireError> {
        Ok(Self {
            network: from.network,
            aliases: from.aliases,
            address: from.address.map(|it| ipv4(&it, "address")).transpose()?,
            mac: mac(&from.mac)?,
            links: links(&from.links)?,
            overlay: from.overlay,
        })
    }
}

impl From<&ContainerEndpoint> for wire::ContainerEndpoint {
    fn from(endpoint: &ContainerEndpoint) -> Self {
        Self {
            network: endpoint.network.to_bytes(),
            address: endpoint.address.octets().to_vec(),
            version: endpoint.version,
            node: endpoint.node.to_bytes(),
            container: endpoint.container.to_bytes(),
            name: endpoint.name.clone(),
            hostname: endpoint.hostname.clone(),
            aliases: endpoint.aliases.clone(),
            ended: endpoint.ended,
        }
    }
}

impl TryFrom<wire::ContainerEndpoint> for ContainerEndpoint {
    type Error = WireError;

    fn try_from(from: wire::ContainerEndpoint) -> Result<Self, WireError> {
        Ok(Self {
            network: id(&from.network, "network")?,
            address: ipv4(&from.address, "address")?,
            version: from.version,
            node: id(&from.node, "node")?,
            container: id(&from.container, "container")?,
            name: from.name,
            hostname: from.hostname,
            aliases: from.aliases,
            ended: from.ended,
        })
    }
}

//! The endpoints of standalone containers on networks. Pure.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;

use crate::ids::{NetworkId, NodeId, TaskId};
use crate::network::{Network, Predefined};

/// The id of the network `bridge`, in the manner of `host` and `none`.
pub const BRIDGE_ID: NetworkId = NetworkId::new(u128::from_be_bytes(*b"bridge.predefine"));

/// A network that a container is on, as the user described it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EndpointConfig {
    /// A reference to the network; its name once the container exists.
    pub network: String,
    /// DNS names on it besides the container's.
    pub aliases: Vec<String>,
    /// A fixed address.
    pub address: Option<Ipv4Addr>,
    /// The MAC address of its interface; by default one that follows from the address.
    pub mac: Option<MacAddress>,
    /// Names that only this container has for others.
    pub links: Vec<Link>,
    /// Whether the network is an overlay. The daemon sets it, so that a later bridge of that name changes nothing.
    pub overlay: bool,
}

impl EndpointConfig {
    /// Returns the defaults for a network.
    pub fn on(network: impl Into<String>) -> Self {
        Self {
            network: network.into(),
            ..Self::default()
        }
    }
}

/// The address of a container on a network. Those on overlays are stored in the cluster state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerEndpoint {
    /// The network.
    pub network: NetworkId,
    /// The address. With the network, it identifies the endpoint.
    pub address: Ipv4Addr,
    /// Log index of the last change.
    pub version: u64,
    /// The node of the container.
    pub node: NodeId,
    /// The container.
    pub container: TaskId,
    /// Its name.
    pub name: String,
    /// Its host name, if the user set one.
    pub hostname: Option<String>,
    /// Its other DNS names.
    pub aliases: Vec<String>,
    /// The container has left. The address is held until the nodes of the network have acknowledged that.
    pub ended: bool,
}

impl Network {
    /// Whether a container may have this address.
    pub fn is_host_address(&self, address: Ipv4Addr) -> bool {
        let reserved = [self.gateway, self.subnet.network(), self.subnet.broadcast()];
        self.subnet.contains(&address) && !reserved.contains(&address)
    }
}

/// Describes the default bridge as a network object.
pub fn default_bridge(subnet: Ipv4Net) -> Network {
    let mut network = Predefined::None.network();
    BRIDGE.clone_into(&mut network.spec.name);
    let gateway = subnet.hosts().next().unwrap_or(subnet.network());
    Network {
        id: BRIDGE_ID,
        subnet,
        gateway,
        ..network
    }
}

/// Whether a reference is the name or the id of the default bridge.
pub fn is_default_bridge(reference: &str) -> bool {
    reference == BRIDGE || (reference.len() >= 12 && BRIDGE_ID.to_string().starts_with(reference))
}

/// A unicast Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MacAddress(pub [u8; 6]);

impl FromStr for MacAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let byte = |part: &str| {
            let is_hex = part.len() == 2 && part.bytes().all(|it| it.is_ascii_hexdigit());
            u8::from_str_radix(part, 16).ok().filter(|_| is_hex)
        };
        let bytes: Option<Vec<u8>> = text.split([':', '-']).map(byte).collect();
        match bytes.and_then(|it| <[u8; 6]>::try_from(it).ok()) {
            Some(bytes @ [first, ..]) if first & 1 == 0 && bytes != [0; 6] => Ok(Self(bytes)),
            _ => Err(format!(
                "\"{text}\" is not a unicast MAC address, such as 02:42:ac:11:00:02"
            )),
        }
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// A DNS name that one container has for another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Link {
    /// The name of the other container.
    pub container: String,
    /// The DNS name.
    pub alias: String,
}

impl FromStr for Link {
    type Err = String;

    /// Also reads `/CONTAINER:/OWNER/ALIAS`, which is how Docker shows a link.
    fn from_str(text: &str) -> Result<Self, String> {
        let (container, alias) = text.split_once(':').unwrap_or((text, text));
        let [container, alias] = [container, alias].map(|it| it.rsplit('/').next().unwrap_or(it));
        if [container, alias]
            .iter()
            .any(|it| it.is_empty() || it.contains(':'))
        {
            return Err(format!("\"{text}\" is not CONTAINER[:ALIAS]"));
        }
        Ok(Self {
            container: container.to_owned(),
            alias: alias.to_owned(),
        })
    }
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.container, self.alias)
    }
}

/// Expands `PORT[-PORT][/PROTOCOL]` into ports in the form `80/tcp`.
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn exposed_ports(text: &str) -> Result<Vec<String>, String> {
    if text.contains(':') {
        return Err(format!("\"{text}\" is not PORT[-PORT][/PROTOCOL]"));
    }
    let ports = crate::port::ports(text).map_err(|reason| format!("\"{text}\" {reason}"))?;
    let ports = ports.iter();
    Ok(ports
        .map(|it| format!("{}/{}", it.target, it.protocol))
        .collect())
}

/// The name of the network that a container is on by default.
pub const BRIDGE: &str = "bridge";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_read_as_docker_reads_them() {
        let mac = |text: &str| text.parse::<MacAddress>().ok().map(|it| it.to_string());
        assert_eq!(mac("02-42-AC-11-00-02").unwrap(), "02:42:ac:11:00:02");
        for text in [
            "",
            "02:42",
            "01:00:5e:00:00:01",
            "00:00:00:00:00:00",
            "+2:42:ac:11:00:02",
        ] {
            assert_eq!(mac(text), None, "{text}");
        }
        for (text, expected) in [
            ("db", Some("db:db")),
            ("db:pg", Some("db:pg")),
            ("/db:/web/pg", Some("db:pg")),
            ("db:", None),
            ("a:b:c", None),
        ] {
            let link = text.parse::<Link>().ok().map(|it| it.to_string());
            assert_eq!(link.as_deref(), expected);
        }
        assert_eq!(exposed_ports("7-8/udp").unwrap(), ["7/udp", "8/udp"]);
        assert!(exposed_ports("80:80").is_err());
    }
}

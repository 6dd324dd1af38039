//! Parses flag values in Docker's syntax: durations, sizes, ports.

pub mod container;
pub mod file;
pub mod mount;
pub(crate) mod remove;

#[path = "read_streams.rs"]
mod streams;

use skep_proto::constraint::Key;
use skep_proto::port::{self, host_address};
use skep_proto::spec::{PortSpec, Protocol, PublishMode};

pub(crate) use streams::{Keys, Tail, keys, moment, tail, until};

pub use skep_proto::pair::{generic, label};
pub use skep_proto::unit::{bytes, cpus, duration, share, signal};

/// Reads a duration of more than 0.
pub(crate) fn timeout(text: &str) -> Result<std::time::Duration, String> {
    let timeout = Some(duration(text)?).filter(|timeout| !timeout.is_zero());
    timeout.ok_or_else(|| "it must be more than 0".to_owned())
}

/// A network named on the command line, not yet resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetworkArg {
    /// The network name or ID.
    pub name: String,
    /// Additional DNS names of the service on this network.
    pub aliases: Vec<String>,
}

/// The ports of one `--publish` flag: a single port or a range.
pub type Ports = Vec<PortSpec>;

/// Parses published ports: the short form, as in Compose files, or the long form.
///
/// # Errors
/// Fails if the syntax is invalid.
pub fn ports(text: &str) -> Result<Ports, String> {
    if text.contains('=') {
        return long_ports(text);
    }
    let written = port::ports(text).map_err(|reason| format!("\"{text}\" {reason}"))?;
    let each = written.into_iter().map(|port| {
        Ok(PortSpec {
            protocol: protocol(&port.protocol)?,
            target: port.target,
            published: port.published,
            mode: PublishMode::Ingress,
            address: host_address(port.address.as_deref().unwrap_or_default())?,
        })
    });
    each.collect()
}

/// The long form, whose `target` and `published` may be ranges.
fn long_ports(text: &str) -> Result<Ports, String> {
    let (mut target, mut published, mut rest) = (None, None, Vec::new());
    for part in text.split(',') {
        match part.split_once('=').map(|(key, value)| (key.trim(), value)) {
            Some(("target" | "dst", value)) => target = Some(value),
            Some(("published" | "src", value)) => published = Some(value),
            _ => rest.push(part),
        }
    }
    let is_range = |value: &str| value.contains('-') && !value.contains([':', '/', '=']);
    let Some(target) = target.filter(|it| is_range(it) && published.is_none_or(is_range)) else {
        return long_port(text).map(|port| vec![port]);
    };
    rest.push("target=1");
    let PortSpec {
        protocol,
        mode,
        address,
        ..
    } = long_port(&rest.join(","))?;
    let short = published.map_or(target.to_owned(), |it| format!("{it}:{target}"));
    let each = ports(&short)?.into_iter();
    Ok(each
        .map(|it| PortSpec {
            protocol,
            mode,
            address,
            ..it
        })
        .collect())
}

fn long_port(text: &str) -> Result<PortSpec, String> {
    let mut port = PortSpec {
        protocol: Protocol::Tcp,
        target: 0,
        published: None,
        mode: PublishMode::Ingress,
        address: None,
    };
    let number = |value: &str| match value.contains('-') {
        true => Err(format!(
            "\"{value}\": target and published must both be ranges, such as target=80-82,published=8080-8082"
        )),
        false => port_number(value),
    };
    for part in text.split(',') {
        let (key, value) = part
            .split_once('=')
            .ok_or_else(|| format!("\"{part}\" is not KEY=VALUE"))?;
        match key.trim() {
            "target" | "dst" => port.target = number(value)?,
            "published" | "src" => port.published = Some(number(value)?),
            "protocol" => port.protocol = protocol(value)?,
            "host_ip" => port.address = host_address(value)?,
            "mode" => {
                port.mode = match value {
                    "ingress" => PublishMode::Ingress,
                    "host" => PublishMode::Host,
                    _ => return Err(format!("mode \"{value}\" is neither ingress nor host")),
                }
            }
            other => {
                return Err(format!(
                    "unknown key \"{other}\"; expected target, published, protocol, mode or host_ip"
                ));
            }
        }
    }
    if port.target == 0 {
        Err(format!("\"{text}\" has no target port"))
    } else {
        Ok(port)
    }
}

/// Parses a container port: `TARGET` or `TARGET/udp`.
///
/// # Errors
/// Fails if the port or protocol is invalid, or a published port is given.
pub fn target_port(text: &str) -> Result<(u16, Protocol), String> {
    let (target, transport) = text.split_once('/').unwrap_or((text, "tcp"));
    if target.contains(':') {
        return Err(format!("\"{text}\": specify only the target port"));
    }
    Ok((port_number(target)?, protocol(transport)?))
}

fn port_number(text: &str) -> Result<u16, String> {
    match text.trim().parse::<u16>() {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(format!("\"{text}\" is not a port from 1 to 65535")),
    }
}

fn protocol(text: &str) -> Result<Protocol, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "tcp" => Ok(Protocol::Tcp),
        "udp" => Ok(Protocol::Udp),
        _ => Err(format!("\"{text}\" is neither tcp nor udp")),
    }
}

/// Parses a network: `NAME`, or `name=NAME,alias=ALIAS`.
///
/// # Errors
/// Fails if a key is unknown or the name is missing.
pub fn network(text: &str) -> Result<NetworkArg, String> {
    if !text.contains('=') {
        return Ok(NetworkArg {
            name: text.to_owned(),
            aliases: Vec::new(),
        });
    }
    let mut network = NetworkArg {
        name: String::new(),
        aliases: Vec::new(),
    };
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("name", value)) => network.name = value.to_owned(),
            Some(("alias", value)) => network.aliases.push(value.to_owned()),
            _ => return Err(format!("\"{part}\" is neither name=NETWORK nor alias=NAME")),
        }
    }
    if network.name.is_empty() {
        Err(format!("\"{text}\" has no network name"))
    } else {
        Ok(network)
    }
}

/// Parses `SERVICE=REPLICAS`.
///
/// # Errors
/// Fails if the syntax is invalid.
pub(crate) fn scale(text: &str) -> Result<(String, u32), String> {
    let invalid = || format!("\"{text}\" is not SERVICE=REPLICAS");
    let (service, replicas) = text.split_once('=').ok_or_else(invalid)?;
    if service.is_empty() {
        return Err(invalid());
    }
    replicas
        .parse()
        .map(|replicas| (service.to_owned(), replicas))
        .map_err(|_| format!("{service}: \"{replicas}\" is not a number of replicas"))
}

/// Parses a task's reservation as `KIND=AMOUNT`. Named resources are valid only for nodes.
///
/// # Errors
/// Fails if the kind is missing or the amount is not a number.
pub(crate) fn reserved(text: &str) -> Result<(String, u64), String> {
    let (kind, _) = generic(text)?;
    let amount = text.rsplit('=').next().unwrap_or_default().trim();
    let amount = amount.parse().map_err(|_| {
        format!("\"{text}\": the amount to reserve must be a number, such as {kind}=2")
    })?;
    Ok((kind, amount))
}

/// Parses a subnet or an address of a network, which is IPv4.
pub(crate) fn ipv4<T>(text: &str) -> anyhow::Result<T>
where
    T: std::str::FromStr<Err: std::error::Error + Send + Sync + 'static>,
{
    skep_proto::validate::refuse_ipv6(text)?;
    Ok(text.parse()?)
}

/// Parses `spread=KEY`.
///
/// # Errors
/// Fails if the prefix is missing or the key is invalid.
pub(crate) fn preference(text: &str) -> Result<Key, String> {
    let key = text.strip_prefix("spread=").ok_or_else(|| {
        format!(
            "\"{text}\" is not a preference; expected spread=KEY, such as spread=node.labels.zone"
        )
    })?;
    Key::from_any_case(key)
}

#[cfg(test)]
#[path = "read_tests.rs"]
mod tests;

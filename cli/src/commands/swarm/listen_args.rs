//! The advertise and listen address flags, in Docker's syntax.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

#[doc(hidden)]
pub use crate::compat::in_commands_swarm_listen_args::*;
use clap::Args;

/// The advertise and listen addresses of this node.
#[derive(Args, Debug, Default)]
pub struct AddressArgs {
    /// Address or interface at which other nodes reach this node [default: the only address, or for a join the one that
    /// reaches the manager].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = place)]
    pub advertise_addr: Option<HostPort>,
    /// Address to listen on for other nodes [default: all addresses].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = place)]
    pub listen_addr: Option<HostPort>,
    /// Port for control traffic between nodes [default: 2377].
    #[arg(long, value_name = "PORT")]
    pub control_port: Option<u16>,
    /// Not supported.
    #[arg(long, value_name = "ADDRESS|INTERFACE", value_parser = place, hide = true)]
    pub data_path_addr: Option<HostPort>,
}

/// A local address or interface, with an optional port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPort {
    /// The address or interface.
    pub host: Host,
    /// The port, if given.
    pub port: Option<u16>,
}

/// The host part of an address flag.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Host {
    /// An IP address.
    Address(IpAddr),
    /// The name of a network interface.
    Interface(String),
}

/// Parses an address or an interface name, with an optional port. Does not check that the interface exists.
///
/// # Errors
/// Fails if the port is invalid or the text is empty.
pub fn host_port(text: &str) -> Result<HostPort, String> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    if let Ok(address) = bare.unwrap_or(text).parse::<IpAddr>() {
        let (host, port) = (Host::Address(address), None);
        return Ok(HostPort { host, port });
    }
    let (host, port) = match text.rsplit_once(':') {
        None => (text, None),
        Some((host, port)) => match port.parse::<u16>() {
            Ok(port) if port > 0 => (host, Some(port)),
            _ => return Err(format!("\"{port}\" is not a port from 1 to 65535")),
        },
    };
    let host = match text.parse::<SocketAddr>() {
        Ok(address) => Host::Address(address.ip()),
        // As in Docker, a port without a host means all addresses.
        Err(_) if host.is_empty() && port.is_some() => Host::Address(Ipv4Addr::UNSPECIFIED.into()),
        Err(_) if host.is_empty() => {
            return Err("expected an address or an interface, such as eth0".to_owned());
        }
        Err(_) => Host::Interface(host.to_owned()),
    };
    Ok(HostPort { host, port })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_interfaces_may_have_a_port() {
        let address = |text: &str| Host::Address(text.parse().unwrap());
        let interface = |name: &str| Host::Interface(name.to_owned());
        for (text, host, port) in [
            ("192.0.2.1", address("192.0.2.1"), None),
            ("192.0.2.1:2377", address("192.0.2.1"), Some(2377)),
            ("2001:db8::1", address("2001:db8::1"), None),
            ("[2001:db8::1]", address("2001:db8::1"), None),
            ("[2001:db8::1]:2377", address("2001:db8::1"), Some(2377)),
            (":2377", address("0.0.0.0"), Some(2377)),
            ("eth0", interface("eth0"), None),
            ("eth0:2377", interface("eth0"), Some(2377)),
        ] {
            assert_eq!(host_port(text), Ok(HostPort { host, port }), "{text}");
        }
        for text in ["", "eth0:", "192.0.2.1:0", "192.0.2.1:99999"] {
            assert!(host_port(text).is_err(), "{text}");
        }
    }
}

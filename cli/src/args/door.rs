//! Where other nodes reach this one and where it listens for them, as Docker's users type it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use clap::Args;

/// Where this node is reached.
#[derive(Args, Debug, Default)]
pub struct DoorArgs {
    /// Address or interface at which other nodes reach this node [default: the only address, or for a join the one that
    /// reaches the manager].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = place)]
    pub advertise_addr: Option<Place>,
    /// Address to listen on for other nodes [default: all addresses].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = place)]
    pub listen_addr: Option<Place>,
    /// Port for control traffic between nodes [default: 2377].
    #[arg(long, value_name = "PORT")]
    pub control_port: Option<u16>,
    /// Not supported.
    #[arg(long, value_name = "ADDRESS|INTERFACE", value_parser = place, hide = true)]
    pub data_path_addr: Option<Place>,
}

/// An address of this machine, and a port where one was typed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Place {
    /// The address, or who has it.
    pub host: Host,
    /// The port.
    pub port: Option<u16>,
}

/// How an address was typed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Host {
    /// As itself.
    Address(IpAddr),
    /// By the name of the interface that has it.
    Interface(String),
}

/// Reads an address or the name of an interface, with a port or without. Which interfaces there are is not looked at.
///
/// # Errors
/// Says what is not understood.
pub fn place(text: &str) -> Result<Place, String> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'));
    if let Ok(address) = bare.unwrap_or(text).parse::<IpAddr>() {
        let (host, port) = (Host::Address(address), None);
        return Ok(Place { host, port });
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
        // As in Docker, a port alone stands for it at every address.
        Err(_) if host.is_empty() && port.is_some() => Host::Address(Ipv4Addr::UNSPECIFIED.into()),
        Err(_) if host.is_empty() => {
            return Err("expected an address or an interface, such as eth0".to_owned());
        }
        Err(_) => Host::Interface(host.to_owned()),
    };
    Ok(Place { host, port })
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
            assert_eq!(place(text), Ok(Place { host, port }), "{text}");
        }
        for text in ["", "eth0:", "192.0.2.1:0", "192.0.2.1:99999"] {
            assert!(place(text).is_err(), "{text}");
        }
    }
}

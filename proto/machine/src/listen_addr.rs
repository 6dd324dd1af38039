//! Parses and resolves the advertise and listen addresses of a node, looking up interfaces on this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, bail};
use clap::Args;

use crate::address::{self, Candidate};

/// Port for control traffic between nodes.
pub const CONTROL_PORT: u16 = 2377;

/// The advertise and listen addresses of this node.
#[derive(Args, Debug, Default)]
pub struct AddressArgs {
    /// Address or interface at which other nodes reach this node, or its public NAT address [default: the only address, or for a join the one that
    /// reaches the manager].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = host_port)]
    pub advertise_addr: Option<HostPort>,
    /// Address to listen on for other nodes [default: all addresses].
    #[arg(long, value_name = "ADDRESS|INTERFACE[:PORT]", value_parser = host_port)]
    pub listen_addr: Option<HostPort>,
    /// Port for control traffic between nodes [default: 2377].
    #[arg(long, value_name = "PORT")]
    pub control_port: Option<u16>,
    /// Address or interface for overlay traffic [default: the advertise address].
    #[arg(long, value_name = "ADDRESS|INTERFACE", value_parser = host_port)]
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

/// Resolves `HOST` or `HOST:PORT` to socket addresses.
///
/// # Errors
/// Fails if the host is unknown.
pub async fn resolve(text: &str) -> anyhow::Result<Vec<SocketAddr>> {
    let named = if let Ok(ip) = text.parse::<IpAddr>() {
        SocketAddr::new(ip, CONTROL_PORT).to_string()
    } else if text
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    {
        text.to_owned()
    } else {
        format!("{text}:{CONTROL_PORT}")
    };
    match tokio::net::lookup_host(&named).await {
        Ok(found) => Ok(found.collect()),
        Err(error) => anyhow::bail!("{text}: no such host ({error}); expected HOST or HOST:PORT"),
    }
}

/// Returns the advertise address, if given, and the listen address.
///
/// # Errors
/// Fails if an option does not match this machine or conflicts with another.
pub fn read(args: &AddressArgs) -> anyhow::Result<(Option<SocketAddr>, SocketAddr)> {
    of(args, &address::candidates()?)
}

/// Returns the address for overlay traffic, if one is given.
///
/// # Errors
/// Fails if it has a port, or is neither an interface of this machine nor the address of one machine.
pub fn data_path(args: &AddressArgs) -> anyhow::Result<Option<IpAddr>> {
    let Some(given) = &args.data_path_addr else {
        return Ok(None);
    };
    if given.port.is_some() {
        bail!("--data-path-addr: the port is a cluster setting; use swarm init --data-path-port");
    }
    let found = given.address(&address::candidates()?);
    let found = found.and_then(|found| address::check_unicast(found).map(|()| found));
    found.map(Some).context("--data-path-addr")
}

impl HostPort {
    fn address(&self, all: &[Candidate]) -> anyhow::Result<IpAddr> {
        match &self.host {
            Host::Address(address) => Ok(*address),
            Host::Interface(name) => address::of_interface(name, all),
        }
    }
}

fn of(args: &AddressArgs, all: &[Candidate]) -> anyhow::Result<(Option<SocketAddr>, SocketAddr)> {
    let at = |option: &'static str, typed: &Option<HostPort>| {
        let found = typed.as_ref().map(|typed| typed.address(all));
        found.transpose().context(option)
    };
    let typed = at("--advertise-addr", &args.advertise_addr)?;
    let listen = at("--listen-addr", &args.listen_addr)?;
    let port = port(args)?;
    let alone = listen.filter(|address| !address.is_unspecified());
    // A specific listen address is also the default advertise address.
    let advertise = typed.or(alone);
    if let (Some(listen), Some(advertise)) = (alone, advertise)
        && listen != advertise
        // Any other address is a NAT gateway's.
        && all.iter().any(|each| each.address == advertise)
    {
        bail!(
            "--listen-addr {listen}: other nodes would connect to {advertise}, where this node does not listen; \
             use the same address, or omit --listen-addr"
        );
    }
    let outward = address::preferred(all);
    let only_six = || !outward.is_empty() && outward.iter().all(|each| each.address.is_ipv6());
    // A listener on 0.0.0.0 does not accept IPv6 connections.
    let any = match advertise.map_or_else(only_six, |address| address.is_ipv6()) {
        true => IpAddr::from(Ipv6Addr::UNSPECIFIED),
        false => IpAddr::from(Ipv4Addr::UNSPECIFIED),
    };
    let advertise = advertise.map(|address| SocketAddr::new(address, port));
    Ok((advertise, SocketAddr::new(alone.unwrap_or(any), port)))
}

/// Returns the single port that this node listens on and advertises.
fn port(args: &AddressArgs) -> anyhow::Result<u16> {
    let places = [&args.advertise_addr, &args.listen_addr];
    let typed = places.into_iter().flatten().filter_map(|place| place.port);
    let mut typed: Vec<u16> = typed.chain(args.control_port).collect();
    typed.dedup();
    match typed.as_slice() {
        [] => Ok(CONTROL_PORT),
        [port] => Ok(*port),
        _ => bail!(
            "--advertise-addr, --listen-addr and --control-port give several ports: a node advertises the port on \
             which it listens; use only one"
        ),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Init {
        #[command(flatten)]
        addresses: AddressArgs,
    }

    /// Where a machine is reached and listens after `skep swarm init OPTIONS`.
    fn typed(options: &str) -> Result<String, String> {
        let line = format!("init {options}");
        let args = Init::try_parse_from(line.split_whitespace()).expect(options);
        let on = |interface: &str, address: &str| Candidate {
            interface: interface.into(),
            address: address.parse().unwrap(),
        };
        let all = [
            on("eth0", "192.0.2.1"),
            on("eth0", "2001:db8::1"),
            on("eth1", "198.51.100.1"),
        ];
        match of(&args.addresses, &all) {
            Ok((Some(advertise), listen)) => Ok(format!("{advertise} {listen}")),
            Ok((None, listen)) => Ok(format!("- {listen}")),
            Err(error) => Err(format!("{error:#}")),
        }
    }

    #[test]
    fn docker_style_addresses_are_accepted() {
        for (options, expected) in [
            ("", "- 0.0.0.0:2377"),
            ("--advertise-addr eth1", "198.51.100.1:2377 0.0.0.0:2377"),
            ("--advertise-addr eth0:2400", "192.0.2.1:2400 0.0.0.0:2400"),
            ("--listen-addr 0.0.0.0:2377", "- 0.0.0.0:2377"),
            (
                "--advertise-addr 192.0.2.1:2377 --listen-addr 192.0.2.1:2377",
                "192.0.2.1:2377 192.0.2.1:2377",
            ),
            ("--listen-addr eth1", "198.51.100.1:2377 198.51.100.1:2377"),
            (
                "--advertise-addr 2001:db8::1",
                "[2001:db8::1]:2377 [::]:2377",
            ),
            (
                "--advertise-addr 203.0.113.1 --listen-addr eth0",
                "203.0.113.1:2377 192.0.2.1:2377",
            ),
        ] {
            assert_eq!(typed(options).as_deref(), Ok(expected), "{options}");
        }
    }

    #[test]
    fn invalid_addresses_are_refused_with_the_reason() {
        for (options, words) in [
            ("--advertise-addr eth7", "198.51.100.1 (eth1)"),
            (
                "--advertise-addr eth0 --listen-addr eth1",
                "192.0.2.1, where this node does not listen",
            ),
            ("--advertise-addr eth0:1 --control-port 2", "several ports"),
        ] {
            let error = typed(options).expect_err(options);
            assert!(error.contains(words), "{error}");
        }
    }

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

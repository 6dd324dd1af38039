//! Resolves the advertise and listen addresses from the flags, looking up interfaces on this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, bail};

use super::listen_args::{AddressArgs, Host, HostPort};
use skep_daemon::address;
use skep_daemon::address::Candidate;

/// Port for control traffic between nodes.
pub const CONTROL_PORT: u16 = 2377;

/// Returns the advertise address, if given, and the listen address.
///
/// # Errors
/// Fails if an option does not match this machine or conflicts with another.
pub fn read(args: &AddressArgs) -> anyhow::Result<(Option<SocketAddr>, SocketAddr)> {
    of(args, &address::candidates()?)
}

fn of(args: &AddressArgs, all: &[Candidate]) -> anyhow::Result<(Option<SocketAddr>, SocketAddr)> {
    let at = |option: &'static str, typed: &Option<HostPort>| {
        let found = typed.as_ref().map(|place| match &place.host {
            Host::Address(address) => Ok(*address),
            Host::Interface(name) => address::of_interface(name, all),
        });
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
    {
        bail!(
            "--listen-addr {listen}: other nodes would connect to {advertise}, where this node does not listen; \
             use the same address, or omit --listen-addr"
        );
    }
    let packets = at("--data-path-addr", &args.data_path_addr)?;
    if let Some(packets) = packets.filter(|packets| Some(*packets) != advertise) {
        bail!(
            "--data-path-addr {packets}: overlay networks always use the advertise address; omit it, or pass this \
             address to --advertise-addr"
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
    use crate::commands::grammar::{Cli, Command};
    use crate::commands::swarm::args::SwarmCommand;

    /// Where a machine is reached and listens after `skep swarm init OPTIONS`.
    fn typed(options: &str) -> Result<String, String> {
        let line = format!("skep swarm init {options}");
        let read = Cli::try_parse_from(line.split_whitespace()).expect(options);
        let Command::Swarm(SwarmCommand::Init(args)) = read.command else {
            panic!("{line}");
        };
        let on = |interface: &str, address: &str| Candidate {
            interface: interface.into(),
            address: address.parse().unwrap(),
        };
        let all = [
            on("eth0", "192.0.2.1"),
            on("eth0", "2001:db8::1"),
            on("eth1", "198.51.100.1"),
        ];
        match of(&args.door, &all) {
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
                "--advertise-addr eth0 --data-path-addr eth0",
                "192.0.2.1:2377 0.0.0.0:2377",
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
            (
                "--advertise-addr eth0 --data-path-addr eth1",
                "overlay networks",
            ),
        ] {
            let error = typed(options).expect_err(options);
            assert!(error.contains(words), "{error}");
        }
    }
}

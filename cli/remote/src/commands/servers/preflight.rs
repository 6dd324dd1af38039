//! Checks that machines can be nodes of one cluster: their membership, their addresses, and the ports between them.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;
use ipnet::IpNet;
use skep_proto::encryption::is_public;
use skep_proto::network::KeySlot;
use tokio::io::AsyncReadExt;

use super::args::MachineArgs;
use super::clones::{self, Finding};
use super::cluster;
use super::host::{self, Host, all_pass};
use crate::commands::client::Client;
use crate::endpoint::ssh::{PROVISION, Pipe};
use crate::node::ports::{self, Port};

/// The value of `--advertise-addr` that selects the address of each SSH destination.
const AS_FOR_SSH: &str = "ssh";

/// The cluster that machines are to be nodes of.
pub(super) struct Target {
    /// `None` for a cluster that does not exist yet.
    pub(super) id: Option<String>,
    pub(super) control_port: u16,
    pub(super) data_path_port: u16,
    /// The control addresses of its nodes that are up.
    pub(super) nodes: Vec<SocketAddr>,
    /// The host names of those nodes.
    pub(super) node_names: Vec<String>,
    /// Whether it encrypts all traffic between nodes; `None` lets the addresses decide.
    pub(super) encrypts: Option<bool>,
}

/// What the checks have settled.
pub(super) struct Layout {
    /// The advertise address of each host.
    pub(super) addresses: Vec<SocketAddr>,
    /// Whether all traffic between nodes is encrypted.
    pub(super) encrypts: bool,
}

/// Checks the hosts, and changes nothing. `manager` is a node of the cluster that is not among them.
pub(super) async fn check(
    hosts: &[Host],
    target: &Target,
    args: &MachineArgs,
    manager: Option<&Client>,
) -> anyhow::Result<Layout> {
    check_clones(hosts, target)?;
    let addresses = check_each(hosts, target, args).await?;
    let encrypts = check_encryption(hosts, &addresses, target)?;
    let layout = Layout {
        addresses,
        encrypts,
    };
    let Err(error) = check_ports(hosts, &layout, target, manager).await else {
        return Ok(layout);
    };

    let mut chosen = hosts.iter().zip(&layout.addresses);
    match chosen.find(|(host, address)| is_behind_nat(host) && has_address(host, address.ip())) {
        Some((host, _)) => bail!(
            "{error:#}\n{host} seems to be behind a NAT; if the nodes cannot reach its private address, add: \
             --advertise-addr {AS_FOR_SSH}"
        ),
        None => Err(error),
    }
}

fn check_clones(hosts: &[Host], target: &Target) -> anyhow::Result<()> {
    let (mut earlier, mut results) = (Vec::new(), Vec::new());
    for host in hosts {
        let mut result = Ok(());
        for finding in clones::compare(&host.report, &earlier, &target.node_names) {
            match finding {
                Finding::Refusal(text) => result = Err(anyhow::Error::msg(text)),
                Finding::Warning(text) => host.say(&format!("warning: {text}")),
            }
        }
        results.push(result);
        earlier.push((host.to_string(), &host.report));
    }
    all_pass(hosts, results).map(drop)
}

/// Returns whether the cluster is to encrypt all traffic between nodes. If so, every host must be able to.
fn check_encryption(
    hosts: &[Host],
    addresses: &[SocketAddr],
    target: &Target,
) -> anyhow::Result<bool> {
    let is_exposed = addresses.iter().any(|address| is_public(address.ip()));
    // A single machine sends nothing to another yet, so it is not refused for that.
    let is_excused = matches!(hosts, [only] if !only.report.can_encrypt);
    let encrypts = target.encrypts.unwrap_or(is_exposed && !is_excused);
    if !encrypts {
        return Ok(false);
    }

    let (reason, way_out) = match target.encrypts {
        Some(_) => ("the cluster encrypts all traffic between nodes", ""),
        None => (
            "traffic between nodes with public addresses is encrypted",
            ", or allow cleartext with --encrypt=false",
        ),
    };
    let results = hosts.iter().map(|host| {
        ensure!(
            host.report.can_encrypt,
            "{reason}, but its kernel lacks WireGuard; install the module wireguard{way_out}"
        );
        Ok(())
    });
    all_pass(hosts, results).map(|_| true)
}

fn has_address(host: &Host, address: IpAddr) -> bool {
    host.report.addresses.iter().any(|(_, own)| *own == address)
}

fn is_behind_nat(host: &Host) -> bool {
    let mut addresses = host.ssh_addresses.iter();
    !host.ssh_addresses.is_empty() && !addresses.any(|address| has_address(host, *address))
}

/// Checks that all machines reach the ports of the new ones and of the cluster's nodes.
async fn check_ports(
    hosts: &[Host],
    layout: &Layout,
    target: &Target,
    manager: Option<&Client>,
) -> anyhow::Result<()> {
    let addresses = &layout.addresses;
    let udp_ports = if layout.encrypts {
        Vec::from(KeySlot::ALL.map(|slot| slot.port(target.data_path_port)))
    } else {
        vec![target.data_path_port]
    };
    let ports_at = |tcp: SocketAddr| {
        let udp = udp_ports.iter();
        let udp = udp.map(|port| Port::Udp(SocketAddr::new(tcp.ip(), *port)));
        Vec::from_iter(std::iter::once(Port::Tcp(tcp)).chain(udp))
    };
    let new = hosts
        .iter()
        .zip(addresses.iter().copied())
        .filter(|(host, _)| host.report.member.is_none());
    let new = Vec::from_iter(new.map(|(host, tcp)| (host, ports_at(tcp))));
    let listeners = join_all(new.iter().map(|(host, ports)| listen(host, ports)));
    let listeners = all_pass(
        &Vec::from_iter(new.iter().map(|entry| entry.0)),
        listeners.await,
    )?;
    let opened = Vec::from_iter(new.iter().flat_map(|(_, ports)| ports).copied());
    // The kernel holds the UDP port of a member, so only the overlay test can reach that.
    let all = target
        .nodes
        .iter()
        .copied()
        .map(Port::Tcp)
        .chain(opened.iter().copied());
    let all = &Vec::from_iter(all);
    let results = join_all(hosts.iter().zip(addresses).map(|(host, own)| async move {
        // A NAT need not let a machine reach its own public address.
        let is_needed = |(Port::Tcp(address) | Port::Udp(address)): &&Port| {
            address.ip() != own.ip() || has_address(host, own.ip())
        };
        let needed = serde_json::to_string(&Vec::from_iter(all.iter().filter(is_needed)))?;
        all_open(serde_json::from_str(
            &host.login.step(&["reach", &needed]).await?,
        )?)
    }));
    all_pass(hosts, results.await)?;
    if let Some(manager) = manager {
        all_pass(&["the manager"], [reach_from(manager, &opened).await])?;
    }
    for listener in listeners {
        // The ports are free once the command has exited.
        let (mut output, input) = listener.into_inner();
        drop(input);
        output.read_to_end(&mut Vec::new()).await?;
    }
    Ok(())
}

/// Lets a host respond on its TCP port, which comes first, and on its UDP ports.
async fn listen(host: &Host, ports: &[Port]) -> anyhow::Result<Pipe> {
    host.say("testing the ports");
    let local = ports
        .iter()
        .map(|(Port::Tcp(address) | Port::Udp(address))| {
            let own = Some(address.ip()).filter(|ip| has_address(host, *ip));
            SocketAddr::new(own.unwrap_or(ports::unspecified(*address)), address.port()).to_string()
        });
    let local = Vec::from_iter(local);
    let words = ["listen"]
        .into_iter()
        .chain(local.iter().map(String::as_str));
    host.login.start(&Vec::from_iter(words)).await
}

/// Returns the advertise address of each host, if each may join by itself.
async fn check_each(
    hosts: &[Host],
    target: &Target,
    args: &MachineArgs,
) -> anyhow::Result<Vec<SocketAddr>> {
    let (mut taken, mut results) = (target.nodes.clone(), Vec::new());
    let mut check = async |host: &Host| {
        let report = &host.report;
        for warning in &report.verdict.warnings {
            host.say(&format!("warning: {warning}"));
        }
        let address = admit(host, target, args.advertise_addr.as_deref())?;
        if report.member.is_some() {
            host.connect_member().await?;
        } else {
            ensure!(
                !taken.contains(&address),
                "another node has its address {}; if this machine was that node, remove it with skep node rm --force, \
                 and otherwise choose a shared network with --advertise-addr",
                address.ip()
            );
        }
        ensure!(
            taken.is_empty()
                || taken
                    .iter()
                    .any(|other| other.is_ipv4() == address.is_ipv4()),
            "its address {} is of another IP version than those of the other nodes; all nodes need IPv4, or all IPv6",
            address.ip()
        );
        taken.push(address);
        match &report.verdict.forwarding {
            Some(it) if !report.can_fix_firewall => bail!("{}; run there: {}", it.found, it.fix),
            Some(it) if !args.fix_firewall => {
                bail!("{}; to allow that traffic, add --fix-firewall", it.found)
            }
            _ => Ok(address),
        }
    };
    for host in hosts {
        results.push(check(host).await);
    }
    all_pass(hosts, results)
}

async fn reach_from(manager: &Client, ports: &[Port]) -> anyhow::Result<()> {
    if let Some(ssh) = manager.ssh() {
        let ports = serde_json::to_string(ports)?;
        let words = [&PROVISION[..], &["reach", &ports]].concat();
        all_open(serde_json::from_str(&host::run(ssh, &words).await?)?)
    } else if cluster::status(manager).await.is_ok() {
        all_open(ports::unreachable(ports).await)
    } else {
        // A token runs no command on a manager.
        Ok(())
    }
}

fn all_open(closed: Vec<String>) -> anyhow::Result<()> {
    ensure!(
        closed.is_empty(),
        "cannot reach {}; if that machine is up, allow that in the firewalls of both machines and of the network",
        closed.join(", ")
    );
    Ok(())
}

/// Returns the advertise address of a machine that may join.
fn admit(host: &Host, target: &Target, selector: Option<&str>) -> anyhow::Result<SocketAddr> {
    let report = &host.report;
    if let Some(member) = &report.member {
        ensure!(
            target.id.as_ref() == Some(&member.cluster),
            "it is in another cluster ({}); to take it out, run there: skep swarm leave",
            member.cluster
        );
        return Ok(member.advertise);
    }
    if let Some(version) = report
        .package
        .as_ref()
        .filter(|packaged| **packaged != report.version)
    {
        bail!(
            "a package has installed skep {version}; remove it, or install that of {}",
            report.version
        );
    }

    let public = &host.ssh_addresses;
    let given = selector.and_then(|text| text.parse().ok());
    let chosen = match given.filter(|address| public.contains(address)) {
        Some(address) => address,
        None if selector == Some(AS_FOR_SSH) => {
            let first = public.iter().min_by_key(|address| address.is_ipv6());
            *first.context("cannot look up the address of its SSH destination")?
        }
        None => address(&report.addresses, selector)?,
    };
    Ok(SocketAddr::new(chosen, target.control_port))
}

/// Does not guess between networks: the user may want the traffic on a private one.
fn address(all: &[(String, IpAddr)], selector: Option<&str>) -> anyhow::Result<IpAddr> {
    let matches = |(interface, address): &&(String, IpAddr)| {
        selector.is_none_or(|wanted| {
            wanted == interface
                || wanted.parse() == Ok(*address)
                || wanted
                    .parse::<IpNet>()
                    .is_ok_and(|net| net.contains(address))
        })
    };
    let mut found: Vec<IpAddr> = all.iter().filter(matches).map(|entry| entry.1).collect();
    if found.iter().any(IpAddr::is_ipv4) {
        found.retain(IpAddr::is_ipv4);
    }
    if let [only] = found[..] {
        return Ok(only);
    }
    let listed = Vec::from_iter(
        all.iter()
            .map(|(interface, address)| format!("{address} ({interface})")),
    );
    bail!(
        "--advertise-addr INTERFACE|SUBNET must select one of its addresses: {}; behind a NAT, use: --advertise-addr {AS_FOR_SSH}",
        listed.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exactly_one_address_must_match() {
        let all = [
            ("eth0", "192.0.2.1"),
            ("eth0", "2001:db8::1"),
            ("eth1", "10.0.0.1"),
        ];
        let all = all.map(|(interface, address)| (interface.to_owned(), address.parse().unwrap()));
        assert_eq!(address(&all[..2], None).unwrap(), all[0].1);
        for (selector, index) in [
            ("eth0", 0),
            ("2001:db8::/32", 1),
            ("10.0.0.0/8", 2),
            ("10.0.0.1", 2),
        ] {
            assert_eq!(address(&all, Some(selector)).unwrap(), all[index].1);
        }
        for selector in [None, Some("eth2"), Some("0.0.0.0/0")] {
            let error = address(&all, selector).unwrap_err().to_string();
            assert!(error.contains("10.0.0.1 (eth1)"), "{error}");
        }
    }
}

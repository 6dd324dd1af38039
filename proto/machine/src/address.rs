//! Chooses this node's advertise address.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use anyhow::{Context, bail};
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;

/// The name prefix of the interfaces that skep creates.
const OWN_PREFIX: &str = "skep";
/// The name prefixes of the bridges that Docker, Podman, CNI, libvirt, LXC, LXD and Incus create for local containers
/// and VMs.
const LOCAL_BRIDGES: [&str; 7] = [
    "docker", "podman", "cni", "virbr", "lxcbr", "lxdbr", "incusbr",
];
/// The bridge name of a user-defined Docker network: this prefix and this many digits of the network ID.
const DOCKER_NETWORK: (&str, usize) = ("br-", 12);
/// Lists each IPv6 address with its device's index, its prefix length, its scope and its flags.
const IPV6_ADDRESSES: &str = "/proc/thread-self/net/if_inet6";

/// An address of this machine and the interface that has it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    /// Name of the interface.
    pub interface: String,
    /// The address.
    pub address: IpAddr,
}

impl Candidate {
    /// Returns whether its interface connects only to local containers or VMs, not to other machines.
    fn is_inward(&self) -> bool {
        let (prefix, digits) = DOCKER_NETWORK;
        let name = self.interface.as_str();
        let id = name.strip_prefix(prefix);
        LOCAL_BRIDGES.iter().any(|inward| name.starts_with(inward))
            || id.is_some_and(|id| {
                id.len() == digits && id.bytes().all(|digit| digit.is_ascii_hexdigit())
            })
    }
}

/// Returns the candidates for automatic selection: all but local bridges such as Docker's, unless there are no others,
/// as on a machine without a network.
pub fn preferred(all: &[Candidate]) -> Vec<&Candidate> {
    let outward: Vec<&Candidate> = all.iter().filter(|each| !each.is_inward()).collect();
    match outward.is_empty() {
        true => all.iter().collect(),
        false => outward,
    }
}

/// Returns the addresses that other machines may reach: those of interfaces that are up, except loopback, link-local
/// and temporary ones.
///
/// # Errors
/// Fails if the interfaces cannot be listed.
pub fn candidates() -> anyhow::Result<Vec<Candidate>> {
    let listing = std::fs::read_to_string(IPV6_ADDRESSES).unwrap_or_default();
    let temporary = temporary_addresses(&listing);

    let mut found = Vec::new();
    for interface in getifaddrs().context("cannot list the interfaces of this machine")? {
        let up = interface.flags.contains(InterfaceFlags::IFF_UP);
        let loopback = interface.flags.contains(InterfaceFlags::IFF_LOOPBACK);
        let Some(address) = interface.address.filter(|_| up && !loopback) else {
            continue;
        };
        let address = match (address.as_sockaddr_in(), address.as_sockaddr_in6()) {
            (Some(v4), _) => IpAddr::V4(v4.ip()),
            (None, Some(v6)) => IpAddr::V6(v6.ip()),
            (None, None) => continue,
        };
        let local = match address {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        // skep's own bridges connect to containers, not to other machines.
        let ours = interface.interface_name.starts_with(OWN_PREFIX);
        if !local && !ours && !temporary.contains(&address) {
            found.push(Candidate {
                interface: interface.interface_name,
                address,
            });
        }
    }
    Ok(found)
}

/// Returns the addresses of privacy extensions in the kernel's listing. They last for about a day.
fn temporary_addresses(listing: &str) -> Vec<IpAddr> {
    const TEMPORARY: u32 = 1;
    let temporary = |line: &str| {
        let mut fields = line.split_whitespace();
        let address = u128::from_str_radix(fields.next()?, 16).ok()?;
        let flags = u32::from_str_radix(fields.nth(3)?, 16).ok()?;
        (flags & TEMPORARY != 0).then(|| Ipv6Addr::from_bits(address).into())
    };
    listing.lines().filter_map(temporary).collect()
}

/// Returns the address to advertise: the requested one, which may be a NAT gateway's, or without a request the only candidate,
/// preferring IPv4.
///
/// # Errors
/// Fails with a list of the candidates if there is not exactly one match.
pub fn choose(requested: Option<SocketAddr>, port: u16) -> anyhow::Result<SocketAddr> {
    pick(requested, port, &candidates()?)
}

fn pick(requested: Option<SocketAddr>, port: u16, all: &[Candidate]) -> anyhow::Result<SocketAddr> {
    if let Some(requested) = requested {
        check_unicast(requested.ip()).context("--advertise-addr")?;
        return Ok(requested);
    }
    let outward = preferred(all);
    let v4 = outward.iter().copied();
    let v4: Vec<&Candidate> = v4.filter(|each| each.address.is_ipv4()).collect();
    let of_one_kind = if v4.is_empty() { &outward } else { &v4 };
    match of_one_kind.as_slice() {
        [one] => Ok(SocketAddr::new(one.address, port)),
        [] => bail!(
            "this machine has no address that other nodes can reach; specify one with --advertise-addr"
        ),
        _ => bail!(
            "this machine has several addresses; specify the one that other nodes reach with --advertise-addr: {}",
            listed(outward.iter().copied())
        ),
    }
}

/// Checks that an address can name one machine.
///
/// # Errors
/// Fails for the unspecified, broadcast and multicast addresses.
pub fn check_unicast(address: IpAddr) -> anyhow::Result<()> {
    let is_broadcast = address == std::net::Ipv4Addr::BROADCAST;
    if address.is_unspecified() || address.is_multicast() || is_broadcast {
        bail!("{address} is not the address of one machine");
    }
    Ok(())
}

/// Returns the address of an interface, preferring IPv4.
///
/// # Errors
/// Fails with a list of the candidates if there is not exactly one.
pub(crate) fn of_interface(name: &str, all: &[Candidate]) -> anyhow::Result<IpAddr> {
    let own = all.iter().filter(|each| each.interface == name);
    let own: Vec<Candidate> = own.cloned().collect();
    if own.is_empty() {
        bail!(
            "\"{name}\" is neither an address nor an interface of this machine that other nodes can reach; choose \
             from {}",
            listed(all)
        );
    }
    Ok(pick(None, 0, &own)?.ip())
}

/// Returns the listen address for a node that listened on `before` and now advertises `address`.
pub fn listen_address_for(before: SocketAddr, address: IpAddr) -> SocketAddr {
    let everywhere = match before.ip() {
        // A listener on 0.0.0.0 does not accept IPv6 connections.
        IpAddr::V4(_) if address.is_ipv6() => Ipv6Addr::UNSPECIFIED.into(),
        other => other,
    };
    let alone = !before.ip().is_unspecified();
    SocketAddr::new(if alone { address } else { everywhere }, before.port())
}

fn listed<'a>(all: impl IntoIterator<Item = &'a Candidate>) -> String {
    let each = all
        .into_iter()
        .map(|each| format!("{} ({})", each.address, each.interface));
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on(interface: &str, address: &str) -> Candidate {
        Candidate {
            interface: interface.into(),
            address: address.parse().unwrap(),
        }
    }

    #[test]
    fn the_only_address_is_chosen() {
        let all = [on("eth0", "192.0.2.1"), on("eth0", "2001:db8::1")];
        assert_eq!(
            pick(None, 2377, &all).unwrap(),
            "192.0.2.1:2377".parse().unwrap()
        );
    }

    #[test]
    fn several_addresses_are_listed() {
        let all = [on("eth0", "192.0.2.1"), on("eth1", "198.51.100.1")];
        let error = pick(None, 2377, &all).unwrap_err().to_string();
        assert!(
            error.contains("192.0.2.1 (eth0), 198.51.100.1 (eth1)"),
            "{error}"
        );
        let requested = "198.51.100.1:2377".parse().unwrap();
        assert_eq!(pick(Some(requested), 2377, &all).unwrap(), requested);
    }

    #[test]
    fn docker_bridges_are_not_candidates() {
        let mut all = vec![
            on("docker0", "172.17.0.1"),
            on("docker_gwbridge", "172.18.0.1"),
            on("br-0a1b2c3d4e5f", "172.19.0.1"),
            on("virbr0", "192.168.122.1"),
        ];
        let alone = pick(None, 2377, &all[..1]).unwrap();
        assert_eq!(
            alone,
            "172.17.0.1:2377".parse().unwrap(),
            "without a network"
        );
        all.push(on("eth0", "2001:db8::1"));
        let six = pick(None, 2377, &all).unwrap();
        assert_eq!(six, "[2001:db8::1]:2377".parse().unwrap());
        all.push(on("br-lan", "192.0.2.1"));
        let four = pick(None, 2377, &all).unwrap();
        assert_eq!(four, "192.0.2.1:2377".parse().unwrap());
        let requested = "172.17.0.1:2377".parse().unwrap();
        assert_eq!(pick(Some(requested), 2377, &all).unwrap(), requested);
        let bridge = of_interface("docker0", &all).unwrap();
        assert_eq!(bridge, requested.ip());
    }

    #[test]
    fn a_node_listens_on_its_advertised_address() {
        for (before, address, now) in [
            ("0.0.0.0:2377", "198.51.100.1", "0.0.0.0:2377"),
            ("192.0.2.1:2400", "198.51.100.1", "198.51.100.1:2400"),
            ("0.0.0.0:2377", "2001:db8::1", "[::]:2377"),
            ("[::]:2377", "198.51.100.1", "[::]:2377"),
        ] {
            let heard = listen_address_for(before.parse().unwrap(), address.parse().unwrap());
            assert_eq!(heard.to_string(), now, "{before}, then {address}");
        }
    }

    #[test]
    fn a_nat_address_is_accepted_but_no_wildcard() {
        let all = [on("eth0", "192.0.2.1")];
        let check = |address: &str| pick(address.parse().ok(), 2377, &all);
        assert_eq!(check("203.0.113.9:1").unwrap().to_string(), "203.0.113.9:1");
        for wrong in ["0.0.0.0:1", "[::]:1", "224.0.0.1:1", "255.255.255.255:1"] {
            assert!(check(wrong).is_err(), "{wrong}");
        }
    }
}

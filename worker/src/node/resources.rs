//! Describes this machine: platform, resources and routes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use skep_netd::names::EGRESS_BRIDGE;
use skep_proto::level;
use skep_proto::node::{MEMORY_LIMIT_LABEL, NodeDescription};
use skep_proto::resources::Resources;

/// The label that carries the kernel release.
pub const KERNEL: &str = skep_proto::wire::KERNEL_LABEL;

/// Files that list the machine's name servers. The second applies when the first points to systemd-resolved on
/// loopback.
const RESOLVERS: [&str; 2] = ["/etc/resolv.conf", "/run/systemd/resolve/resolv.conf"];

/// The limit of the root cgroup, in v2 and in v1. Only a node in a container has one.
const MEMORY_LIMITS: [&str; 2] = [
    "/sys/fs/cgroup/memory.max",
    "/sys/fs/cgroup/memory/memory.limit_in_bytes",
];

/// Describes this machine; `labels` come from the daemon's configuration. Anything unreadable is left empty, since the
/// node is still useful without it.
pub fn describe(labels: &BTreeMap<String, String>) -> NodeDescription {
    let system = rustix::system::uname();
    let read = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get());
    let mut labels = labels.clone();
    let release = system.release().to_string_lossy().into_owned();
    labels.entry(KERNEL.to_owned()).or_insert(release);

    let memory = skep_runtime::procfs::total_memory();
    let limit = MEMORY_LIMITS
        .into_iter()
        .find_map(|path| read(path).trim().parse::<u64>().ok());
    if let Some(limit) = limit.filter(|limit| *limit < memory) {
        labels.insert(MEMORY_LIMIT_LABEL.to_owned(), limit.to_string());
    }

    let mut routes = routes(&read("/proc/net/route"), &RESOLVERS.map(read).join("\n"));
    routes.extend(egress_subnet().filter(|subnet| !routes.contains(subnet)));
    NodeDescription {
        hostname: system.nodename().to_string_lossy().into_owned(),
        os: "linux".to_owned(),
        // The machine's own name for it, which Docker users' constraints expect.
        arch: std::env::consts::ARCH.to_owned(),
        resources: Resources {
            nano_cpus: u64::try_from(cpus)
                .unwrap_or(1)
                .saturating_mul(1_000_000_000),
            memory,
        },
        engine: env!("CARGO_PKG_VERSION").to_owned(),
        labels,
        routes,
        listen_port: None,
        data_path: None,
        volumes: Vec::new(),
        generic: BTreeMap::new(),
        level: level::KNOWN,
        roots: None,
        network: Default::default(),
        disk_fault: String::new(),
    }
}

/// Returns the subnet of the egress bridge. It is not in the main routing table, but no network may overlap it.
fn egress_subnet() -> Option<Ipv4Net> {
    let mut all = nix::ifaddrs::getifaddrs()
        .ok()?
        .filter(|it| it.interface_name == EGRESS_BRIDGE);
    all.find_map(|it| {
        let (address, mask) = (
            it.address?.as_sockaddr_in()?.ip(),
            it.netmask?.as_sockaddr_in()?.ip(),
        );
        Some(Ipv4Net::with_netmask(address, mask).ok()?.trunc())
    })
}

/// Returns the ID that the kernel has drawn for this boot; empty if it cannot be read.
pub(crate) fn boot_id() -> String {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    text.unwrap_or_default().trim().to_owned()
}

/// This machine's host name.
pub fn hostname() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}

/// Returns the machine's routes, except the default route, plus each of its name servers. A name server behind the
/// default route would become unreachable if the range for published ports, which every node routes, contained its
/// address.
fn routes(table: &str, resolvers: &str) -> Vec<Ipv4Net> {
    let field = |text: Option<&str>| u32::from_str_radix(text?, 16).ok().map(u32::swap_bytes);
    let mut found: Vec<Ipv4Net> = table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<_> = line.split_whitespace().collect();
            let address = field(fields.get(1).copied())?;
            let mask = field(fields.get(7).copied())?;
            Ipv4Net::with_netmask(Ipv4Addr::from(address), Ipv4Addr::from(mask)).ok()
        })
        .filter(|net| net.prefix_len() > 0)
        .map(|net| net.trunc())
        .chain(resolvers.lines().filter_map(resolver))
        .collect();
    found.sort();
    found.dedup();
    found
}

/// Parses a `resolv.conf` line that names a non-loopback name server.
fn resolver(line: &str) -> Option<Ipv4Net> {
    let mut words = line.split_whitespace();
    let named = words.next() == Some("nameserver");
    let address: Ipv4Addr = words.next().filter(|_| named)?.parse().ok()?;
    (!address.is_loopback()).then(|| Ipv4Net::from(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_machine_is_described() {
        let labels = [("disk".to_owned(), "ssd".to_owned())].into();
        let description = describe(&labels);
        assert_eq!(description.os, "linux");
        assert!(!description.hostname.is_empty());
        assert!(description.resources.nano_cpus >= 1_000_000_000);
        assert!(description.resources.memory > 1 << 20);
        assert_eq!(description.labels["disk"], "ssd");
        assert!(description.labels.contains_key(KERNEL));
    }

    #[test]
    fn routes_are_read_in_native_byte_order() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
                     eth0\t00000000\t0100000A\t0003\t0\t0\t0\t00000000\t0\n\
                     eth0\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\n\
                     eth1\t0000000A\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\n";
        let expected: Ipv4Net = "10.0.0.0/24".parse().unwrap();
        assert_eq!(routes(table, ""), [expected]);
    }

    #[test]
    fn resolver_addresses_are_excluded_from_network_ranges() {
        let resolvers = "# a comment\nnameserver 127.0.0.53\nsearch 10.9.9.9\n\
                         nameserver 10.0.0.53\nnameserver fd00::1\nnameserver 10.0.0.53\n";
        let expected: Ipv4Net = "10.0.0.53/32".parse().unwrap();
        assert_eq!(routes("", resolvers), [expected]);
    }
}

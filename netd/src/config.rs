//! The settings of netd.

use std::path::PathBuf;

use ipnet::Ipv4Net;

/// The paths and address pools of netd.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory for the records of attached tasks. It is under the exec root, which a reboot empties.
    pub records: PathBuf,
    /// Candidate egress subnets; the first usable one is chosen.
    pub pools: Vec<Ipv4Net>,
    /// Path of the node's `resolv.conf`.
    pub resolv_conf: PathBuf,
    /// The node's sysctl files, and the directories that hold more.
    pub sysctl_files: Vec<PathBuf>,
    /// How many containers get a port of their own on a bridge; the others share one. A bridge has 1,023 ports, and a
    /// port stays for a while after its container.
    pub dedicated_ports: usize,
}

impl Config {
    /// Defaults with records in `records`.
    #[must_use]
    pub fn new(records: PathBuf) -> Self {
        // Rarely used private ranges that avoid Docker's defaults.
        let pools = [
            "10.213.0.0/16",
            "10.214.0.0/16",
            "192.168.208.0/20",
            "172.31.0.0/16",
            // For a node that routes all private ranges.
            "198.19.0.0/16",
        ];
        let sysctl_files = [
            "/etc/sysctl.conf",
            "/etc/sysctl.d",
            "/run/sysctl.d",
            "/usr/lib/sysctl.d",
        ];
        Self {
            records,
            pools: pools.iter().filter_map(|pool| pool.parse().ok()).collect(),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            sysctl_files: sysctl_files.map(PathBuf::from).into(),
            dedicated_ports: 256,
        }
    }
}

//! What a machine reports about itself before it is installed or upgraded.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// Another release may read it, so a new field needs a default.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct Report {
    /// The version of the reporting binary.
    pub version: String,
    /// Its feature level.
    pub level: u32,
    /// Whether the daemon runs that binary.
    pub is_current: bool,
    /// The version that a package has installed.
    pub package: Option<String>,
    pub socket: PathBuf,
    pub member: Option<Member>,
    /// The addresses that other machines may reach, each with its interface.
    pub addresses: Vec<(String, IpAddr)>,
    /// The clock, in seconds since 1970.
    pub time: i64,
    pub verdict: Verdict,
    /// Whether `skep check --fix` knows its firewall.
    #[serde(default)]
    pub can_fix_firewall: bool,
    /// Whether its kernel has WireGuard.
    #[serde(default)]
    pub can_encrypt: bool,
    #[serde(default)]
    pub hostname: String,
    /// The content of `/etc/machine-id`; empty without that file.
    #[serde(default)]
    pub machine_id: String,
}

#[derive(Serialize, Deserialize, Debug)]
pub struct Member {
    pub cluster: String,
    pub node: String,
    pub advertise: SocketAddr,
}

/// The findings of `skep check`, by whether they prevent an installation.
#[derive(Serialize, Deserialize, Debug, Default)]
pub struct Verdict {
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// It prevents a join, but no installation or upgrade.
    pub forwarding: Option<BlockedForwarding>,
}

/// A firewall that drops the traffic of containers.
#[derive(Serialize, Deserialize, Debug)]
pub struct BlockedForwarding {
    pub found: String,
    pub fix: String,
}

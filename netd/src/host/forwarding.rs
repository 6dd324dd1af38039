//! Remembers whether skep or something else enabled IP forwarding on this node.
//!
//! The record is next to those of the tasks, so a reboot clears it together with the sysctl.

use std::fs;
use std::path::{Path, PathBuf};

use crate::config::Config;

const BY_SKEP: &str = "skep";
const BY_OTHERS: &str = "others";

/// Who enabled forwarding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnabledBy {
    /// The node was no router before, so it forwards only container traffic.
    Skep,
    Others,
}

/// The IP version whose forwarding is meant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum IpVersion {
    V4,
    V6,
}

impl IpVersion {
    fn record(self, config: &Config) -> PathBuf {
        config.records.join(match self {
            Self::V4 => "forwarding",
            Self::V6 => "forwarding-ipv6",
        })
    }

    fn sysctls(self) -> &'static [&'static str] {
        match self {
            Self::V4 => &["net.ipv4.ip_forward", "net.ipv4.conf.all.forwarding"],
            Self::V6 => &["net.ipv6.conf.all.forwarding"],
        }
    }
}

/// Returns the recorded origin. Forwarding that the node's sysctl files enable is the administrator's.
pub(crate) fn load(config: &Config, version: IpVersion) -> Option<EnabledBy> {
    if is_configured(&config.sysctl_files, version) {
        return Some(EnabledBy::Others);
    }
    match fs::read_to_string(version.record(config)).ok()?.as_str() {
        BY_SKEP => Some(EnabledBy::Skep),
        BY_OTHERS => Some(EnabledBy::Others),
        _ => None,
    }
}

/// Records the origin, and returns the one that applies.
pub(crate) fn store(config: &Config, version: IpVersion, origin: EnabledBy) -> EnabledBy {
    let text = match origin {
        EnabledBy::Skep => BY_SKEP,
        EnabledBy::Others => BY_OTHERS,
    };
    if let Err(error) = fs::write(version.record(config), text) {
        tracing::warn!(%error, "cannot record who enabled IP forwarding");
    }
    load(config, version).unwrap_or(origin)
}

/// Returns whether one of these sysctl files, or a `.conf` file in one of these directories, enables forwarding.
fn is_configured(paths: &[PathBuf], version: IpVersion) -> bool {
    let enables = |path: &Path| {
        fs::read_to_string(path)
            .is_ok_and(|text| text.lines().any(|line| enables_forwarding(line, version)))
    };
    paths.iter().any(|path| {
        let mut files = fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path());
        enables(path)
            || files.any(|file| file.extension().is_some_and(|it| it == "conf") && enables(&file))
    })
}

fn enables_forwarding(line: &str, version: IpVersion) -> bool {
    line.split_once('=').is_some_and(|(key, value)| {
        let key = key.trim().trim_start_matches('-').replace('/', ".");
        version.sysctls().contains(&key.as_str()) && value.trim() == "1"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_active_lines_enable_forwarding() {
        for (line, enables) in [
            ("net.ipv4.ip_forward=1", true),
            (" -net/ipv4/conf/all/forwarding = 1 ", true),
            ("#net.ipv4.ip_forward=1", false),
            ("net.ipv4.ip_forward = 0", false),
            ("net.ipv6.conf.all.forwarding = 1", false),
            ("net.ipv4.ip_forward_use_pmtu = 1", false),
        ] {
            assert_eq!(enables_forwarding(line, IpVersion::V4), enables, "{line}");
        }
    }
}

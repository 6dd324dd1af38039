//! Checks that this machine meets the requirements of a node, for `skep check` and for the running daemon.
//!
//! Each probe tries the real operation, on a thread with its own namespaces or on descriptors that are then closed, so
//! nothing remains however it ends. Only [`fix`] changes the machine.

mod apparmor;
mod cgroups;
mod connectivity;
mod finding;
mod firewall;
pub mod fix;
mod incoming;
mod ipv6;
mod kernel;
mod machine;
mod namespace;
mod network;
mod overlay;
pub(crate) mod problems;
mod selinux;
mod syscalls;
mod ufw;
pub mod warning;

use std::path::Path;

pub use finding::{Finding, State};
pub use syscalls::{USERNS_PROBE_ARG, user_namespace_main};

/// Runs all checks. The ports are those of control traffic and of the overlay networks.
pub fn findings(data_root: &Path, control: u16, data_path: u16) -> Vec<Finding> {
    let mut all = machine::privileges();
    all.push(machine::release());
    all.extend(syscalls::findings());
    all.push(overlay::finding(data_root, "overlay"));
    all.extend(cgroups::findings());
    all.extend(network::findings());
    all.extend(firewall_findings(control, data_path));
    all.extend(ipv6::finding());
    all.extend(machine::ports(data_root, control, data_path));
    all.extend(apparmor::finding());
    all.extend(selinux::finding(Path::new(selinux::ENFORCE)));
    all.push(machine::clock());
    all.push(machine::mtu());
    all.push(machine::disk_space(data_root));
    all
}

/// Checks the firewall for forwarded and for incoming traffic.
fn firewall_findings(control: u16, data_path: u16) -> Vec<Finding> {
    let rules = firewall::read_for_nodes(&[control, data_path]);
    let incoming = incoming::judge(&rules, control, data_path);
    vec![firewall::judge(firewall::read_for_containers()), incoming]
}

#[cfg(test)]
mod tests;

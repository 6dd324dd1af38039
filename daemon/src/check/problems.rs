//! The checks that a running daemon repeats, as the problems that it reports.

use std::io;
use std::path::Path;

use skep_netd::firewall::{blocked_forwarding, input_filters};
use skep_proto::firewall::Firewall;
use skep_proto::host_problem::{HostProblem, HostProblems};

use super::connectivity::Connectivity;
use super::finding::State;
use super::ipv6;
use super::machine::MIN_FREE_BYTES;
use super::{firewall, incoming, overlay, syscalls};

/// Returns why no container can start on this machine, if so.
pub(crate) fn of_containers(data_root: &Path) -> Option<String> {
    let mut all = syscalls::required().into_iter();
    let missing = all.find(|it| it.state == State::Missing);
    let missing = missing.map(|it| format!("{}: {}", it.check, it.found));
    missing.or_else(|| overlay::unsupported(data_root))
}

/// Returns the problems that can appear at any time. `ports` are the control and data path ports, if other nodes need them.
pub(crate) fn changing(data_root: &Path, ports: Option<(u16, u16)>) -> HostProblems {
    let all = [
        (HostProblem::Firewall, of_firewall(ports)),
        (HostProblem::DiskSpace, of_disk(data_root)),
    ];
    let found = all.into_iter();
    found.filter_map(|(kind, it)| Some((kind, it?))).collect()
}

/// Returns the ports that the firewall closes to this machine's clients.
pub(crate) fn closed_ports() -> io::Result<Firewall> {
    let connectivity = Connectivity::of_machine();
    let [ipv4, ipv6] = input_filters()?;
    let ipv6 = (connectivity != Connectivity::NoIpv6).then_some(ipv6);
    Ok(Firewall {
        ipv4,
        ipv6: ipv6.unwrap_or_default(),
        is_ipv6_only: connectivity == Connectivity::Ipv6Only,
    })
}

fn of_firewall(ports: Option<(u16, u16)>) -> Option<String> {
    let asked = ports.map_or_else(Vec::new, |(control, data_path)| vec![control, data_path]);
    let rules = firewall::read_for_nodes(&asked).ok()?;
    let forwarding = blocked_forwarding(&firewall::read_for_containers().ok()?);
    let forwarding = forwarding.or_else(|| {
        // Containers get no IPv6 behind such a firewall. If it comes later, their connections hang.
        let rules = ipv6::is_routed().then(|| firewall::read_ipv6(&[]));
        blocked_forwarding(&rules?.ok()?)
    });
    let forwarding = forwarding.map(|(found, _)| found);
    let incoming = ports.and_then(|(control, data_path)| {
        let (chain, found) = incoming::blocked(&rules, control, data_path)?;
        // A warning that a correct firewall cannot clear would teach users to ignore it.
        let is_unsure = incoming::may_be_in_set(chain, &rules)
            || firewall::accepts_whole_hosts(&rules).unwrap_or(true);
        (!is_unsure).then_some(found.found)
    });
    let all: Vec<String> = forwarding.into_iter().chain(incoming).collect();
    (!all.is_empty()).then(|| all.join("; "))
}

fn of_disk(data_root: &Path) -> Option<String> {
    let disk = rustix::fs::statvfs(data_root).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    // Without the amount, since each new text is a write to the cluster's log.
    is_nearly_full(bytes(disk.f_bavail), bytes(disk.f_blocks)).then(|| {
        let path = data_root.display();
        format!("less than 1 GiB is free on {path}, so images may fail to pull")
    })
}

/// A small disk that is mostly empty was chosen to be that small.
fn is_nearly_full(free: u64, size: u64) -> bool {
    free < MIN_FREE_BYTES.min(size / 10)
}

#[cfg(test)]
mod tests {
    use nix::sched::CloneFlags;

    use super::super::kernel::install_filter;
    use super::super::namespace::in_namespaces;
    use super::*;

    #[test]
    fn containers_run_without_mount_setattr_but_not_where_it_is_forbidden() {
        assert_eq!(with_failing_mount_setattr(libc::ENOSYS), None);
        assert!(
            with_failing_mount_setattr(libc::EPERM)
                .unwrap()
                .starts_with("mount_setattr: ")
        );
    }

    fn with_failing_mount_setattr(errno: i32) -> Option<String> {
        let root = tempfile::tempdir().unwrap();
        let instruction = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
        // Load the number of the system call, compare it, and return.
        let old_kernel = [
            instruction(0x20, 0, 0),
            instruction(0x15, 1, libc::SYS_mount_setattr.try_into().unwrap()),
            instruction(0x06, 0, libc::SECCOMP_RET_ERRNO | errno.cast_unsigned()),
            instruction(0x06, 0, libc::SECCOMP_RET_ALLOW),
        ];
        let found = in_namespaces(CloneFlags::empty(), || {
            install_filter(&old_kernel)?;
            Ok(of_containers(root.path()))
        });
        found.unwrap()
    }

    #[test]
    fn a_disk_is_nearly_full_by_amount_and_share() {
        for (free, size, expected) in [
            (500, 50_000, true),
            (2000, 50_000, false),
            (200, 256, false),
            (1, 256, true),
        ] {
            assert_eq!(
                is_nearly_full(free << 20, size << 20),
                expected,
                "{free} of {size} MiB"
            );
        }
    }
}

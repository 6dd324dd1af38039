//! Validation of a container's namespaces and cgroup options. Pure.

use std::ops::RangeInclusive;

use super::container::absolute;
use super::{Invalid, invalid};
use crate::spec::{
    CgroupOptions, ContainerSpec, IoControl, IpcMode, PidMode, Swap, TaskSpec, UsernsMode,
    capability, cpu_list,
};

/// The block I/O weights that every I/O scheduler accepts.
const WEIGHTS: RangeInclusive<u64> = 10..=1000;
/// In microseconds: the kernel's minimum, and its maximum of 44 bits.
const QUOTAS: RangeInclusive<u64> = 1000..=(1 << 44) - 1;

pub(super) fn check(task: &TaskSpec) -> Result<(), Invalid> {
    let (container, options) = (&task.container, &task.container.cgroup);
    ranges(options)?;
    if task.limits.nano_cpus.is_some() && (options.cpu_quota > 0 || options.cpu_period > 0) {
        let field = if options.cpu_quota > 0 {
            "--cpu-quota"
        } else {
            "--cpu-period"
        };
        return Err(invalid(
            field,
            "cannot be combined with a CPU limit in cores; use one of them",
        ));
    }
    if matches!(options.swap, Some(Swap::Bytes(1..))) && task.limits.memory.is_none() {
        return Err(invalid("--memory-swap", "needs a memory limit; set one"));
    }
    let is_shared = matches!(
        container.namespaces.ipc,
        IpcMode::Host | IpcMode::Container(_)
    );
    let tuned = container.sysctls.keys().find(|it| !it.starts_with("net."));
    if let Some(name) = tuned.filter(|_| is_shared) {
        let reason = format!(
            "{name} would change an IPC namespace that is not the container's own; omit it or --ipc"
        );
        return Err(invalid("--sysctl", reason));
    }
    match container.namespaces.user {
        UsernsMode::Remap => remapped(container),
        UsernsMode::Default | UsernsMode::Host => Ok(()),
    }
}

/// A task may run on any node, so it cannot name a container.
pub(super) fn check_service(container: &ContainerSpec) -> Result<(), Invalid> {
    let field = match (&container.namespaces.pid, &container.namespaces.ipc) {
        (PidMode::Container(_), _) => "--pid",
        (_, IpcMode::Container(_)) => "--ipc",
        _ => return Ok(()),
    };
    Err(invalid(
        field,
        "only a standalone container can join another container; use skep run",
    ))
}

/// Checks that a container can run in a user namespace, where it has no rights over the node or its network stack.
///
/// # Errors
/// Names an option that needs such rights.
pub fn remapped(container: &ContainerSpec) -> Result<(), Invalid> {
    let adds = |name| {
        container
            .privileges
            .cap_add
            .iter()
            .any(|it| capability(it) == Some(name))
    };
    let conflicts = [
        (container.privileges.privileged, "--privileged"),
        (container.namespaces.pid == PidMode::Host, "--pid host"),
        (container.namespaces.ipc == IpcMode::Host, "--ipc host"),
        (adds("NET_ADMIN"), "--cap-add NET_ADMIN"),
        (adds("NET_RAW"), "--cap-add NET_RAW"),
    ];
    match conflicts.into_iter().find(|(applies, _)| *applies) {
        Some((_, option)) => Err(invalid(
            "--userns",
            format!("{option} does not work with remapped users; omit it, or use --userns host"),
        )),
        None => Ok(()),
    }
}

fn ranges(options: &CgroupOptions) -> Result<(), Invalid> {
    let within = |field: &'static str, value: u64, range: RangeInclusive<u64>| {
        if value == 0 || range.contains(&value) {
            return Ok(());
        }
        let (first, last) = range.into_inner();
        Err(invalid(
            field,
            format!("{value} is not a number from {first} to {last}"),
        ))
    };
    within("--cpu-shares", options.cpu_shares.into(), 2..=262_144)?;
    within("--cpu-period", options.cpu_period.into(), 1000..=1_000_000)?;
    within("--cpu-quota", options.cpu_quota, QUOTAS)?;
    within(
        "--memory-swappiness",
        options.swappiness.unwrap_or(0).into(),
        0..=100,
    )?;
    within("--blkio-weight", options.blkio_weight.into(), WEIGHTS)?;
    for (field, text) in [
        ("--cpuset-cpus", &options.cpuset_cpus),
        ("--cpuset-mems", &options.cpuset_mems),
    ] {
        if !text.is_empty() && cpu_list(text).is_none() {
            return Err(invalid(
                field,
                format!("\"{text}\" is not a list such as 0-2,4"),
            ));
        }
    }
    for ((control, path), value) in &options.disks {
        absolute(control.flag(), path)?;
        // The kernel refuses a rate of 1 in cgroup v2.
        let range = match control {
            IoControl::Weight => WEIGHTS,
            IoControl::ReadBps | IoControl::WriteBps => 2..=i64::MAX.unsigned_abs(),
            IoControl::ReadIops | IoControl::WriteIops => 2..=u32::MAX.into(),
        };
        within(control.flag(), *value, range)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::ServiceSpec;

    fn refused(change: impl FnOnce(&mut ContainerSpec)) -> Option<&'static str> {
        let mut task = TaskSpec::new(ContainerSpec::new("app"));
        task.limits.nano_cpus = Some(1_000_000_000);
        change(&mut task.container);
        let checked = crate::validate::service(&ServiceSpec::new("web", task));
        checked.err().map(|error| error.field)
    }

    #[test]
    fn invalid_options_are_refused_by_their_flag() {
        let disk = |path: &str, value| {
            refused(|it| it.cgroup.disks = [((IoControl::Weight, path.to_owned()), value)].into())
        };
        for (found, field) in [
            (refused(|it| it.cgroup.cpu_shares = 1), "--cpu-shares"),
            (refused(|it| it.cgroup.cpu_quota = 5000), "--cpu-quota"),
            (
                refused(|it| it.cgroup.cpuset_mems = "all".into()),
                "--cpuset-mems",
            ),
            (
                refused(|it| it.cgroup.swappiness = Some(101)),
                "--memory-swappiness",
            ),
            (
                refused(|it| it.cgroup.swap = Some(Swap::Bytes(1))),
                "--memory-swap",
            ),
            (disk("sda", 10), "--blkio-weight-device"),
            (disk("/dev/sda", 9), "--blkio-weight-device"),
            (
                refused(|it| it.namespaces.pid = PidMode::Container("db".into())),
                "--pid",
            ),
            (
                refused(|it| {
                    (it.namespaces.user, it.privileges.privileged) = (UsernsMode::Remap, true)
                }),
                "--userns",
            ),
            (
                refused(|it| {
                    (it.namespaces.ipc, it.sysctls) =
                        (IpcMode::Host, [("kernel.shmmax".into(), "1".into())].into())
                }),
                "--sysctl",
            ),
        ] {
            assert_eq!(found, Some(field));
        }
        assert_eq!(disk("/dev/sda", 10), None);
        assert_eq!(refused(|it| it.namespaces.pid = PidMode::Host), None);
    }
}

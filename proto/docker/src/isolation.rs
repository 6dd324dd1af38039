//! A container's namespaces and cgroup options under the names of Docker's `HostConfig`. Pure.

use skep_proto::spec::{CgroupOptions, IoControl, Namespaces};

use crate::model::{self, given};
use crate::values::signed;

/// Converts the options but those about swap. A container shows `all`, and a service only those that are set.
pub(crate) fn cgroup(options: &CgroupOptions, all: bool) -> model::Cgroup {
    let number = |it: u64| (all || it != 0).then(|| signed(it));
    let text = |it: &String| given(it.clone()).or(all.then(String::new));
    let disks = |control: IoControl| {
        let disks = options.disks.iter().filter(|((it, _), _)| *it == control);
        let disks = disks.map(|((_, path), value)| model::Disk {
            path: path.clone(),
            weight: (control == IoControl::Weight).then_some(*value),
            rate: (control != IoControl::Weight).then_some(*value),
        });
        Some(Vec::from_iter(disks)).filter(|it| all || !it.is_empty())
    };
    model::Cgroup {
        cpu_shares: number(options.cpu_shares.into()),
        cpu_period: number(options.cpu_period.into()),
        cpu_quota: number(options.cpu_quota),
        cpuset_cpus: text(&options.cpuset_cpus),
        cpuset_mems: text(&options.cpuset_mems),
        swappiness: all.then(|| swappiness(options)),
        oom_kill_disable: (all || options.oom_kill_disable).then_some(options.oom_kill_disable),
        blkio_weight: number(options.blkio_weight.into()),
        weights: disks(IoControl::Weight),
        read_bps: disks(IoControl::ReadBps),
        write_bps: disks(IoControl::WriteBps),
        read_iops: disks(IoControl::ReadIops),
        write_iops: disks(IoControl::WriteIops),
    }
}

pub(crate) fn swappiness(options: &CgroupOptions) -> Option<i32> {
    options.swappiness.and_then(|it| it.try_into().ok())
}

/// Converts `all` modes, or those that are set.
pub(crate) fn namespaces(modes: &Namespaces, all: bool) -> model::Namespaces {
    let default = Namespaces::default();
    model::Namespaces {
        pid: (all || modes.pid != default.pid).then(|| modes.pid.to_string()),
        ipc: (all || modes.ipc != default.ipc).then(|| modes.ipc.to_string()),
        user: (all || modes.user != default.user).then(|| modes.user.to_string()),
    }
}

//! Wire conversions for namespaces, cgroup options and changes of resources.

use std::collections::BTreeMap;

use super::WireError;
use super::field::optional;
use crate::spec::{CgroupChange, CgroupOptions, IoControl, Namespaces, ResourceChange, Swap};
use crate::wire;

impl From<&Namespaces> for wire::Namespaces {
    fn from(namespaces: &Namespaces) -> Self {
        Self {
            pid: namespaces.pid.to_string(),
            ipc: namespaces.ipc.to_string(),
            user: namespaces.user.to_string(),
        }
    }
}

impl TryFrom<wire::Namespaces> for Namespaces {
    type Error = WireError;

    fn try_from(from: wire::Namespaces) -> Result<Self, WireError> {
        let wrong = |field: &'static str| move |reason: String| WireError::new(field, reason);
        Ok(Self {
            pid: from.pid.parse().map_err(wrong("pid"))?,
            ipc: from.ipc.parse().map_err(wrong("ipc"))?,
            user: from.user.parse().map_err(wrong("user"))?,
        })
    }
}

fn control_number(control: IoControl) -> i32 {
    i32::from(match control {
        IoControl::Weight => wire::IoControl::Weight,
        IoControl::ReadBps => wire::IoControl::ReadBps,
        IoControl::WriteBps => wire::IoControl::WriteBps,
        IoControl::ReadIops => wire::IoControl::ReadIops,
        IoControl::WriteIops => wire::IoControl::WriteIops,
    })
}

fn disks_out(disks: &BTreeMap<(IoControl, String), u64>) -> Vec<wire::DiskLimit> {
    let limits = disks
        .iter()
        .map(|((control, path), value)| wire::DiskLimit {
            control: control_number(*control),
            path: path.clone(),
            value: *value,
        });
    limits.collect()
}

fn disk_in(from: wire::DiskLimit) -> Result<((IoControl, String), u64), WireError> {
    let control = IoControl::ALL
        .into_iter()
        .find(|it| control_number(*it) == from.control);
    let control = control.ok_or_else(|| WireError::new("disks.control", "is unknown"))?;
    Ok(((control, from.path), from.value))
}

impl From<&CgroupOptions> for wire::CgroupOptions {
    fn from(options: &CgroupOptions) -> Self {
        Self {
            cpu_shares: Some(options.cpu_shares),
            cpu_period: Some(options.cpu_period),
            cpu_quota: Some(options.cpu_quota),
            cpuset_cpus: Some(options.cpuset_cpus.clone()),
            cpuset_mems: Some(options.cpuset_mems.clone()),
            swap: options.swap.map(|it| it.plus(0)),
            swappiness: options
                .swappiness
                .map(|it| i32::try_from(it).unwrap_or(i32::MAX)),
            oom_kill_disable: Some(options.oom_kill_disable),
            blkio_weight: Some(options.blkio_weight),
            disks: disks_out(&options.disks),
        }
    }
}

impl TryFrom<wire::CgroupOptions> for CgroupOptions {
    type Error = WireError;

    fn try_from(from: wire::CgroupOptions) -> Result<Self, WireError> {
        let mut options = Self {
            swap: from.swap.map(Swap::from_number),
            ..Self::default()
        };
        CgroupChange::try_from(from)?.apply(&mut options);
        Ok(options)
    }
}

impl From<&CgroupChange> for wire::CgroupOptions {
    fn from(change: &CgroupChange) -> Self {
        Self {
            cpu_shares: change.cpu_shares,
            cpu_period: change.cpu_period,
            cpu_quota: change.cpu_quota,
            cpuset_cpus: change.cpuset_cpus.clone(),
            cpuset_mems: change.cpuset_mems.clone(),
            swap: None,
            swappiness: change.swappiness,
            oom_kill_disable: change.oom_kill_disable,
            blkio_weight: change.blkio_weight,
            disks: disks_out(&change.disks),
        }
    }
}

impl TryFrom<wire::CgroupOptions> for CgroupChange {
    type Error = WireError;

    fn try_from(from: wire::CgroupOptions) -> Result<Self, WireError> {
        Ok(Self {
            cpu_shares: from.cpu_shares,
            cpu_period: from.cpu_period,
            cpu_quota: from.cpu_quota,
            cpuset_cpus: from.cpuset_cpus,
            cpuset_mems: from.cpuset_mems,
            swappiness: from.swappiness,
            oom_kill_disable: from.oom_kill_disable,
            blkio_weight: from.blkio_weight,
            disks: from
                .disks
                .into_iter()
                .map(disk_in)
                .collect::<Result<_, _>>()?,
        })
    }
}

impl From<&ResourceChange> for wire::ResourceChange {
    fn from(change: &ResourceChange) -> Self {
        Self {
            memory: change.memory,
            memory_reservation: change.memory_reservation,
            memory_swap: change.memory_swap,
            nano_cpus: change.nano_cpus,
            pids: change.pids,
            cgroup: Some((&change.cgroup).into()),
        }
    }
}

impl TryFrom<wire::ResourceChange> for ResourceChange {
    type Error = WireError;

    fn try_from(from: wire::ResourceChange) -> Result<Self, WireError> {
        Ok(Self {
            memory: from.memory,
            memory_reservation: from.memory_reservation,
            memory_swap: from.memory_swap,
            nano_cpus: from.nano_cpus,
            pids: from.pids,
            cgroup: optional(from.cgroup, "cgroup")?.unwrap_or_default(),
        })
    }
}

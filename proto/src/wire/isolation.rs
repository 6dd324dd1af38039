//! Wire conversions for namespaces, cgroup options and changes of resources.

use std::collections::BTreeMap;

use super::field::optional;
use super::{WireError, v1};
use crate::spec::{CgroupChange, CgroupOptions, IoControl, Namespaces, ResourceChange, Swap};

impl From<&Namespaces> for v1::Namespaces {
    fn from(namespaces: &Namespaces) -> Self {
        Self {
            pid: namespaces.pid.to_string(),
            ipc: namespaces.ipc.to_string(),
            user: namespaces.user.to_string(),
        }
    }
}

impl TryFrom<v1::Namespaces> for Namespaces {
    type Error = WireError;

    fn try_from(from: v1::Namespaces) -> Result<Self, WireError> {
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
        IoControl::Weight => v1::IoControl::Weight,
        IoControl::ReadBps => v1::IoControl::ReadBps,
        IoControl::WriteBps => v1::IoControl::WriteBps,
        IoControl::ReadIops => v1::IoControl::ReadIops,
        IoControl::WriteIops => v1::IoControl::WriteIops,
    })
}

fn disks_out(disks: &BTreeMap<(IoControl, String), u64>) -> Vec<v1::DiskLimit> {
    let limits = disks.iter().map(|((control, path), value)| v1::DiskLimit {
        control: control_number(*control),
        path: path.clone(),
        value: *value,
    });
    limits.collect()
}

fn disk_in(from: v1::DiskLimit) -> Result<((IoControl, String), u64), WireError> {
    let control = IoControl::ALL
        .into_iter()
        .find(|it| control_number(*it) == from.control);
    let control = control.ok_or_else(|| WireError::new("disks.control", "is unknown"))?;
    Ok(((control, from.path), from.value))
}

impl From<&CgroupOptions> for v1::CgroupOptions {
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

impl TryFrom<v1::CgroupOptions> for CgroupOptions {
    type Error = WireError;

    fn try_from(from: v1::CgroupOptions) -> Result<Self, WireError> {
        let mut options = Self {
            swap: from.swap.map(Swap::from_number),
            ..Self::default()
        };
        CgroupChange::try_from(from)?.apply(&mut options);
        Ok(options)
    }
}

impl From<&CgroupChange> for v1::CgroupOptions {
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

impl TryFrom<v1::CgroupOptions> for CgroupChange {
    type Error = WireError;

    fn try_from(from: v1::CgroupOptions) -> Result<Self, WireError> {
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

impl From<&ResourceChange> for v1::ResourceChange {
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

impl TryFrom<v1::ResourceChange> for ResourceChange {
    type Error = WireError;

    fn try_from(from: v1::ResourceChange) -> Result<Self, WireError> {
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

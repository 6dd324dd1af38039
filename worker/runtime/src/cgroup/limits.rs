//! A container's resource limits, as an OCI bundle sets them.

use super::{CgroupError, DeviceRule, Group, devices, kernel, write};
use oci_spec::runtime::LinuxResources;
use skep_proto::spec::IoControl;
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::Path;

/// A container's resource limits; `None` means unlimited.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Memory limit in bytes. By default no swap is allowed in addition.
    pub memory_bytes: Option<u64>,
    /// Bytes of memory protected from reclaim when the machine is low on memory.
    pub memory_reservation: Option<u64>,
    /// Limit on memory plus swap in bytes, if swap is allowed; `u64::MAX` is unlimited.
    pub memory_and_swap: Option<u64>,
    /// Tendency to swap, from 0 to 100.
    pub swappiness: Option<u64>,
    /// True if processes wait at the memory limit instead of being killed.
    pub oom_kill_disable: bool,
    /// Microseconds of CPU time per period.
    pub cpu_quota: Option<u64>,
    /// The period in microseconds; 100,000 if not given.
    pub cpu_period: Option<u64>,
    /// Relative weight in cgroup v1 shares: 2 to 262,144, default 1024.
    pub cpu_shares: Option<u64>,
    /// The weight in cgroup v2, in place of the one that `cpu_shares` converts to.
    pub cpu_weight: Option<u64>,
    /// Processes and threads.
    pub pids: Option<u64>,
    /// Allowed CPUs, such as `0-1,3`.
    pub cpus: Option<String>,
    /// Memory nodes, such as `0`.
    pub mems: Option<String>,
    /// Relative block I/O weight, from 10 to 1000.
    pub io_weight: Option<u64>,
    /// Weights and rates by major and minor device number.
    pub disks: BTreeMap<(IoControl, i64, i64), u64>,
    /// Device access rules; empty allows all.
    pub devices: Vec<DeviceRule>,
}

impl From<&LinuxResources> for Limits {
    fn from(resources: &LinuxResources) -> Self {
        // Negative amounts mean "without limit".
        let amount = |value: Option<i64>| value.and_then(|value| u64::try_from(value).ok());
        let memory = resources.memory().unwrap_or_default();
        let cpu = resources.cpu().clone().unwrap_or_default();
        let io = resources.block_io().clone().unwrap_or_default();
        let mut disks = BTreeMap::new();
        for it in io.weight_device().iter().flatten() {
            let key = (IoControl::Weight, it.major(), it.minor());
            disks.extend(it.weight().map(|weight| (key, u64::from(weight))));
        }
        for (control, rates) in [
            (IoControl::ReadBps, io.throttle_read_bps_device()),
            (IoControl::WriteBps, io.throttle_write_bps_device()),
            (IoControl::ReadIops, io.throttle_read_iops_device()),
            (IoControl::WriteIops, io.throttle_write_iops_device()),
        ] {
            let rates = rates.iter().flatten();
            disks.extend(rates.map(|it| ((control, it.major(), it.minor()), it.rate())));
        }
        let devices = resources.devices().iter().flatten();
        Self {
            memory_bytes: amount(memory.limit()),
            memory_reservation: amount(memory.reservation()),
            memory_and_swap: memory
                .swap()
                .map(|it| u64::try_from(it).unwrap_or(u64::MAX)),
            swappiness: memory.swappiness(),
            oom_kill_disable: memory.disable_oom_killer() == Some(true),
            cpu_quota: amount(cpu.quota()),
            cpu_period: cpu.period(),
            cpu_shares: cpu.shares(),
            cpu_weight: None,
            pids: amount(resources.pids().map(|pids| pids.limit())).filter(|limit| *limit > 0),
            cpus: cpu.cpus().clone(),
            mems: cpu.mems().clone(),
            io_weight: io.weight().map(u64::from),
            disks,
            devices: devices.map(DeviceRule::from_oci).collect(),
        }
    }
}

impl Limits {
    /// True if a cpuset is requested.
    #[must_use]
    pub(crate) fn wants_cpuset(&self) -> bool {
        self.cpus.is_some() || self.mems.is_some()
    }

    pub(super) fn apply(&self, group: &Group) -> Result<(), CgroupError> {
        group.change(&Self::default(), self)?;
        self.apply_devices(group)
    }

    fn apply_devices(&self, group: &Group) -> Result<(), CgroupError> {
        if self.devices.is_empty() {
            return Ok(());
        }
        if let Some(old) = group.legacy("devices") {
            for rule in &self.devices {
                let (file, line) = rule.legacy();
                write(&old.join(file), &line)?;
            }
            return Ok(());
        }
        let new = group
            .unified
            .as_ref()
            .ok_or(CgroupError::Missing("devices"))?;
        attach_program(new, &self.devices).map_err(|source| CgroupError::Devices {
            path: new.clone(),
            source,
        })
    }
}

pub(super) fn attach_program(group: &Path, rules: &[DeviceRule]) -> std::io::Result<()> {
    let program = kernel::load(&devices::program(rules))?;
    kernel::attach(File::open(group)?.as_fd(), program.as_fd())
}

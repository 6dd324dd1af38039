//! Converts a container's limits, reservations and cgroup options to OCI. Pure.

use std::collections::BTreeMap;

use oci_spec::runtime::{
    LinuxBlockIo, LinuxCpu, LinuxMemory, LinuxPids, LinuxResources, LinuxThrottleDeviceBuilder,
    LinuxWeightDeviceBuilder,
};
use skep_proto::spec::{CgroupOptions, IoControl};

use super::{ContainerPlan, defaults};
use crate::cgroup::Limits;

/// Cgroup options, with what they need from this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tuning {
    /// The options.
    pub options: CgroupOptions,
    /// The major and minor number for each path in them. A path without them has no effect.
    pub disks: BTreeMap<String, (u32, u32)>,
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn nonzero(value: impl Into<u64>) -> Option<u64> {
    Some(value.into()).filter(|it| *it > 0)
}

impl ContainerPlan {
    /// The limits that its bundle sets.
    #[must_use]
    pub fn cgroup_limits(&self) -> Limits {
        Limits {
            cpu_weight: self.reserved_weight(),
            ..Limits::from(&self.resources())
        }
    }

    pub(super) fn resources(&self) -> LinuxResources {
        let options = &self.tuning.options;
        let limit = self.limits.memory_bytes;
        let mut memory = LinuxMemory::default();
        memory
            .set_limit(limit.map(signed))
            .set_reservation(self.reservations.memory_bytes.map(signed))
            .set_swap(
                options
                    .swap
                    .zip(limit)
                    .map(|(swap, limit)| swap.plus(limit)),
            )
            .set_swappiness(options.swappiness.map(u64::from))
            .set_disable_oom_killer(options.oom_kill_disable.then_some(true));
        let mut resources = LinuxResources::default();
        resources
            .set_devices(Some(self.device_rules()))
            .set_memory(Some(memory))
            .set_cpu(Some(self.cpu()))
            .set_block_io(self.tuning.block_io());
        if let Some(limit) = self.limits.pids {
            let mut pids = LinuxPids::default();
            pids.set_limit(signed(limit));
            resources.set_pids(Some(pids));
        }
        resources
    }

    fn cpu(&self) -> LinuxCpu {
        let options = &self.tuning.options;
        let list = |text: &String| (!text.is_empty()).then(|| text.clone());
        // The kernel's minimum quota is one millisecond.
        let quota = |nano: u64| (nano / (1_000_000_000 / defaults::CPU_PERIOD)).max(1_000);
        let quota = self
            .limits
            .nano_cpus
            .map(quota)
            .or(nonzero(options.cpu_quota));
        let mut cpu = LinuxCpu::default();
        cpu.set_quota(quota.map(signed))
            .set_period(nonzero(options.cpu_period).or(quota.map(|_| defaults::CPU_PERIOD)))
            .set_shares(nonzero(options.cpu_shares).or(self.reserved_shares()))
            .set_cpus(list(&options.cpuset_cpus))
            .set_mems(list(&options.cpuset_mems));
        cpu
    }

    fn reserved_shares(&self) -> Option<u64> {
        let nano = self.reservations.nano_cpus?;
        let shares = nano.saturating_mul(defaults::RESERVED_SHARES) / 1_000_000_000;
        Some(shares.max(defaults::MIN_SHARES))
    }

    /// The cgroup v2 weight of its CPU reservation. It is linear, so that twice the reservation gets twice the time.
    pub(super) fn reserved_weight(&self) -> Option<u64> {
        let shares = self
            .reserved_shares()
            .filter(|_| self.tuning.options.cpu_shares == 0)?;
        Some(1 + (shares.min(262_144) - 2) * 9_999 / 262_142)
    }
}

impl Tuning {
    fn devices(&self, control: IoControl) -> impl Iterator<Item = ((u32, u32), u64)> {
        let wanted = self
            .options
            .disks
            .iter()
            .filter(move |((it, _), _)| *it == control);
        wanted.filter_map(|((_, path), value)| Some((*self.disks.get(path)?, *value)))
    }

    fn block_io(&self) -> Option<LinuxBlockIo> {
        let weight = |value: u64| u16::try_from(value).unwrap_or(u16::MAX);
        let weights = self
            .devices(IoControl::Weight)
            .flat_map(|((major, minor), value)| {
                let device = LinuxWeightDeviceBuilder::default()
                    .major(major)
                    .minor(minor);
                device.weight(weight(value)).build()
            });
        let rates = |control| {
            let rates = self.devices(control).flat_map(|((major, minor), rate)| {
                let device = LinuxThrottleDeviceBuilder::default()
                    .major(major)
                    .minor(minor);
                device.rate(rate).build()
            });
            Some(Vec::from_iter(rates))
        };
        let mut block_io = LinuxBlockIo::default();
        block_io
            .set_weight(nonzero(self.options.blkio_weight).map(weight))
            .set_weight_device(Some(Vec::from_iter(weights)).filter(|it| !it.is_empty()))
            .set_throttle_read_bps_device(rates(IoControl::ReadBps))
            .set_throttle_write_bps_device(rates(IoControl::WriteBps))
            .set_throttle_read_iops_device(rates(IoControl::ReadIops))
            .set_throttle_write_iops_device(rates(IoControl::WriteIops));
        (self.options.blkio_weight > 0 || !self.options.disks.is_empty()).then_some(block_io)
    }
}

#[cfg(test)]
mod tests {
    use crate::bundle::{ContainerPlan, Resources};

    #[test]
    fn a_reservation_never_weighs_less_than_no_reservation() {
        for (nano_cpus, expected) in [
            (1, 100),
            (250_000_000, 100),
            (1_000_000_000, 391),
            (4_000_000_000, 1_563),
        ] {
            let mut plan = ContainerPlan {
                reservations: Resources {
                    nano_cpus: Some(nano_cpus),
                    ..Resources::default()
                },
                ..ContainerPlan::default()
            };
            let limits = plan.cgroup_limits();
            assert_eq!(limits.cpu_weight, Some(expected), "{nano_cpus}");
            assert!(limits.cpu_shares >= Some(1024));
            plan.tuning.options.cpu_shares = 512;
            let limits = plan.cgroup_limits();
            assert_eq!((limits.cpu_shares, limits.cpu_weight), (Some(512), None));
        }
    }
}

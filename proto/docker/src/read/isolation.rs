//! Reads the resources and namespaces of Docker's `HostConfig`. Pure.

use std::str::FromStr;

use anyhow::{Context, Result, ensure};
use skep_proto::spec::{CgroupChange, IoControl, Namespaces, ResourceChange};

use super::{Reader, fit};
use crate::DockerFields;
use crate::model::{self, Model, Unread, given};

/// Converts a limit. As in Docker, 0 is not set, and -1 removes the limit.
fn limit<T: TryFrom<i64>>(key: &str, number: impl Into<Option<i64>>) -> Result<Option<T>> {
    let fit = |it| fit(key, if it == -1 { 0 } else { it });
    number.into().and_then(given).map(fit).transpose()
}

/// Reads Docker's `Resources`, as in `HostConfig` and in the update of a container.
///
/// # Errors
/// Names the field that is invalid.
pub fn resources(fields: &mut DockerFields) -> Result<ResourceChange> {
    let mut unread = Unread::default();
    let written = Model::take(fields, &mut unread);
    unread.refuse().and_then(|()| change(written))
}

/// Like [`resources`], with a warning for each limit that has no effect.
///
/// # Errors
/// Names the field that is invalid or not supported.
pub fn resource_update(reader: &mut Reader, fields: &mut DockerFields) -> Result<ResourceChange> {
    let mut unread = Unread::default();
    let written = Model::take(fields, &mut unread);
    reader.finish_request(unread).and_then(|()| change(written))
}

pub(super) fn change(written: model::HostResources) -> Result<ResourceChange> {
    Ok(ResourceChange {
        memory: limit("Memory", written.memory)?,
        memory_reservation: limit("MemoryReservation", written.memory_reservation)?,
        memory_swap: given(written.memory_swap),
        nano_cpus: limit("NanoCpus", written.nano_cpus)?,
        pids: written.pids.map(|it| it.max(0).unsigned_abs()),
        cgroup: cgroup(written.cgroup)?,
    })
}

pub(super) fn cgroup(written: model::Cgroup) -> Result<CgroupChange> {
    let mut change = CgroupChange {
        cpu_shares: limit("CpuShares", written.cpu_shares)?,
        cpu_period: limit("CpuPeriod", written.cpu_period)?,
        cpu_quota: limit("CpuQuota", written.cpu_quota)?,
        cpuset_cpus: written.cpuset_cpus.and_then(given),
        cpuset_mems: written.cpuset_mems.and_then(given),
        swappiness: written.swappiness.flatten(),
        oom_kill_disable: written.oom_kill_disable,
        blkio_weight: limit("BlkioWeight", written.blkio_weight)?,
        ..CgroupChange::default()
    };
    for (control, key, disks) in [
        (IoControl::Weight, "BlkioWeightDevice", written.weights),
        (IoControl::ReadBps, "BlkioDeviceReadBps", written.read_bps),
        (
            IoControl::WriteBps,
            "BlkioDeviceWriteBps",
            written.write_bps,
        ),
        (
            IoControl::ReadIops,
            "BlkioDeviceReadIOps",
            written.read_iops,
        ),
        (
            IoControl::WriteIops,
            "BlkioDeviceWriteIOps",
            written.write_iops,
        ),
    ] {
        for disk in disks.into_iter().flatten() {
            let (value, other, other_key) = match control {
                IoControl::Weight => (disk.weight, disk.rate, "Rate"),
                _ => (disk.rate, disk.weight, "Weight"),
            };
            ensure!(!disk.path.is_empty(), "{key}: a Path is required");
            ensure!(
                other.unwrap_or(0) == 0,
                "{key}.{other_key} is not supported; omit it"
            );
            change
                .disks
                .insert((control, disk.path), value.unwrap_or(0));
        }
    }
    Ok(change)
}

/// Overwrites the modes that the request has.
pub(super) fn namespaces(written: model::Namespaces, namespaces: &mut Namespaces) -> Result<()> {
    fn set<T: FromStr<Err = String>>(
        key: &'static str,
        text: Option<String>,
        mode: &mut T,
    ) -> Result<()> {
        if let Some(text) = text {
            *mode = text.parse().map_err(anyhow::Error::msg).context(key)?;
        }
        Ok(())
    }
    set("PidMode", written.pid, &mut namespaces.pid)?;
    set("IpcMode", written.ipc, &mut namespaces.ipc)?;
    set("UsernsMode", written.user, &mut namespaces.user)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skep_proto::spec::{ContainerSpec, Swap, TaskSpec};

    use super::*;

    #[test]
    fn inspect_gives_back_what_was_read() {
        let disk = |key: &str| json!([{ "Path": "/dev/sda", key: 500 }]);
        let given = json!({
            "CpuShares": 512, "CpuPeriod": 50_000, "CpuQuota": 25_000, "CpusetCpus": "0-1", "CpusetMems": "0",
            "MemorySwappiness": 9, "OomKillDisable": true, "BlkioWeight": 300, "BlkioWeightDevice": disk("Weight"),
            "BlkioDeviceReadBps": disk("Rate"), "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
            "BlkioDeviceWriteIOps": disk("Rate"), "PidMode": "container:db", "IpcMode": "shareable", "UsernsMode": "host",
        });
        let mut fields = DockerFields::new(given.clone());
        let mut task = TaskSpec::new(ContainerSpec::new("app"));
        resources(&mut fields).unwrap().apply(&mut task).unwrap();
        let modes = Model::read_strictly(fields).unwrap();
        namespaces(modes, &mut task.container.namespaces).unwrap();
        let shown = model::Extensions {
            cgroup: crate::isolation::cgroup(&task.container.cgroup, true),
            namespaces: crate::isolation::namespaces(&task.container.namespaces, true),
            ..Default::default()
        };
        let mut shown = model::to_json(&shown);
        shown.as_object_mut().unwrap().retain(|_, it| !it.is_null());
        assert_eq!(shown, given);
        task.container.cgroup.swap = Some(Swap::Unlimited);
        let shown = crate::task_spec(&task);
        assert_eq!(shown["Resources"]["SwapBytes"], -1);
        assert_eq!(shown["ContainerSpec"]["CpuShares"], 512);
    }

    #[test]
    fn in_an_update_zero_keeps_a_limit_and_minus_one_removes_it() {
        let body = json!({ "Memory": 0, "CpuShares": 0, "CpusetCpus": "", "CpuQuota": -1, "PidsLimit": 0, "OomKillDisable": null });
        let mut expected = ResourceChange::default();
        (expected.pids, expected.cgroup.cpu_quota) = (Some(0), Some(0));
        assert_eq!(resources(&mut DockerFields::new(body)).unwrap(), expected);
    }
}

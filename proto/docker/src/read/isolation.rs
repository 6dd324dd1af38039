//! Reads the resources and namespaces of Docker's `HostConfig`. Pure.

use anyhow::{Context, Result};
use skep_proto::spec::{CgroupChange, IoControl, Namespaces, ResourceChange};

use super::{finish_strictly, number};
use crate::DockerFields;
use crate::isolation::disk_keys;

/// Takes a limit. As in Docker, 0 is not set, and -1 removes the limit.
fn limit<T: TryFrom<i64>>(fields: &mut DockerFields, key: &str) -> Result<Option<T>> {
    let fit = |given: i64| {
        let fits = T::try_from(if given == -1 { 0 } else { given }).ok();
        fits.with_context(|| format!("{key}: {given} is out of range"))
    };
    fields
        .number(key)
        .filter(|it| *it != 0)
        .map(fit)
        .transpose()
}

/// Reads Docker's `Resources`, as in `HostConfig` and in the update of a container.
///
/// # Errors
/// Names the field that is invalid.
pub fn resources(fields: &mut DockerFields) -> Result<ResourceChange> {
    Ok(ResourceChange {
        memory: limit(fields, "Memory")?,
        memory_reservation: limit(fields, "MemoryReservation")?,
        memory_swap: fields.number("MemorySwap").filter(|it| *it != 0),
        nano_cpus: limit(fields, "NanoCpus")?,
        // Here only null is not set.
        pids: fields
            .number("PidsLimit")
            .map(|it| it.max(0).unsigned_abs()),
        cgroup: cgroup(fields)?,
    })
}

pub(super) fn cgroup(fields: &mut DockerFields) -> Result<CgroupChange> {
    let mut change = CgroupChange {
        cpu_shares: limit(fields, "CpuShares")?,
        cpu_period: limit(fields, "CpuPeriod")?,
        cpu_quota: limit(fields, "CpuQuota")?,
        cpuset_cpus: fields.text("CpusetCpus"),
        cpuset_mems: fields.text("CpusetMems"),
        swappiness: number(fields, "MemorySwappiness")?,
        oom_kill_disable: fields
            .has("OomKillDisable")
            .then(|| fields.flag("OomKillDisable")),
        blkio_weight: limit(fields, "BlkioWeight")?,
        ..CgroupChange::default()
    };
    for control in IoControl::ALL {
        let (field, key) = disk_keys(control);
        for mut disk in fields.items(field) {
            let path = disk
                .text("Path")
                .with_context(|| format!("{field}: a Path is required"))?;
            let value = number(&mut disk, key).context(field)?;
            change.disks.insert((control, path), value.unwrap_or(0));
            finish_strictly(field, disk)?;
        }
    }
    Ok(change)
}

/// Overwrites the modes that the request has.
pub(super) fn namespaces(fields: &mut DockerFields, namespaces: &mut Namespaces) -> Result<()> {
    fn mode<T: std::str::FromStr<Err = String>>(
        fields: &mut DockerFields,
        key: &'static str,
        mode: &mut T,
    ) -> Result<()> {
        if fields.has(key) {
            let parsed = fields.text(key).unwrap_or_default().parse::<T>();
            *mode = parsed.map_err(anyhow::Error::msg).context(key)?;
        }
        Ok(())
    }
    mode(fields, "PidMode", &mut namespaces.pid)?;
    mode(fields, "IpcMode", &mut namespaces.ipc)?;
    mode(fields, "UsernsMode", &mut namespaces.user)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skep_proto::spec::{ContainerSpec, Swap, TaskSpec};

    use super::*;

    #[test]
    fn inspect_gives_back_what_was_read() {
        let disk = |key: &str| json!([{ "Path": "/dev/sda", key: 500 }]);
        let given = json!({
            "CpuShares": 512, "CpuPeriod": 50_000, "CpuQuota": 25_000, "CpusetCpus": "0-1", "CpusetMems": "0",
            "OomKillDisable": true, "BlkioWeight": 300, "BlkioWeightDevice": disk("Weight"),
            "BlkioDeviceReadBps": disk("Rate"), "BlkioDeviceWriteBps": [], "BlkioDeviceReadIOps": [],
            "BlkioDeviceWriteIOps": disk("Rate"), "PidMode": "container:db", "IpcMode": "shareable", "UsernsMode": "host",
        });
        let mut fields = DockerFields::new(given.clone());
        let mut task = TaskSpec::new(ContainerSpec::new("app"));
        resources(&mut fields).unwrap().apply(&mut task).unwrap();
        namespaces(&mut fields, &mut task.container.namespaces).unwrap();
        finish_strictly("", fields).unwrap();
        assert_eq!(
            Value::Object(crate::isolation::fields(&task.container)),
            given
        );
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

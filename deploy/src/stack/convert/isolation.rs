//! Converts a service's namespaces and its CPU, swap and block I/O keys. Pure.

use std::str::FromStr;

use skep_proto::spec::{CgroupOptions, IoControl, Namespaces, ResourceChange, TaskSpec};

use super::fields::Fields;
use super::security::GRANTED;
use crate::stack::location::ComposeError;

/// Returns all options but the swap, which depends on the memory limit.
pub fn cgroup(fields: &Fields<'_>) -> Result<CgroupOptions, ComposeError> {
    let swappiness = fields.number::<i32>("mem_swappiness")?;
    let mut options = CgroupOptions {
        cpu_shares: fields.number("cpu_shares")?.unwrap_or(0),
        cpu_period: fields.number("cpu_period")?.unwrap_or(0),
        cpu_quota: fields
            .number::<i64>("cpu_quota")?
            .map_or(0, |number| number.max(0).unsigned_abs()),
        cpuset_cpus: fields.owned("cpuset")?.unwrap_or_default(),
        swappiness: swappiness.and_then(|number| u32::try_from(number).ok()),
        oom_kill_disable: fields.flag("oom_kill_disable")?,
        ..CgroupOptions::default()
    };
    let Some(blkio) = fields.below("blkio_config")? else {
        return Ok(options);
    };
    options.blkio_weight = blkio.number("weight")?.unwrap_or(0);
    for (control, list, key) in [
        (IoControl::Weight, "weight_device", "weight"),
        (IoControl::ReadBps, "device_read_bps", "rate"),
        (IoControl::WriteBps, "device_write_bps", "rate"),
        (IoControl::ReadIops, "device_read_iops", "rate"),
        (IoControl::WriteIops, "device_write_iops", "rate"),
    ] {
        for disk in blkio.items(list)? {
            let value = match control {
                IoControl::ReadBps | IoControl::WriteBps => disk.bytes(key)?,
                _ => disk.number(key)?,
            };
            let value = value.ok_or_else(|| disk.wrong(format!("{key} is missing")))?;
            options
                .disks
                .insert((control, disk.needed("path")?.to_owned()), value);
        }
    }
    options.disks.retain(|_, value| *value > 0);
    Ok(options)
}

/// Reads `memswap_limit`, which includes the task's memory limit.
pub fn swap(fields: &Fields<'_>, task: &mut TaskSpec) -> Result<(), ComposeError> {
    const KEY: &str = "memswap_limit";
    let memory_swap = match fields.text(KEY)? {
        Some("-1") => Some(-1),
        _ => fields
            .bytes(KEY)?
            .map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX)),
    };
    let change = ResourceChange {
        memory_swap,
        ..ResourceChange::default()
    };
    change
        .apply(task)
        .map_err(|error| fields.wrong_at(KEY, error.reason))
}

/// Returns the namespaces.
pub fn namespaces(fields: &Fields<'_>) -> Result<Namespaces, ComposeError> {
    Ok(Namespaces {
        pid: mode(fields, "pid")?,
        ipc: mode(fields, "ipc")?,
        user: mode(fields, "userns_mode")?,
    })
}

/// Refuses a mode that joins the namespace of another container.
pub fn refuse_joining(fields: &Fields<'_>, key: &str, edit: &str) -> Result<(), ComposeError> {
    match fields.text(key)?.and_then(|text| text.split_once(':')) {
        Some(("container" | "service", other)) => Err(fields.wrong_at(
            key,
            format!(
                "a task cannot join the namespace of {other}, which may run on another node; {edit}"
            ),
        )),
        _ => Ok(()),
    }
}

/// `docker stack` deploys a file with any value, so an unknown one is only a warning.
fn mode<T: FromStr<Err = String> + Default>(
    fields: &Fields<'_>,
    key: &str,
) -> Result<T, ComposeError> {
    let text = fields.text(key)?.unwrap_or_default();
    refuse_joining(
        fields,
        key,
        "remove the key, or run both programs in one service",
    )?;
    if text == "host" && key != "userns_mode" {
        fields.warn(key, format!("it {GRANTED}"));
    }
    Ok(text.parse::<T>().unwrap_or_else(|reason| {
        fields.warn(key, format!("it is ignored, as in docker stack: {reason}"));
        T::default()
    }))
}

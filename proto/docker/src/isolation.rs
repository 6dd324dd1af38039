//! A container's namespaces and cgroup options under the names of Docker's `HostConfig`. Pure.

use serde_json::{Map, Value, json};
use skep_proto::spec::{ContainerSpec, IoControl};

/// Returns the field that lists a control's devices, and the key of each device's value.
pub(crate) fn disk_keys(control: IoControl) -> (&'static str, &'static str) {
    match control {
        IoControl::Weight => ("BlkioWeightDevice", "Weight"),
        IoControl::ReadBps => ("BlkioDeviceReadBps", "Rate"),
        IoControl::WriteBps => ("BlkioDeviceWriteBps", "Rate"),
        IoControl::ReadIops => ("BlkioDeviceReadIOps", "Rate"),
        IoControl::WriteIops => ("BlkioDeviceWriteIOps", "Rate"),
    }
}

/// Returns all fields but those about swap, which a service has in its `Resources`.
pub(crate) fn fields(spec: &ContainerSpec) -> Map<String, Value> {
    let (options, namespaces) = (&spec.cgroup, &spec.namespaces);
    let plain = [
        ("CpuShares", json!(options.cpu_shares)),
        ("CpuPeriod", json!(options.cpu_period)),
        ("CpuQuota", json!(options.cpu_quota)),
        ("CpusetCpus", json!(options.cpuset_cpus)),
        ("CpusetMems", json!(options.cpuset_mems)),
        ("OomKillDisable", json!(options.oom_kill_disable)),
        ("BlkioWeight", json!(options.blkio_weight)),
        ("PidMode", json!(namespaces.pid.to_string())),
        ("IpcMode", json!(namespaces.ipc.to_string())),
        ("UsernsMode", json!(namespaces.user.to_string())),
    ];
    let lists = IoControl::ALL.map(|control| {
        let (field, key) = disk_keys(control);
        let disks = options.disks.iter().filter(|((it, _), _)| *it == control);
        let disks = disks.map(|((_, path), value)| json!({ "Path": path, key: value }));
        (field, disks.collect::<Value>())
    });
    let all = plain.into_iter().chain(lists);
    all.map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Adds the fields that are set to a service's `TaskTemplate`. Swarm has only the two about swap.
pub(crate) fn extend_task(shown: &mut Value, spec: &ContainerSpec) {
    if !spec.uses_isolation() {
        return;
    }
    let defaults = fields(&ContainerSpec::new(""));
    for (key, value) in fields(spec) {
        if defaults.get(&key) != Some(&value) {
            shown["ContainerSpec"][key] = value;
        }
    }
    if let Some(swap) = spec.cgroup.swap {
        shown["Resources"]["SwapBytes"] = swap.plus(0).into();
    }
    if let Some(swappiness) = spec.cgroup.swappiness {
        shown["Resources"]["MemorySwappiness"] = swappiness.into();
    }
}

//! The form that the Engine API gives an inspected container. `skep inspect` has every key, for its templates.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use skep_proto::wire;

use crate::fields::is_set;
use crate::model::given;
use crate::omit::omit_zero;

/// More settings that are shown as written. These are recorded also if they are absent.
pub(super) const FIELDS: [(&str, &str); 20] = [
    ("Config", "Healthcheck"),
    ("Config", "StopSignal"),
    ("Config", "StopTimeout"),
    ("HostConfig", "CapAdd"),
    ("HostConfig", "CapDrop"),
    ("HostConfig", "CgroupParent"),
    ("HostConfig", "DeviceCgroupRules"),
    ("HostConfig", "Devices"),
    ("HostConfig", "Dns"),
    ("HostConfig", "DnsOptions"),
    ("HostConfig", "DnsSearch"),
    ("HostConfig", "ExtraHosts"),
    ("HostConfig", "GroupAdd"),
    ("HostConfig", "Init"),
    ("HostConfig", "KernelMemory"),
    ("HostConfig", "KernelMemoryTCP"),
    ("HostConfig", "PortBindings"),
    ("HostConfig", "SecurityOpt"),
    ("HostConfig", "Ulimits"),
    ("HostConfig", "VolumesFrom"),
];

/// Keys of `HostConfig` that Docker always has, by their JSON when they are not set.
const ZEROS: [(&str, &str); 3] = [
    (
        "0",
        "CpuCount CpuPercent CpuRealtimePeriod CpuRealtimeRuntime IOMaximumBandwidth IOMaximumIOps",
    ),
    (
        r#""""#,
        "Cgroup CgroupParent ContainerIDFile Isolation VolumeDriver",
    ),
    ("null", "DeviceRequests Links"),
];

/// Keys that are null in Docker when they are not set.
const NULLS: [(&str, &str); 3] = [
    ("Config", "Cmd Entrypoint OnBuild Volumes"),
    ("HostConfig", "PidsLimit BlkioWeightDevice"),
    (
        "HostConfig",
        "BlkioDeviceReadBps BlkioDeviceReadIOps BlkioDeviceWriteBps BlkioDeviceWriteIOps",
    ),
];

/// Keys that Docker leaves out when they are not set.
const OMITTED: [(&str, &str); 2] = [
    ("Config", "Healthcheck StopSignal StopTimeout"),
    (
        "HostConfig",
        "Init KernelMemory KernelMemoryTCP Mounts Sysctls Tmpfs",
    ),
];

fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value == ""
        || value.as_array().is_some_and(Vec::is_empty)
        || value.as_object().is_some_and(Map::is_empty)
}

/// Changes `shown`, the result of [`crate::running`] for a response to the Engine API, to what Docker would return.
pub fn container_as_written(response: &wire::InspectContainerAnswer, shown: &mut Value) {
    // Without the variables of the runtime: a copy of the container would inherit its `HOSTNAME`.
    if let Some(spec) = response.spec.as_ref().and_then(|it| it.container.as_ref()) {
        shown["Config"]["Env"] = given(spec.env.clone()).into();
    }
    let state = response
        .container
        .as_ref()
        .and_then(|it| it.standalone.as_ref());
    let written = state
        .and_then(|it| it.options.as_ref())
        .map(|it| &it.written);
    if let Some(written) = written.filter(|it| !it.is_empty()) {
        show(written, shown);
        mount_modes(shown);
        // A container that has left its last network is on none, which is not the network of that name.
        if shown["HostConfig"]["NetworkMode"] != "none"
            && let Value::Object(networks) = &mut shown["NetworkSettings"]["Networks"]
        {
            networks.remove("none");
        }
    }
    for (object, keys) in NULLS {
        for key in keys.split(' ') {
            let field = &mut shown[object][key];
            if is_empty(field) || *field == 0 {
                *field = Value::Null;
            }
        }
    }
    for (zero, keys) in ZEROS {
        for key in keys.split(' ') {
            let field = &mut shown["HostConfig"][key];
            if field.is_null() {
                *field = zero.parse().unwrap_or_default();
            }
        }
    }
    shown["HostConfig"]["Runtime"] = "runc".into();
    if let Some(options @ Value::Null) = shown.pointer_mut("/HostConfig/LogConfig/Config") {
        *options = Map::new().into();
    }
}

fn show(written: &BTreeMap<String, String>, shown: &mut Value) {
    for (object, key) in FIELDS {
        let value = written
            .get(&format!("/{object}/{key}"))
            .and_then(|it| it.parse().ok());
        // The image's health check and signal complete those of the container.
        match (key, value) {
            ("Healthcheck", Some(Value::Object(own))) => {
                for (name, value) in own.into_iter().filter(|it| is_set(&it.1)) {
                    shown[object][key][name] = value;
                }
            }
            ("Healthcheck" | "StopSignal", Some(value)) if !is_set(&value) => {}
            (_, Some(value)) => shown[object][key] = value,
            (_, None) => {}
        }
    }
    let ports = shown["HostConfig"]["PortBindings"]
        .as_object_mut()
        .into_iter()
        .flatten();
    for binding in ports
        .filter_map(|it| it.1.as_array_mut())
        .flatten()
        .filter_map(Value::as_object_mut)
    {
        for key in ["HostIp", "HostPort"] {
            binding.entry(key).or_insert("".into());
        }
    }
    omit_zero(&mut shown["Config"]["Healthcheck"]);
    omit_zero(&mut shown["HostConfig"]["Mounts"]);
    for (object, keys) in OMITTED {
        if let Value::Object(fields) = &mut shown[object] {
            fields.retain(|key, it| !(is_empty(it) && keys.split(' ').any(|it| it == key)));
        }
    }
}

/// Gives each mount the options of its entry in `Binds`, and drops those of `Tmpfs`, which Docker does not list.
fn mount_modes(shown: &mut Value) {
    let host = shown["HostConfig"].clone();
    let items = |key: &str| host[key].as_array().into_iter().flatten();
    let Value::Array(mounts) = &mut shown["Mounts"] else {
        return;
    };
    mounts.retain_mut(|mount| {
        let target = mount["Destination"].as_str().unwrap_or_default().to_owned();
        let options = items("Binds").find_map(|it| it.as_str()?.split_once(&format!(":{target}:")));
        let is_named = items("Mounts").any(|it| it["Target"] == target)
            || items("Binds")
                .filter_map(Value::as_str)
                .any(|it| it.ends_with(&format!(":{target}")));
        let default = if is_named && mount["Type"] == "volume" {
            "z"
        } else {
            ""
        };
        mount["Mode"] = options.map_or(default, |it| it.1).into();
        host["Tmpfs"].get(&target).is_none()
    });
}

//! A container spec in the format of Docker's `ContainerSpec`.

use serde_json::{Value, json};
use skep_proto::image::ImageRef;
use skep_proto::spec::{
    ContainerSpec, Device, FileUse, HealthCheck, HealthTest, Mount, MountSource, Propagation,
    Seccomp, Ulimit,
};

use super::values::{nanos, texts};

/// `name:tag@sha256:…`
pub fn image(image: &ImageRef) -> String {
    match image.digest {
        Some(digest) => format!("{}@{digest}", image.name),
        None => image.name.clone(),
    }
}

/// Warns of a bind mount that expects Docker's data.
pub fn docker_root_warning(source: &str) -> Option<String> {
    std::path::Path::new(source).starts_with("/var/lib/docker").then(|| {
        format!(
            "skep keeps nothing in {source}; its logs are containers/ID/log and its volumes volumes/NAME below the data \
             root, /var/lib/skep by default; logs can also be shipped with logging.driver syslog, journald, gelf or fluentd"
        )
    })
}

pub(super) fn container(spec: &ContainerSpec) -> Value {
    let privileges = &spec.privileges;
    json!({
        "Image": image(&spec.image),
        "Labels": spec.labels,
        "Command": spec.entrypoint,
        "Args": spec.args,
        "Hostname": spec.hostname.clone().unwrap_or_default(),
        "Env": spec.env,
        "Dir": spec.workdir.clone().unwrap_or_default(),
        "User": spec.user.clone().unwrap_or_default(),
        "Groups": spec.groups,
        "TTY": spec.tty,
        "ReadOnly": spec.read_only,
        "Init": spec.init,
        "StopSignal": spec.stop_signal.map(signal).unwrap_or_default(),
        "StopGracePeriod": nanos(spec.stop_grace),
        "Healthcheck": spec.health.as_ref().map(health),
        "Mounts": spec.mounts.iter().map(mount).collect::<Value>(),
        "Secrets": spec.secrets.iter().map(|it| file(it, "SecretID", "SecretName")).collect::<Value>(),
        "Configs": spec.configs.iter().map(|it| file(it, "ConfigID", "ConfigName")).collect::<Value>(),
        "Hosts": texts(spec.hosts.iter().map(|(name, address)| format!("{} {name}", skep_proto::spec::host::address_text(*address)))),
        "DNSConfig": {
            "Nameservers": texts(&spec.dns.servers),
            "Search": spec.dns.search,
            "Options": spec.dns.options,
        },
        "Privileges": {
            "NoNewPrivileges": privileges.no_new_privileges,
            "Seccomp": { "Mode": match privileges.seccomp {
                Seccomp::Docker => "default",
                Seccomp::Unconfined => "unconfined",
            } },
        },
        "Privileged": privileges.privileged,
        "Devices": devices(&privileges.devices),
        "CapabilityAdd": privileges.cap_add,
        "CapabilityDrop": privileges.cap_drop,
        "Sysctls": spec.sysctls,
        "Ulimits": ulimits(&spec.ulimits),
        "OomScoreAdj": spec.oom_score_adj,
        "ShmSize": spec.shm_size,
    })
}

pub(super) fn devices(devices: &[Device]) -> Value {
    let shown = devices.iter().map(|device| {
        json!({
            "PathOnHost": device.source,
            "PathInContainer": device.target,
            "CgroupPermissions": device.permissions,
        })
    });
    shown.collect()
}

pub(super) fn ulimits(limits: &[Ulimit]) -> Value {
    let shown = limits.iter().map(|limit| {
        json!({
            "Name": limit.name,
            "Soft": limit.soft,
            "Hard": limit.hard,
        })
    });
    shown.collect()
}

/// Returns the name of a signal, such as `SIGQUIT`.
pub fn signal(number: i32) -> String {
    nix::sys::signal::Signal::try_from(number)
        .map_or_else(|_| number.to_string(), |signal| signal.to_string())
}

pub(super) fn health(check: &HealthCheck) -> Value {
    let test: Vec<String> = match &check.test {
        None => Vec::new(),
        Some(HealthTest::None) => vec!["NONE".into()],
        Some(HealthTest::Command(words)) => std::iter::once("CMD".to_owned())
            .chain(words.iter().cloned())
            .collect(),
        Some(HealthTest::Shell(line)) => vec!["CMD-SHELL".into(), line.clone()],
    };
    json!({
        "Test": test,
        "Interval": nanos(check.interval.unwrap_or_default()),
        "Timeout": nanos(check.timeout.unwrap_or_default()),
        "Retries": check.retries.unwrap_or_default(),
        "StartPeriod": nanos(check.start_period.unwrap_or_default()),
        "StartInterval": nanos(check.start_interval.unwrap_or_default()),
    })
}

fn mount(mount: &Mount) -> Value {
    let (kind, source) = match &mount.source {
        MountSource::Bind { path, .. } => ("bind", path.clone()),
        MountSource::Volume(volume) => ("volume", volume.name.clone().unwrap_or_default()),
        MountSource::Tmpfs { .. } => ("tmpfs", String::new()),
    };
    let mut shown = json!({
        "Type": kind,
        "Source": source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
        "BindOptions": null,
        "VolumeOptions": null,
        "TmpfsOptions": null,
    });
    match &mount.source {
        MountSource::Bind {
            propagation,
            recursive,
            ..
        } => {
            shown["BindOptions"] = json!({
                "Propagation": self::propagation(*propagation),
                "NonRecursive": !recursive,
            });
        }
        MountSource::Volume(volume) => {
            shown["VolumeOptions"] = json!({
                "NoCopy": volume.no_copy,
                "Labels": volume.labels,
                "Sticky": volume.sticky,
                "Subpath": volume.subpath.clone().unwrap_or_default(),
                "DriverConfig": { "Name": volume.driver, "Options": volume.options },
            });
        }
        MountSource::Tmpfs {
            size,
            mode,
            options,
        } => {
            shown["TmpfsOptions"] = json!({ "SizeBytes": size.unwrap_or_default(), "Mode": mode });
            if !options.is_empty() {
                let pairs = options
                    .iter()
                    .map(|it| it.splitn(2, '=').collect::<Vec<_>>());
                shown["TmpfsOptions"]["Options"] = pairs.collect();
            }
        }
    }
    shown
}

/// Returns the name that mount(8) uses.
pub fn propagation(propagation: Propagation) -> &'static str {
    match propagation {
        Propagation::Private => "private",
        Propagation::Rprivate => "rprivate",
        Propagation::Shared => "shared",
        Propagation::Rshared => "rshared",
        Propagation::Slave => "slave",
        Propagation::Rslave => "rslave",
    }
}

fn file<I: ToString>(used: &FileUse<I>, id: &str, name: &str) -> Value {
    json!({
        id: used.id.to_string(),
        name: used.name,
        "File": {
            "Name": used.target,
            "UID": used.uid.to_string(),
            "GID": used.gid.to_string(),
            "Mode": used.mode,
        },
    })
}

//! A container spec in the format of Docker's `ContainerSpec`.

use skep_proto::image::ImageRef;
use skep_proto::spec::host::address_text;
use skep_proto::spec::{
    ContainerSpec, Device, FileUse, HealthCheck, HealthTest, Mount, MountSource, Propagation,
    Ulimit,
};

use crate::values::{nanoseconds, texts};
use crate::{isolation, model};

/// `name:tag@sha256:…`
pub fn image(image: &ImageRef) -> String {
    match image.digest {
        Some(digest) => format!("{}@{digest}", image.name),
        None => image.name.clone(),
    }
}

/// Warns of a bind mount that expects Docker's data, other than its volumes.
pub fn docker_root_warning(source: &str) -> Option<String> {
    let below = std::path::Path::new(source).strip_prefix("/var/lib/docker");
    below.is_ok_and(|it| !it.starts_with("volumes")).then(|| {
        format!(
            "skep keeps nothing in {source}; its logs are containers/ID/log and its volumes volumes/NAME below the data \
             root, /var/lib/skep by default; logs can also be shipped with logging.driver syslog, journald, gelf or fluentd"
        )
    })
}

pub(super) fn container(spec: &ContainerSpec) -> model::ContainerSpec {
    let privileges = &spec.privileges;
    let secrets = spec.secrets.iter().map(|it| model::FileReference {
        secret_id: Some(it.id.to_string()),
        secret_name: Some(it.name.clone()),
        ..file(it)
    });
    let configs = spec.configs.iter().map(|it| model::FileReference {
        config_id: Some(it.id.to_string()),
        config_name: Some(it.name.clone()),
        ..file(it)
    });
    let host = |(name, address): &(String, _)| format!("{} {name}", address_text(*address));
    let (security, labels) = crate::privileges::split(spec);
    model::ContainerSpec {
        image: image(&spec.image),
        labels,
        command: spec.entrypoint.clone(),
        args: spec.args.clone(),
        hostname: spec.hostname.clone().unwrap_or_default(),
        env: spec.env.clone(),
        dir: spec.workdir.clone().unwrap_or_default(),
        user: spec.user.clone().unwrap_or_default(),
        groups: spec.groups.clone(),
        tty: spec.tty,
        read_only: spec.read_only,
        init: Some(spec.init),
        stop_signal: spec.stop_signal.map(signal).unwrap_or_default(),
        stop_grace_period: Some(nanoseconds(spec.stop_grace)),
        healthcheck: spec.health.as_ref().map(health),
        mounts: spec.mounts.iter().map(mount).collect(),
        secrets: secrets.collect(),
        configs: configs.collect(),
        hosts: spec.hosts.iter().map(host).collect(),
        dns: model::DnsConfig {
            nameservers: texts(&spec.dns.servers),
            search: spec.dns.search.clone(),
            options: spec.dns.options.clone(),
        },
        privileges: security,
        cap_add: Some(privileges.cap_add.clone()),
        cap_drop: Some(privileges.cap_drop.clone()),
        sysctls: Some(spec.sysctls.clone()),
        ulimits: Some(spec.ulimits.iter().map(ulimit).collect()),
        oom_score_adj: Some(spec.oom_score_adj),
        isolation: None,
        extensions: model::Extensions {
            privileged: Some(privileges.privileged),
            devices: Some(privileges.devices.iter().map(device).collect()),
            shm_size: spec.shm_size,
            cgroup: isolation::cgroup(&spec.cgroup, false),
            namespaces: isolation::namespaces(&spec.namespaces, false),
        },
    }
}

pub(super) fn device(device: &Device) -> model::Device {
    model::Device {
        source: device.source.clone(),
        target: device.target.clone(),
        permissions: device.permissions.clone(),
    }
}

pub(super) fn ulimit(limit: &Ulimit) -> model::Ulimit {
    let Ulimit { name, soft, hard } = limit.clone();
    model::Ulimit { name, soft, hard }
}

/// Returns the name of a signal, such as `SIGQUIT`.
pub fn signal(number: i32) -> String {
    skep_proto::unit::signal_name(number)
        .map_or_else(|| number.to_string(), |name| format!("SIG{name}"))
}

pub(super) fn health(check: &HealthCheck) -> model::Healthcheck {
    let test = match &check.test {
        None => Vec::new(),
        Some(HealthTest::None) => vec!["NONE".into()],
        Some(HealthTest::Command(words)) => [&["CMD".into()], &words[..]].concat(),
        Some(HealthTest::Shell(line)) => vec!["CMD-SHELL".into(), line.clone()],
    };
    model::Healthcheck {
        test,
        interval: check.interval.map_or(0, nanoseconds),
        timeout: check.timeout.map_or(0, nanoseconds),
        retries: check.retries.unwrap_or_default(),
        start_period: check.start_period.map_or(0, nanoseconds),
        start_interval: Some(check.start_interval.map_or(0, nanoseconds)),
    }
}

fn mount(mount: &Mount) -> model::Mount {
    let mut shown = model::MountOptions::default();
    let (kind, source) = match mount.source.clone() {
        MountSource::Bind {
            path,
            propagation: mode,
            recursive,
        } => {
            shown.bind = Some(model::BindOptions {
                propagation: propagation(mode).to_owned(),
                non_recursive: Some(!recursive),
                force_recursive: None,
            });
            ("bind", path)
        }
        MountSource::Volume(volume) => {
            shown.volume = Some(model::VolumeOptions {
                no_copy: volume.no_copy,
                labels: volume.labels,
                sticky: Some(volume.sticky),
                subpath: Some(volume.subpath.unwrap_or_default()),
                driver: model::Driver {
                    name: volume.driver,
                    options: volume.options,
                },
            });
            ("volume", volume.name.unwrap_or_default())
        }
        MountSource::Tmpfs {
            size,
            mode,
            options,
        } => {
            let pairs = options.iter().map(|it| texts(it.splitn(2, '=')));
            shown.tmpfs = Some(model::TmpfsOptions {
                size: size.unwrap_or_default(),
                mode,
                options: model::given(pairs.collect()),
            });
            ("tmpfs", String::new())
        }
    };
    model::Mount {
        kind: kind.to_owned(),
        source,
        target: mount.target.clone(),
        read_only: mount.read_only,
        consistency: None,
        options: shown,
    }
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

fn file<I>(used: &FileUse<I>) -> model::FileReference {
    model::FileReference {
        file: Some(model::FileTarget {
            name: used.target.clone(),
            uid: used.uid.to_string(),
            gid: used.gid.to_string(),
            mode: Some(used.mode),
        }),
        ..Default::default()
    }
}

//! Wire conversions for container specs.

use std::net::IpAddr;
use std::time::Duration;

use super::field::{address, address_bytes, enumeration, id, list, message, millis, optional};
use super::{WireError, WireId};
use crate::spec::{
    ContainerSpec, Device, DnsConfig, FileUse, HealthCheck, HealthTest, Hook, Mount, MountSource,
    Privileges, PullPolicy, Ulimit, VolumeUse,
};
use crate::wire;

impl From<&ContainerSpec> for wire::ContainerSpec {
    fn from(spec: &ContainerSpec) -> Self {
        Self {
            image: Some((&spec.image).into()),
            pull: Some(wire::PullPolicy::from(spec.pull).into()),
            entrypoint: spec.entrypoint.clone(),
            args: spec.args.clone(),
            env: spec.env.clone(),
            labels: spec.labels.clone(),
            hostname: spec.hostname.clone(),
            user: spec.user.clone(),
            groups: spec.groups.clone(),
            workdir: spec.workdir.clone(),
            tty: spec.tty,
            read_only: spec.read_only,
            init: spec.init,
            stop_signal: spec.stop_signal,
            stop_grace_ms: millis(spec.stop_grace),
            health: spec.health.as_ref().map(Into::into),
            mounts: spec.mounts.iter().map(Into::into).collect(),
            secrets: spec.secrets.iter().map(Into::into).collect(),
            configs: spec.configs.iter().map(Into::into).collect(),
            hosts: spec.hosts.iter().map(host_out).collect(),
            dns: Some((&spec.dns).into()),
            privileges: Some((&spec.privileges).into()),
            sysctls: spec.sysctls.clone(),
            ulimits: spec.ulimits.iter().map(Into::into).collect(),
            oom_score_adj: spec.oom_score_adj,
            shm_size: spec.shm_size,
            cgroup: unless_default(&spec.cgroup),
            namespaces: unless_default(&spec.namespaces),
            post_start: spec.post_start.iter().map(Into::into).collect(),
            pre_stop: spec.pre_stop.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::ContainerSpec> for ContainerSpec {
    type Error = WireError;

    fn try_from(from: wire::ContainerSpec) -> Result<Self, WireError> {
        let pull = from
            .pull
            .map(|policy| enumeration::<wire::PullPolicy, _>(policy, "pull"));
        Ok(Self {
            image: message(from.image, "image")?,
            pull: pull.transpose()?.unwrap_or(PullPolicy::Missing),
            entrypoint: from.entrypoint,
            args: from.args,
            env: from.env,
            labels: from.labels,
            hostname: from.hostname,
            user: from.user,
            groups: from.groups,
            workdir: from.workdir,
            tty: from.tty,
            read_only: from.read_only,
            init: from.init,
            stop_signal: from.stop_signal,
            stop_grace: Duration::from_millis(from.stop_grace_ms),
            health: from.health.map(Into::into),
            mounts: list(from.mounts, "mounts")?,
            secrets: list(from.secrets, "secrets")?,
            configs: list(from.configs, "configs")?,
            hosts: from
                .hosts
                .into_iter()
                .map(host_in)
                .collect::<Result<_, _>>()?,
            dns: optional(from.dns, "dns")?.unwrap_or_default(),
            privileges: optional(from.privileges, "privileges")?.unwrap_or_default(),
            sysctls: from.sysctls,
            ulimits: from.ulimits.into_iter().map(Into::into).collect(),
            oom_score_adj: from.oom_score_adj,
            shm_size: from.shm_size,
            cgroup: optional(from.cgroup, "cgroup")?.unwrap_or_default(),
            namespaces: optional(from.namespaces, "namespaces")?.unwrap_or_default(),
            post_start: from.post_start.into_iter().map(Into::into).collect(),
            pre_stop: from.pre_stop.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<&Hook> for wire::Hook {
    fn from(hook: &Hook) -> Self {
        Self {
            command: hook.command.clone(),
            env: hook.env.clone(),
            user: hook.user.clone(),
            workdir: hook.workdir.clone(),
            privileged: hook.privileged,
        }
    }
}

impl From<wire::Hook> for Hook {
    fn from(from: wire::Hook) -> Self {
        Self {
            command: from.command,
            env: from.env,
            user: from.user,
            workdir: from.workdir,
            privileged: from.privileged,
        }
    }
}

/// A spec that does not use a gated field encodes as it did before that field existed.
fn unless_default<'a, T: Default + PartialEq, W: From<&'a T>>(value: &'a T) -> Option<W> {
    (*value != T::default()).then(|| value.into())
}

fn host_out((name, address): &(String, IpAddr)) -> wire::HostEntry {
    wire::HostEntry {
        name: name.clone(),
        address: address_bytes(*address),
    }
}

fn host_in(from: wire::HostEntry) -> Result<(String, IpAddr), WireError> {
    Ok((from.name, address(&from.address, "hosts")?))
}

impl<I: WireId> From<&FileUse<I>> for wire::FileUse {
    fn from(used: &FileUse<I>) -> Self {
        Self {
            id: used.id.to_bytes(),
            name: used.name.clone(),
            target: used.target.clone(),
            uid: used.uid,
            gid: used.gid,
            mode: used.mode,
            revision: used.revision,
        }
    }
}

impl<I: WireId> TryFrom<wire::FileUse> for FileUse<I> {
    type Error = WireError;

    fn try_from(from: wire::FileUse) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            name: from.name,
            target: from.target,
            uid: from.uid,
            gid: from.gid,
            mode: from.mode,
            revision: from.revision,
        })
    }
}

impl From<&DnsConfig> for wire::DnsConfig {
    fn from(dns: &DnsConfig) -> Self {
        Self {
            servers: dns.servers.iter().copied().map(address_bytes).collect(),
            search: dns.search.clone(),
            options: dns.options.clone(),
        }
    }
}

impl TryFrom<wire::DnsConfig> for DnsConfig {
    type Error = WireError;

    fn try_from(from: wire::DnsConfig) -> Result<Self, WireError> {
        let servers = from.servers.iter().map(|server| address(server, "servers"));
        Ok(Self {
            servers: servers.collect::<Result<_, _>>()?,
            search: from.search,
            options: from.options,
        })
    }
}

impl From<&Privileges> for wire::Privileges {
    fn from(privileges: &Privileges) -> Self {
        Self {
            cap_add: privileges.cap_add.clone(),
            cap_drop: privileges.cap_drop.clone(),
            privileged: privileges.privileged,
            no_new_privileges: privileges.no_new_privileges,
            seccomp: wire::Seccomp::from(privileges.seccomp).into(),
            devices: privileges.devices.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Privileges> for Privileges {
    type Error = WireError;

    fn try_from(from: wire::Privileges) -> Result<Self, WireError> {
        Ok(Self {
            cap_add: from.cap_add,
            cap_drop: from.cap_drop,
            privileged: from.privileged,
            no_new_privileges: from.no_new_privileges,
            seccomp: enumeration::<wire::Seccomp, _>(from.seccomp, "seccomp")?,
            devices: from.devices.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<&Device> for wire::Device {
    fn from(device: &Device) -> Self {
        Self {
            source: device.source.clone(),
            target: device.target.clone(),
            permissions: device.permissions.clone(),
        }
    }
}

impl From<wire::Device> for Device {
    fn from(from: wire::Device) -> Self {
        Self {
            source: from.source,
            target: from.target,
            permissions: from.permissions,
        }
    }
}

impl From<&Ulimit> for wire::Ulimit {
    fn from(limit: &Ulimit) -> Self {
        Self {
            name: limit.name.clone(),
            soft: limit.soft,
            hard: limit.hard,
        }
    }
}

impl From<wire::Ulimit> for Ulimit {
    fn from(from: wire::Ulimit) -> Self {
        Self {
            name: from.name,
            soft: from.soft,
            hard: from.hard,
        }
    }
}

impl From<&HealthCheck> for wire::HealthCheck {
    fn from(check: &HealthCheck) -> Self {
        use wire::health_check::Test;
        Self {
            test: check.test.as_ref().map(|test| match test {
                HealthTest::None => Test::None(wire::NoTest {}),
                HealthTest::Command(words) => Test::Command(wire::TestCommand {
                    words: words.clone(),
                }),
                HealthTest::Shell(line) => Test::Shell(line.clone()),
            }),
            interval_ms: check.interval.map(millis),
            timeout_ms: check.timeout.map(millis),
            retries: check.retries,
            start_period_ms: check.start_period.map(millis),
            start_interval_ms: check.start_interval.map(millis),
        }
    }
}

impl From<wire::HealthCheck> for HealthCheck {
    fn from(from: wire::HealthCheck) -> Self {
        use wire::health_check::Test;
        Self {
            test: from.test.map(|test| match test {
                Test::None(wire::NoTest {}) => HealthTest::None,
                Test::Command(wire::TestCommand { words }) => HealthTest::Command(words),
                Test::Shell(line) => HealthTest::Shell(line),
            }),
            interval: from.interval_ms.map(Duration::from_millis),
            timeout: from.timeout_ms.map(Duration::from_millis),
            retries: from.retries,
            start_period: from.start_period_ms.map(Duration::from_millis),
            start_interval: from.start_interval_ms.map(Duration::from_millis),
        }
    }
}

impl From<&Mount> for wire::Mount {
    fn from(mount: &Mount) -> Self {
        use wire::mount::Source;
        Self {
            source: Some(match &mount.source {
                MountSource::Bind {
                    path,
                    propagation,
                    recursive,
                } => Source::Bind(wire::BindMount {
                    path: path.clone(),
                    propagation: wire::Propagation::from(*propagation).into(),
                    recursive: *recursive,
                }),
                MountSource::Volume(volume) => Source::Volume(volume.into()),
                MountSource::Tmpfs {
                    size,
                    mode,
                    options,
                } => Source::Tmpfs(wire::TmpfsMount {
                    size: *size,
                    mode: *mode,
                    options: options.clone(),
                }),
            }),
            target: mount.target.clone(),
            read_only: mount.read_only,
        }
    }
}

impl TryFrom<wire::Mount> for Mount {
    type Error = WireError;

    fn try_from(from: wire::Mount) -> Result<Self, WireError> {
        use wire::mount::Source;
        let source = match from.source.ok_or_else(|| WireError::missing("source"))? {
            Source::Bind(bind) => MountSource::Bind {
                path: bind.path,
                propagation: enumeration::<wire::Propagation, _>(bind.propagation, "propagation")?,
                recursive: bind.recursive,
            },
            Source::Volume(volume) => MountSource::Volume(volume.into()),
            Source::Tmpfs(wire::TmpfsMount {
                size,
                mode,
                options,
            }) => MountSource::Tmpfs {
                size,
                mode,
                options,
            },
        };
        Ok(Self {
            source,
            target: from.target,
            read_only: from.read_only,
        })
    }
}

impl From<&VolumeUse> for wire::VolumeMount {
    fn from(volume: &VolumeUse) -> Self {
        Self {
            name: volume.name.clone(),
            no_copy: volume.no_copy,
            subpath: volume.subpath.clone(),
            sticky: volume.sticky,
            driver: volume.driver.clone(),
            options: volume.options.clone(),
            labels: volume.labels.clone(),
        }
    }
}

impl From<wire::VolumeMount> for VolumeUse {
    fn from(from: wire::VolumeMount) -> Self {
        Self {
            name: from.name,
            no_copy: from.no_copy,
            subpath: from.subpath,
            sticky: from.sticky,
            driver: from.driver,
            options: from.options,
            labels: from.labels,
        }
    }
}

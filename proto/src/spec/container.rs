//! The container spec. Names and defaults follow Docker.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::{CgroupOptions, HealthCheck, Mount, MountSource, Namespaces, VolumeUse, capability};
use crate::ids::{ConfigId, SecretId};
use crate::image::ImageRef;

/// The default of [`ContainerSpec::stop_grace`].
pub const STOP_GRACE: Duration = Duration::from_secs(10);

/// A container as the user described it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ContainerSpec {
    /// The image; a manager adds the digest when the service is created.
    pub image: ImageRef,
    /// When a node pulls the image.
    pub pull: PullPolicy,
    /// Replaces the image's entrypoint when not empty; the image's command is then not used either.
    pub entrypoint: Vec<String>,
    /// Replaces the image's command when not empty.
    pub args: Vec<String>,
    /// `NAME=value` entries, which override those of the image.
    pub env: Vec<String>,
    /// The user's labels on the container.
    pub labels: BTreeMap<String, String>,
    /// The container's host name; the default is the first 12 characters of the task's id.
    pub hostname: Option<String>,
    /// `NAME|UID[:NAME|GID]`; the default is the image's, then root.
    pub user: Option<String>,
    /// Supplementary groups of the user, by name or number.
    pub groups: Vec<String>,
    /// Absolute working directory; the default is the image's, then `/`.
    pub workdir: Option<String>,
    /// Allocates a pseudo-terminal for its standard streams.
    pub tty: bool,
    /// Mounts the root file system read-only.
    pub read_only: bool,
    /// Runs a small init as PID 1, which forwards signals and reaps zombies.
    pub init: bool,
    /// Sent to stop it; the default is the image's, then SIGTERM (15).
    pub stop_signal: Option<i32>,
    /// Time from the stop signal to SIGKILL; the default is 10 s.
    pub stop_grace: Duration,
    /// The health check; the default is the image's, then none.
    pub health: Option<HealthCheck>,
    /// Mounts, in the order in which they are mounted.
    pub mounts: Vec<Mount>,
    /// Secrets it is given.
    pub secrets: Vec<FileUse<SecretId>>,
    /// Configs it is given.
    pub configs: Vec<FileUse<ConfigId>>,
    /// `(name, address)`: extra entries for /etc/hosts. The address may be [`super::host::GATEWAY`].
    pub hosts: Vec<(String, IpAddr)>,
    /// Its resolver's settings.
    pub dns: DnsConfig,
    /// Capabilities, seccomp and device access.
    pub privileges: Privileges,
    /// Kernel parameters of its namespaces.
    pub sysctls: BTreeMap<String, String>,
    /// Per-process resource limits; the default is the daemon's.
    pub ulimits: Vec<Ulimit>,
    /// OOM killer preference, from -1000 to 1000.
    pub oom_score_adj: i32,
    /// Size of /dev/shm in bytes; the default is 64 MiB.
    pub shm_size: Option<u64>,
    /// CPU, swap and block I/O settings.
    pub cgroup: CgroupOptions,
    /// Its PID, IPC and user namespaces.
    pub namespaces: Namespaces,
    /// Run in order once a task's program has started. The task is ready only after them, and fails with any of them.
    pub post_start: Vec<Hook>,
    /// Run in order before a task gets its stop signal, for at most `stop_grace` together.
    pub pre_stop: Vec<Hook>,
}

/// A command that runs in a task's container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `NAME=value` entries besides the container's. A name alone unsets the variable.
    pub env: Vec<String>,
    /// The default is the container's user.
    pub user: Option<String>,
    /// The default is the container's working directory.
    pub workdir: Option<String>,
    /// It has all capabilities.
    pub privileged: bool,
}

impl ContainerSpec {
    /// Whether it gets no IPv6 egress. It may set up a VPN or a firewall for IPv4 only, which IPv6 would pass.
    pub fn is_ipv4_only(&self) -> bool {
        let mut added = self
            .privileges
            .cap_add
            .iter()
            .filter_map(|name| capability(name));
        let manages_network =
            self.privileges.privileged || added.any(|name| ["ALL", "NET_ADMIN"].contains(&name));
        let setting = self.sysctls.get("net.ipv6.conf.all.disable_ipv6");
        manages_network && setting.is_none_or(|value| value != "0")
    }

    /// Creates a spec with default settings and an image that a manager has yet to resolve.
    pub fn new(image: impl Into<String>) -> Self {
        Self {
            image: ImageRef {
                name: image.into(),
                digest: None,
            },
            pull: PullPolicy::Missing,
            entrypoint: Vec::new(),
            args: Vec::new(),
            env: Vec::new(),
            labels: BTreeMap::new(),
            hostname: None,
            user: None,
            groups: Vec::new(),
            workdir: None,
            tty: false,
            read_only: false,
            init: false,
            stop_signal: None,
            stop_grace: STOP_GRACE,
            health: None,
            mounts: Vec::new(),
            secrets: Vec::new(),
            configs: Vec::new(),
            hosts: Vec::new(),
            dns: DnsConfig::default(),
            privileges: Privileges::default(),
            sysctls: BTreeMap::new(),
            ulimits: Vec::new(),
            oom_score_adj: 0,
            shm_size: None,
            cgroup: CgroupOptions::default(),
            namespaces: Namespaces::default(),
            post_start: Vec::new(),
            pre_stop: Vec::new(),
        }
    }

    /// Returns its hooks, each with its key in a stack file.
    pub fn hooks(&self) -> impl Iterator<Item = (&'static str, &Hook)> {
        let post_start = self.post_start.iter().map(|hook| ("post_start", hook));
        post_start.chain(self.pre_stop.iter().map(|hook| ("pre_stop", hook)))
    }
}

/// When a node pulls an image from the registry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PullPolicy {
    /// When the node does not have the image; the default.
    #[default]
    Missing,
    /// For every new task, to check that the image is still accessible.
    Always,
    /// Never: the node must have the image or get it from another node.
    Never,
}

/// The resolver's settings in a container.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DnsConfig {
    /// Name servers for names outside the cluster; the default is the host's.
    pub servers: Vec<IpAddr>,
    /// Search domains; the default is the host's.
    pub search: Vec<String>,
    /// Options, such as `ndots:2`.
    pub options: Vec<String>,
}

/// A container's privileges, relative to Docker's defaults.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Privileges {
    /// Capabilities added, such as `NET_ADMIN` or `ALL`.
    pub cap_add: Vec<String>,
    /// Capabilities dropped, such as `CHOWN` or `ALL`.
    pub cap_drop: Vec<String>,
    /// All capabilities and devices, no seccomp, nothing masked.
    pub privileged: bool,
    /// No program may gain privileges by exec.
    pub no_new_privileges: bool,
    /// The seccomp profile.
    pub seccomp: Seccomp,
    /// Host devices exposed to the container.
    pub devices: Vec<Device>,
}

impl Privileges {
    /// Whether the container can change the addresses, routes and firewall of its network namespace.
    pub fn may_configure_network(&self) -> bool {
        let allows = |name: &String| matches!(capability(name), Some("NET_ADMIN" | "ALL"));
        self.privileged || self.cap_add.iter().any(allows)
    }
}

/// Which system calls a container may make.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Seccomp {
    /// Docker's default profile; the default.
    #[default]
    Docker,
    /// No restrictions.
    Unconfined,
}

impl Seccomp {
    /// The label that holds a container's own profile, in Docker's JSON. It has no effect in an image.
    pub const PROFILE_LABEL: &str = "skep.seccomp";
}

/// A host device exposed to a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Device {
    /// Path on the node.
    pub source: String,
    /// Path in the container.
    pub target: String,
    /// Any combination of `r`, `w` and `m`.
    pub permissions: String,
}

/// A per-process resource limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ulimit {
    /// For example `nofile`.
    pub name: String,
    /// The soft limit; -1 is unlimited.
    pub soft: i64,
    /// The hard limit; -1 is unlimited.
    pub hard: i64,
}

/// A secret or config mounted as a file in the container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileUse<I> {
    /// The id of the secret or config.
    pub id: I,
    /// Its name when the service was created, for display.
    pub name: String,
    /// Absolute path in the container.
    pub target: String,
    /// Owner, as `UID`.
    pub uid: u32,
    /// Group, as `GID`.
    pub gid: u32,
    /// Permission bits; the default is 0444.
    pub mode: u32,
    /// The initial revision; `None` until a manager has filled in the newest.
    pub revision: Option<u64>,
}

impl ContainerSpec {
    /// Returns the writable named volumes whose data is on the node.
    pub fn local_volumes(&self) -> impl Iterator<Item = (&str, &VolumeUse)> {
        self.written_volumes()
            .filter(|(_, volume)| volume.is_local())
    }

    /// Returns the named volumes that it writes to, with any driver.
    pub fn written_volumes(&self) -> impl Iterator<Item = (&str, &VolumeUse)> {
        self.mounts.iter().filter_map(|mount| match &mount.source {
            MountSource::Volume(volume) if !mount.read_only => {
                Some((volume.name.as_deref()?, volume))
            }
            _ => None,
        })
    }

    /// Returns the directories of the node that it may write to, by a bind mount or through a volume that a stack declares.
    pub fn written_directories(&self) -> impl Iterator<Item = &str> {
        let volumes = self.written_volumes().map(|(_, volume)| volume);
        let bound = volumes.filter(|volume| {
            volume.binds_directory() && volume.labels.contains_key(super::STACK_LABEL)
        });
        self.written_paths()
            .chain(bound.filter_map(|volume| Some(volume.options.get("device")?.as_str())))
    }

    /// Returns the [`Mount::data_path`] of each writable bind mount.
    pub fn written_paths(&self) -> impl Iterator<Item = &str> {
        let written = self.mounts.iter().filter(|mount| !mount.read_only);
        written.filter_map(Mount::data_path)
    }

    /// Returns the [`Mount::data_source`] of each writable mount.
    pub fn written_sources(&self) -> impl Iterator<Item = &str> {
        let written = self.mounts.iter().filter(|mount| !mount.read_only);
        written.filter_map(Mount::data_source)
    }
}

//! Container mounts. Names and defaults follow Docker.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A mount in a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mount {
    /// What is mounted.
    pub source: MountSource,
    /// Absolute path in the container; created if missing.
    pub target: String,
    /// Mounts it read-only.
    pub read_only: bool,
}

/// What is mounted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MountSource {
    /// A directory or file of the node.
    Bind {
        /// Absolute; it must exist on the node.
        path: String,
        /// Mount propagation between the node and the container.
        propagation: Propagation,
        /// Includes submounts.
        recursive: bool,
    },
    /// A volume of the node.
    Volume(VolumeUse),
    /// An in-memory file system.
    Tmpfs {
        /// Size in bytes; by default limited only by memory.
        size: Option<u64>,
        /// Permission bits of its root; the default is 1777.
        mode: u32,
        /// Options of mount(8) that differ from the default `nosuid,nodev,noexec,relatime`, such as `exec` or `uid=1000`.
        options: Vec<String>,
    },
}

/// Nothing below these directories is the data of a task.
const SYSTEM_TREES: [&str; 11] = [
    "/dev",
    "/proc",
    "/sys",
    "/lib/modules",
    "/run/containerd",
    "/run/dbus",
    "/run/systemd",
    "/run/udev",
    "/var/lib/docker",
    "/var/log/journal",
    "/var/run/dbus",
];

/// These belong to the machine, though a directory inside one may be a service's own.
const SYSTEM_PATHS: [&str; 15] = [
    "/",
    "/boot",
    "/etc",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/resolv.conf",
    "/etc/timezone",
    "/run",
    "/tmp",
    "/usr",
    "/var",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

impl Mount {
    /// Returns the source of a bind mount, unless that is a socket or belongs to the system.
    ///
    /// The managers derive their records from this, so it changes only with a feature level.
    pub fn data_path(&self) -> Option<&str> {
        let MountSource::Bind { path: source, .. } = &self.source else {
            return None;
        };
        let path = Path::new(source);
        // Each comparison of paths would parse both again.
        let normal = PathBuf::from_iter(path.components());
        let normal = normal.to_str()?;
        let is_below = |root: &&str| {
            let rest = normal.strip_prefix(root);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let is_of_system = SYSTEM_TREES.iter().any(is_below) || SYSTEM_PATHS.contains(&normal);
        let is_socket = path.extension().is_some_and(|end| end == "sock");
        (!is_of_system && !is_socket).then_some(source)
    }

    /// Returns the name of its volume, or its [`Self::data_path`].
    pub fn data_source(&self) -> Option<&str> {
        match &self.source {
            MountSource::Volume(volume) if volume.is_in_memory() => None,
            MountSource::Volume(volume) => volume.name.as_deref(),
            _ => self.data_path(),
        }
    }

    /// Whether it is a volume without a name.
    pub fn is_anonymous(&self) -> bool {
        matches!(&self.source, MountSource::Volume(volume) if volume.name.is_none())
    }
}

impl VolumeUse {
    /// Returns the plugin that its driver refers to, if it is not the built-in one.
    pub fn plugin(&self) -> Option<&str> {
        crate::volume_plugin::plugin_of(self.driver.as_deref()?)
    }

    /// Whether its options bind a directory of the node, which may be local or a share that the node has mounted.
    pub fn binds_directory(&self) -> bool {
        let mut flags = self
            .options
            .get("o")
            .into_iter()
            .flat_map(|it| it.split(','));
        self.plugin().is_none()
            && self.options.contains_key("device")
            && flags.any(|it| matches!(it, "bind" | "rbind"))
    }

    /// Whether its options mount a tmpfs.
    pub fn is_in_memory(&self) -> bool {
        self.plugin().is_none() && self.options.get("type").is_some_and(|kind| kind == "tmpfs")
    }

    /// Whether its data is on the node. A driver or a device may hold it elsewhere.
    pub fn is_local(&self) -> bool {
        self.driver
            .as_deref()
            .is_none_or(|driver| driver == "local")
            && !self.options.contains_key("device")
    }
}

/// The options of a volume mount.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct VolumeUse {
    /// The volume name; `None` creates an anonymous volume, which stays with the slot once it is written to.
    pub name: Option<String>,
    /// Do not populate a new volume with the image's content at the target.
    pub no_copy: bool,
    /// Relative path of a directory in the volume to mount instead of its root.
    pub subpath: Option<String>,
    /// Once a node has the volume, the task waits for a node that has it.
    pub sticky: bool,
    /// The driver used if the volume is created; the default is `local`.
    pub driver: Option<String>,
    /// Driver options: with `type`, `device` and `o`, `local` mounts a file system such as NFS.
    pub options: BTreeMap<String, String>,
    /// Labels applied if the volume is created.
    pub labels: BTreeMap<String, String>,
}

/// Mount propagation between a bind mount and its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Propagation {
    /// No propagation. The default is the recursive form.
    Private,
    /// No propagation, including submounts; the default.
    #[default]
    Rprivate,
    /// In both directions.
    Shared,
    /// In both directions, including submounts.
    Rshared,
    /// From the host into the container.
    Slave,
    /// From the host into the container, including submounts.
    Rslave,
}

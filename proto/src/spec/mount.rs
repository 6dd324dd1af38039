//! Container mounts. Names and defaults follow Docker.

use std::collections::BTreeMap;
use std::path::Path;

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

impl Mount {}

impl super::ContainerSpec {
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

    /// Returns the sources of its writable bind mounts, without sockets and the kernel's file systems, which hold no data.
    pub fn written_paths(&self) -> impl Iterator<Item = &str> {
        let may_hold_data = |path: &Path| {
            let is_of_kernel = ["/dev", "/proc", "/sys"]
                .iter()
                .any(|root| path.starts_with(root));
            !is_of_kernel && path.extension().is_none_or(|extension| extension != "sock")
        };
        self.mounts
            .iter()
            .filter_map(move |mount| match &mount.source {
                MountSource::Bind { path, .. }
                    if !mount.read_only && may_hold_data(Path::new(path)) =>
                {
                    Some(path.as_str())
                }
                _ => None,
            })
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
    /// The volume name; `None` creates an anonymous volume for each task, removed with the task.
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

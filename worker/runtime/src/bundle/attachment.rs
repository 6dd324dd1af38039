//! Additional mounts and devices, and their conversion to OCI. Pure.

use std::path::PathBuf;

use oci_spec::runtime::{LinuxDevice, LinuxDeviceCgroup, LinuxDeviceType, Mount};
use skep_proto::spec::Propagation;

use crate::mounts::{IDMAP_OPTION, LINK_OPTION, SUBPATH_OPTION};

/// A mount in addition to the standard ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// A file or directory of the host.
    Bind(Bind),
    /// An in-memory file system.
    Tmpfs {
        /// The path in the container.
        target: PathBuf,
        /// Maximum size in bytes; half of the machine's memory by default.
        bytes: Option<u64>,
        /// Permission bits; 0o1777 if not given.
        mode: Option<u32>,
        /// Further options of mount(8), which override the defaults.
        options: Vec<String>,
        /// True if the container may not write to it.
        read_only: bool,
    },
}

impl Attachment {
    /// Returns the mount point in the container.
    pub fn target(&self) -> PathBuf {
        match self {
            Self::Bind(bind) => bind.target.clone(),
            Self::Tmpfs { target, .. } => target.clone(),
        }
    }
}

/// A bind mount of a host file or directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bind {
    /// The path on the host.
    pub source: PathBuf,
    /// Relative path within `source` to bind; symlinks are resolved as if `source` were the root.
    pub below: Option<String>,
    /// True if `source` is a symbolic link that is mounted itself, and so resolved in the container.
    pub link: bool,
    /// The path in the container.
    pub target: PathBuf,
    /// True if it and its submounts are read-only.
    pub read_only: bool,
    /// Includes submounts.
    pub recursive: bool,
    /// Mount propagation between the host and the container.
    pub propagation: Propagation,
    /// True if, in a user namespace, the owners on disk count as ids of the container.
    pub id_mapped: bool,
}

impl Bind {
    /// Creates a recursive, writable bind mount without propagation.
    pub fn new(source: impl Into<PathBuf>, target: impl Into<PathBuf>) -> Self {
        Self {
            source: source.into(),
            below: None,
            link: false,
            target: target.into(),
            read_only: false,
            recursive: true,
            propagation: Propagation::Rprivate,
            id_mapped: false,
        }
    }
}

/// A host device exposed to a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The path in the container.
    pub path: PathBuf,
    /// True for a block device, false for a character device.
    pub block: bool,
    /// Its major number.
    pub major: u32,
    /// Its minor number.
    pub minor: u32,
    /// Permission bits.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Any combination of `r`, `w` and `m`.
    pub access: String,
}

impl Device {
    fn kind(&self) -> LinuxDeviceType {
        if self.block {
            LinuxDeviceType::B
        } else {
            LinuxDeviceType::C
        }
    }

    pub(super) fn node(&self) -> LinuxDevice {
        let mut device = LinuxDevice::default();
        device
            .set_path(self.path.clone())
            .set_typ(self.kind())
            .set_major(self.major.into())
            .set_minor(self.minor.into())
            .set_file_mode(Some(self.mode))
            .set_uid(Some(self.uid))
            .set_gid(Some(self.gid));
        device
    }

    pub(super) fn rule(&self) -> LinuxDeviceCgroup {
        let mut rule = LinuxDeviceCgroup::default();
        rule.set_allow(true)
            .set_typ(Some(self.kind()))
            .set_major(Some(self.major.into()))
            .set_minor(Some(self.minor.into()))
            .set_access(Some(self.access.clone()));
        rule
    }
}

pub(super) fn mount(kind: &str, source: PathBuf, target: PathBuf, options: Vec<String>) -> Mount {
    let mut mount = Mount::default();
    mount
        .set_typ(Some(kind.to_owned()))
        .set_source(Some(source))
        .set_destination(target)
        .set_options(Some(options));
    mount
}

pub(super) fn attachment(one: &Attachment, is_remapped: bool) -> Mount {
    let word = |word: &str| word.to_owned();
    let access = |read_only: bool| word(if read_only { "ro" } else { "rw" });
    match one {
        Attachment::Bind(bind) => {
            let propagation = match bind.propagation {
                Propagation::Private => "private",
                Propagation::Rprivate => "rprivate",
                Propagation::Shared => "shared",
                Propagation::Rshared => "rshared",
                Propagation::Slave => "slave",
                Propagation::Rslave => "rslave",
            };
            let depth = if bind.recursive { "rbind" } else { "bind" };
            let mut options = vec![word(depth), word(propagation), access(bind.read_only)];
            options.extend(
                bind.below
                    .as_ref()
                    .map(|below| format!("{SUBPATH_OPTION}{below}")),
            );
            options.extend(bind.link.then(|| word(LINK_OPTION)));
            options.extend((bind.id_mapped && is_remapped).then(|| word(IDMAP_OPTION)));
            mount("bind", bind.source.clone(), bind.target.clone(), options)
        }
        Attachment::Tmpfs {
            target,
            bytes,
            mode,
            options: further,
            read_only,
        } => {
            let mut options = vec![word("nosuid"), word("nodev"), word("noexec")];
            options.push(access(*read_only));
            options.extend(bytes.map(|bytes| format!("size={bytes}")));
            options.push(format!("mode={:o}", mode.unwrap_or(0o1777)));
            options.extend(further.iter().cloned());
            mount("tmpfs", "tmpfs".into(), target.clone(), options)
        }
    }
}

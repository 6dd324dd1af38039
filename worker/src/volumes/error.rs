//! Volume errors, worded for the user.

use std::io;
use std::path::{Path, PathBuf};

/// A failed volume operation.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// No volume with this name exists on this node.
    #[error("there is no volume {0} on this node; list volumes with: skep volume ls")]
    Unknown(String),
    /// The name is invalid.
    #[error(transparent)]
    Invalid(#[from] skep_proto::validate::Invalid),
    /// A volume with this name exists with different options.
    #[error(
        "volume {name} already exists on this node with other options ({held}): remove it or use another name"
    )]
    Other {
        /// The volume name.
        name: String,
        /// The existing volume's options.
        held: String,
    },
    /// The volume is in use.
    #[error("volume {name} is used by {users}: remove the service or task first")]
    InUse {
        /// The volume name.
        name: String,
        /// Comma-separated task names.
        users: String,
    },
    /// A move between nodes keeps it from being used.
    #[error("volume {name} of this node cannot be used: it is {status}; see: skep volume ls")]
    Moving {
        /// The volume name.
        name: String,
        /// Its part in the move.
        status: String,
    },
    /// The requested subpath does not exist.
    #[error("volume {name} has no directory {subpath}: create it in the volume first")]
    Subpath {
        /// The volume name.
        name: String,
        /// The requested subpath.
        subpath: String,
    },
    /// The backing file system cannot be mounted.
    #[error(
        "cannot mount volume {name} (type {kind}, device {device}, options \"{options}\"): {reason}"
    )]
    Mount {
        /// The volume name.
        name: String,
        /// The file system's type.
        kind: String,
        /// The device.
        device: String,
        /// The mount options.
        options: String,
        /// The cause.
        reason: String,
    },
    /// Its block device may still be mounted.
    #[error("cannot unmount volume {name} at {path}: {reason}")]
    Unmount {
        /// The volume name.
        name: String,
        /// Where it is mounted.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A missing or damaged record that cannot be rebuilt: the volume may stand for a share or a disk.
    #[error(
        "the record {path} of volume {name} is missing or damaged ({reason}): restore the file, or write a new one \
         with the volume's original options: skep volume create [--driver ...] [--opt ...] {name}"
    )]
    Damaged {
        /// The volume name.
        name: String,
        /// What is wrong with it.
        reason: String,
        /// The record.
        path: PathBuf,
    },
    /// A record that a later release wrote.
    #[error("the record of volume {name} cannot be read ({reason}): {path} has its content")]
    Unreadable {
        /// The volume name.
        name: String,
        /// What is wrong with it.
        reason: String,
        /// Its path.
        path: PathBuf,
    },
    /// The disk is full.
    #[error(
        "not enough space in {place} to copy the image's {target} (at least {needs}) into new volume {name}: \
         {source}; free disk space there, for example with: skep image prune, or leave the volume empty with: \
         volume-nocopy"
    )]
    Full {
        /// The volume name.
        name: String,
        /// Its path and the free space there.
        place: String,
        /// The path in the image.
        target: String,
        /// The space needed.
        needs: String,
        /// The OS error.
        source: io::Error,
    },
    /// A backup was refused or has failed.
    #[error("cannot back up volume {name}: {reason}")]
    Backup {
        /// The volume name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A restore was refused or has failed, and has changed nothing.
    #[error("cannot restore volume {name}: {reason}")]
    Restore {
        /// The volume name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A plugin has failed, or is not the one that the volume has.
    #[error("cannot {act} {name}: {reason}")]
    Plugin {
        /// The operation.
        act: &'static str,
        /// The volume name.
        name: String,
        /// The cause.
        reason: String,
    },
    /// A file system operation failed.
    #[error("cannot {act} {path}: {source}")]
    Files {
        /// The operation.
        act: &'static str,
        /// The path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Adds the operation and the path to a file system error.
pub(super) trait IoContext<T> {
    fn doing(self, act: &'static str, path: &Path) -> Result<T, VolumeError>;
}

impl<T, E: Into<io::Error>> IoContext<T> for Result<T, E> {
    fn doing(self, act: &'static str, path: &Path) -> Result<T, VolumeError> {
        self.map_err(|source| VolumeError::Files {
            act,
            path: path.to_owned(),
            source: source.into(),
        })
    }
}

//! Notices when the content of a volume has gone missing, as when its disk is not mounted after a reboot.
//!
//! `content.json` notes which directory `_data` was when a task last used it. An empty directory in its place is a bare
//! mount point. The same directory, emptied, is what somebody wanted.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde::{Deserialize, Serialize};

use super::error::IoContext;
use super::record::VolumeDir;
use super::transfer::hashes::hash;
use super::{VolumeError, Volumes, driver, fill};

const FILE: &str = "content.json";

/// Identifies a directory. Its device number is left out, because a reboot may change that.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct DirectoryId {
    inode: u64,
    /// Nanoseconds since 1970, where the file system has them. They tell directories with a reused inode apart.
    created: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Content {
    directory: DirectoryId,
    /// The volume's own directory, unless the content is mounted or linked there. A copy of it includes the content.
    parent: Option<DirectoryId>,
    /// False only if it was empty when its last user stopped.
    may_have_data: bool,
}

impl DirectoryId {
    fn of(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        let age = metadata
            .created()
            .ok()
            .and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Some(Self {
            inode: metadata.ino(),
            created: age.and_then(|age| age.as_nanos().try_into().ok()),
        })
    }
}

impl VolumeDir {
    fn directory_id(&self) -> Option<DirectoryId> {
        DirectoryId::of(&self.content())
    }

    fn is_content_elsewhere(&self) -> bool {
        driver::is_mount_point(&self.content()) || self.content().is_symlink()
    }

    fn noted_content(&self) -> Option<Content> {
        serde_json::from_slice(&fs::read(self.root.join(FILE)).ok()?).ok()
    }

    /// A full disk must not keep a task from starting or stopping.
    fn note_content(&self, content: Content) {
        if self.noted_content() != Some(content)
            && let Err(error) = self.write_json(FILE, &content)
        {
            tracing::warn!(volume = self.name, %error, "cannot note the directory of a volume");
        }
    }

    /// Notes that a task starts on a plain volume, whose lock is held.
    pub(super) fn note_content_in_use(&self) {
        // What somebody keeps in memory is meant to be gone after a reboot.
        let is_tmpfs =
            || statfs(&self.content()).is_ok_and(|about| about.filesystem_type() == TMPFS_MAGIC);
        if driver::is_mount_point(&self.content()) && is_tmpfs() {
            return;
        }

        if let Some(directory) = self.directory_id() {
            self.note_content(Content {
                directory,
                parent: DirectoryId::of(&self.root).filter(|_| !self.is_content_elsewhere()),
                may_have_data: true,
            });
        }
    }

    /// Notes whether the last user has left a plain volume empty. Its lock is held.
    pub(super) fn note_content_after_use(&self) {
        // A stop must not wait for a file server that somebody has mounted or linked here.
        if self.is_content_elsewhere() {
            return;
        }

        // After a reboot, this may be the bare mount point.
        let noted = self
            .noted_content()
            .filter(|noted| Some(noted.directory) == self.directory_id());
        if let Some(noted) = noted {
            self.note_content(Content {
                may_have_data: !fill::is_empty(&self.content()).unwrap_or(false),
                ..noted
            });
        }
    }

    /// Whether the directory that had the data is gone, and nothing has been put in its place.
    pub(super) fn has_lost_content(&self) -> bool {
        let Some(noted) = self.noted_content().filter(|noted| noted.may_have_data) else {
            return false;
        };
        match self.directory_id() {
            None => true,
            Some(directory) => {
                // As when the data directory has been moved to another disk.
                let was_copied =
                    noted.parent.is_some() && noted.parent != DirectoryId::of(&self.root);
                directory != noted.directory
                    && !was_copied
                    && fill::is_empty(&self.content()).unwrap_or(false)
            }
        }
    }

    /// Fails if the content is missing, so that nothing uses, copies or saves the empty directory.
    pub(super) fn check_content(&self) -> Result<(), VolumeError> {
        if !self.has_lost_content() {
            return Ok(());
        }
        let reason = format!(
            "its data is missing from {}; mount its disk there, or delete {} to start without the data",
            self.content().display(),
            self.root.join(FILE).display()
        );
        Err(VolumeError::Files {
            act: "use volume",
            path: self.name.clone().into(),
            source: io::Error::other(reason),
        })
    }
}

impl Volumes {
    /// Identifies the directories with the content of some volumes. A restored or emptied volume has another one. Blocks.
    pub(crate) fn origin(&self, names: &[String]) -> Result<u64, VolumeError> {
        let mut bytes = Vec::new();
        for name in names {
            let content = self.content_to_save(name)?;
            let id = DirectoryId::of(&content).ok_or(io::Error::from(io::ErrorKind::NotFound));
            let id = id.doing("read", &content)?;
            bytes.extend(id.inode.to_be_bytes());
            bytes.extend(id.created.unwrap_or_default().to_be_bytes());
        }
        Ok(u64::try_from(hash(&bytes) >> 64).unwrap_or_default())
    }
}

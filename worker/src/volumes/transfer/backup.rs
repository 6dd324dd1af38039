//! Writes a volume as a tar archive. The end marker comes last and only on success, so a restore notices any failure.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skep_fs::archive::{Entry, Format, Writer};
use skep_fs::walk::{Node, Visit};

use super::{ORIGIN_ATTRIBUTE, is_copied};
use crate::volumes::error::IoContext;
use crate::volumes::record::VolumeDir;
use crate::volumes::{VolumeError, Volumes};

pub(super) const HAS_OPTIONS: &str = "it has driver options or a plugin, so its data is on a share, a disk or in a directory of its own; use tar there";

/// What may have made a backup inconsistent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackupSummary {
    /// Names of the tasks that were running on the volume at the start or the end.
    pub users: BTreeSet<String>,
    /// Number of files that changed while they were read.
    pub changed_files: u64,
}

impl Volumes {
    /// Writes the content of a volume as a tar archive. Tasks may use it meanwhile. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Unknown`], [`VolumeError::Backup`].
    pub fn back_up(&self, name: &str, out: &mut dyn Write) -> Result<BackupSummary, VolumeError> {
        let failed = |reason: &dyn ToString| VolumeError::Backup {
            name: name.to_owned(),
            reason: reason.to_string(),
        };
        let open = |dir: &VolumeDir| {
            if !self.describe(dir)?.is_plain() {
                return Err(failed(&HAS_OPTIONS));
            }
            if dir.marker()?.is_some_and(|it| it.is_incoming()) {
                dir.check_not_moving()?;
            }
            dir.check_content()?;
            let content = dir.content();
            let root = Node::directory(&content).doing("open", &content)?;
            let identity = (root.about.dev(), root.about.ino());
            let mut users = dir.used_by()?;
            users.retain(|task, _| !self.stopped().contains(task));
            Ok((root, identity, users))
        };
        let (root, identity, users) = self.locked(name, open)?;
        let (mut archive, mut changed_files) = (Writer::new(out, Format::Gnu), 0);
        let written = super::visit(root, &mut |node, visit| {
            changed_files += u64::from(append(&mut archive, node, visit)?);
            Ok(())
        });
        written.map_err(|error| failed(&error))?;
        // Entries that vanish are skipped, so the archive of a removed volume would look complete.
        let (_, still, later_users) = self.locked(name, open)?;
        if still != identity {
            return Err(failed(&"it was replaced meanwhile"));
        }
        archive.finish().map_err(|error| failed(&error))?;
        Ok(BackupSummary {
            users: users
                .into_values()
                .chain(later_users.into_values())
                .collect(),
            changed_files,
        })
    }
}

/// Writes a directory that nothing changes as the archive of a volume.
pub(crate) fn write_archive(directory: &Path, out: &mut dyn Write) -> io::Result<()> {
    let mut archive = Writer::new(out, Format::Gnu);
    super::visit(Node::directory(directory)?, &mut |node, visit| {
        append(&mut archive, node, visit).map(drop)
    })?;
    archive.finish()
}

/// No restore from an archive sets the mark of a backup's source.
fn is_archived(xattr: &[u8]) -> bool {
    is_copied(xattr) && xattr != ORIGIN_ATTRIBUTE.as_bytes()
}

/// Adds a node as `tar -C VOLUME .` names it. Returns whether it is a file that changed while it was read.
fn append(archive: &mut Writer<'_>, node: &Node, visit: Visit<'_>) -> io::Result<bool> {
    let Some(mut entry) = Entry::of(node, visit, Path::new("."))? else {
        return Ok(false);
    };
    if visit == Visit::Special {
        entry.attributes.xattrs = node.xattrs(is_archived)?;
    } else if matches!(visit, Visit::Enter | Visit::File) {
        let file = node.open()?;
        entry.attributes = entry.attributes.with_xattrs(&file, is_archived)?;
        if visit == Visit::File {
            archive.append_file(&entry, &file, &node.about)?;
            let version = |it: &Metadata| (it.len(), it.ctime(), it.ctime_nsec());
            return Ok(version(&file.metadata()?) != version(&node.about));
        }
    }
    archive.append(&entry, &[]).map(|()| false)
}

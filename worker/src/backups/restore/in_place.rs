//! Restores a directory that is a mount point. No rename can replace it, so its entries are exchanged.
//!
//! The new and the former copy are directories inside it, which backups leave out.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags};

use skep_proto::backup::{FORMER_COPY, is_restore_copy};

use super::{exists, rename, sync};
use crate::backups::{BackupError, create_private};

/// Before Linux 5.8, only another device tells.
pub(super) fn is_mount_point(path: &Path) -> bool {
    let device = |path: &Path| path.symlink_metadata().ok().map(|about| about.dev());
    let about = rustix::fs::statx(CWD, path, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::empty());
    let parent = path.parent().and_then(|parent| parent.metadata().ok());
    about.is_ok_and(|about| about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
        || exists(path) && device(path) != parent.map(|about| about.dev())
}

pub(super) fn former(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{FORMER_COPY}{number}"))
}

/// Returns the names of the entries that are data.
fn content(directory: &Path) -> io::Result<Vec<OsString>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        names.push(entry?.file_name());
    }
    names.retain(|name| !is_restore_copy(name));
    Ok(names)
}

/// Whether all entries can be moved.
pub(super) fn is_exchangeable(directory: &Path) -> bool {
    content(directory).is_ok_and(|names| {
        !names
            .iter()
            .any(|name| is_mount_point(&directory.join(name)))
    })
}

fn move_content(from: &Path, to: &Path) -> Result<(), BackupError> {
    let names = content(from).map_err(|error| BackupError::files("read", from, &error))?;
    names
        .iter()
        .try_for_each(|name| rename(&from.join(name), &to.join(name)))
}

/// Moves the content of `directory` to `former`, and that of `new` into its place. Goes on after a crash, until `new` is gone.
pub(super) fn exchange(directory: &Path, new: &Path, former: &Path) -> Result<(), BackupError> {
    if !exists(former) {
        let partial = former.with_extension("partial");
        create_private(&partial)?;
        move_content(directory, &partial)?;
        sync(directory)?;
        rename(&partial, former)?;
        sync(directory)?;
    }

    move_content(new, directory)?;
    let finish = || {
        let about = new.metadata()?;
        chown(directory, Some(about.uid()), Some(about.gid()))?;
        fs::set_permissions(directory, about.permissions())?;
        fs::remove_dir_all(new)
    };
    finish().map_err(|error| BackupError::files("restore", directory, &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exchange_goes_on_wherever_it_was_interrupted() {
        for files in [
            ["a", "b", ".skep-restore-1/a", ".skep-restore-1/c"],
            [
                ".skep-outdated-7.partial/a",
                "b",
                ".skep-restore-1/a",
                ".skep-restore-1/c",
            ],
            [
                ".skep-outdated-7/a",
                ".skep-outdated-7/b",
                "a",
                ".skep-restore-1/c",
            ],
        ] {
            let directory = tempfile::tempdir().unwrap();
            let top = directory.path();
            for (file, text) in files.iter().zip(["old", "old", "new", "new"]) {
                fs::create_dir_all(top.join(file).parent().unwrap()).unwrap();
                fs::write(top.join(file), text).unwrap();
            }

            exchange(top, &top.join(".skep-restore-1"), &former(top, 7)).unwrap();
            let found = ["a", "b", "c", ".skep-outdated-7/a", ".skep-outdated-7/b"];
            let found = found.map(|file| fs::read_to_string(top.join(file)).unwrap_or_default());
            assert_eq!(found, ["new", "", "new", "old", "old"], "{files:?}");
            assert_eq!(fs::read_dir(top).unwrap().count(), 3, "{files:?}");
        }
    }
}

//! Atomic file operations that survive a power loss.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use super::error::{ImageError, IoContext};
#[cfg(test)]
use crate::tests::crash::SyncScope;

/// Changes a directory entry. Every rename and removal goes through here, so that tests can snapshot the disk before
/// each step.
pub(super) fn change_name<'a, T>(
    path: &'a Path,
    change: impl FnOnce(&'a Path) -> io::Result<T>,
) -> io::Result<T> {
    #[cfg(test)]
    let _still = crate::tests::crash::before(path);
    change(path)
}

/// Syncs a file's content. Its name is durable only after [`sync_directory`].
pub(super) fn sync_file(file: &File, path: &Path) -> Result<(), ImageError> {
    let make = || file.sync_all();
    #[cfg(test)]
    let make = || crate::tests::crash::record_sync(path, &SyncScope::Bytes(file), make);
    make().doing("sync", path)
}

/// Makes directory entries durable.
pub(super) fn sync_directory(directory: &Path) -> Result<(), ImageError> {
    let make = || skep_fs::atomic::sync_directory(directory);
    #[cfg(test)]
    let make = || crate::tests::crash::record_sync(directory, &SyncScope::Entries, make);
    make().doing("sync", directory)
}

/// Syncs the whole file system of `directory`. For a layer this is cheaper than syncing each file.
pub(super) fn sync_all(directory: &Path) -> Result<(), ImageError> {
    let make = || -> io::Result<()> {
        let open = File::open(directory)?;
        rustix::fs::syncfs(&open).map_err(io::Error::from)
    };
    #[cfg(test)]
    let make = || crate::tests::crash::record_sync(directory, &SyncScope::Everything, make);
    make().doing("sync", directory)
}

/// Creates a directory and its parents, readable only by root.
pub(super) fn make_directory(directory: &Path) -> Result<(), ImageError> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)
        .doing("create the directory", directory)
}

/// Returns an unused random path in `directory`.
pub(super) fn fresh_name(directory: &Path) -> PathBuf {
    directory.join(format!("{:032x}", rand::random::<u128>()))
}

/// Creates a file with a random name.
pub(super) fn fresh_file(directory: &Path) -> Result<(File, PathBuf), ImageError> {
    let path = fresh_name(directory);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&path)
        .doing("create the file", &path)?;
    Ok((file, path))
}

/// Writes a small file atomically.
pub(super) fn write_atomic(scratch: &Path, path: &Path, bytes: &[u8]) -> Result<(), ImageError> {
    let (mut file, fresh) = fresh_file(scratch)?;
    file.write_all(bytes).doing("write", &fresh)?;
    sync_file(&file, &fresh)?;
    change_name(path, |path| fs::rename(&fresh, path)).doing("rename a temporary file to", path)?;
    path.parent().map_or(Ok(()), sync_directory)
}

/// Removes a tree, if it exists.
pub(super) fn remove_tree(path: &Path) -> Result<(), ImageError> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => change_name(path, skep_fs::tree::remove),
        Ok(_) => change_name(path, fs::remove_file),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.doing("remove", path),
    }
}

/// A temporary directory that is removed on drop, unless it was renamed.
#[derive(Debug)]
pub(super) struct Scratch(PathBuf);

impl Scratch {
    /// Creates a new directory below `parent`.
    pub(super) fn new(parent: &Path) -> Result<Self, ImageError> {
        use std::os::unix::fs::DirBuilderExt;
        let path = fresh_name(parent);
        fs::DirBuilder::new()
            .mode(0o755)
            .create(&path)
            .doing("create the directory", &path)?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = remove_tree(&self.0) {
            tracing::warn!(error = %error, "cannot remove a temporary directory; it remains until the next start");
        }
    }
}

pub(super) fn remove_file(path: &Path) -> Result<(), ImageError> {
    match change_name(path, fs::remove_file) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.doing("remove", path),
    }
}

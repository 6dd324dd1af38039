//! Implied directories: parents of a layer's files that have no tar entry of their own, so a lower layer defines their
//! owner, mode and times. Overlayfs would show them as unpacking created them, so an image with such directories gets
//! an extra top layer that contains only these directories.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use skep_fs::layers::merged_at;
use skep_proto::image::Digest;

use super::error::{ImageError, IoContext};
use super::files::Scratch;
use super::hasher::Hasher;
use super::layer;
use super::store::Store;
use crate::layer::MARK;

/// Maximum size of a directory's extended attribute value.
const MAX_VALUE: usize = 64 << 10;

impl Store {
    /// Returns the extra top layer for `layers` (topmost first), if they need one. Creates it if it is missing.
    pub(super) fn implied_layer(
        &self,
        diff_ids: &[Digest],
        layers: &[PathBuf],
    ) -> Result<Option<Digest>, ImageError> {
        let mut marked = layers.iter().map(|layer| has(layer, MARK));
        if !marked.any(|marked| marked) {
            return Ok(None);
        }
        // The result depends only on the layers and their order, so images can share it.
        let mut hasher = Hasher::new();
        hasher.update(b"implied directories of");
        for diff_id in diff_ids {
            hasher.update(&diff_id.0);
        }
        let name = hasher.digest();
        if self.has_layer(&name) {
            return Ok(Some(name));
        }
        let found = find(layers).doing("look for implied directories in", self.root())?;
        if found.is_empty() {
            return Ok(None);
        }
        let scratch = Scratch::new(&self.scratch())?;
        make(scratch.path(), &found).doing("create implied directories in", scratch.path())?;
        layer::commit_layer(self, &scratch, name)?;
        Ok(Some(name))
    }
}

fn has(path: &Path, attribute: &str) -> bool {
    rustix::fs::lgetxattr(path, attribute, &mut [0_u8; 16][..]).is_ok()
}

/// Directories that are to be shown as another layer has them, and those above them: where each of them is shown from.
///
/// The layers are walked side by side without recursion, so that each directory is looked at once in each layer.
fn find(layers: &[PathBuf]) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let (mut sources, mut differing) = (BTreeMap::new(), Vec::new());
    let mut pending = vec![(PathBuf::new(), layers.iter().collect::<Vec<_>>())];
    while let Some((directory, merged)) = pending.pop() {
        for name in subdirectories(&merged, &directory)? {
            let path = directory.join(name);
            let inner = merged_at(&merged, &path)?;
            let Some(topmost) = inner.first() else {
                continue;
            };
            let named = inner.iter().find(|layer| !has(&layer.join(&path), MARK));
            if named.is_some_and(|named| named != topmost) {
                differing.push(path.clone());
            }
            sources.insert(path.clone(), *named.unwrap_or(topmost));
            // Below a directory that only one layer has, nothing can differ.
            if inner.len() > 1 {
                pending.push((path, inner));
            }
        }
    }
    let mut found = BTreeMap::new();
    for path in differing.iter().flat_map(|path| path.ancestors()) {
        if let Some(layer) = sources.remove(path) {
            found.insert(path.to_owned(), layer.join(path));
        }
    }
    Ok(found)
}

/// Names of the directories in `directory` that a layer with implied directories has.
fn subdirectories(layers: &[&PathBuf], directory: &Path) -> io::Result<BTreeSet<OsString>> {
    let mut names = BTreeSet::new();
    for layer in layers.iter().filter(|layer| has(layer, MARK)) {
        for entry in fs::read_dir(layer.join(directory))? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                names.insert(entry.file_name());
            }
        }
    }
    Ok(names)
}

/// Creates directories below `root` with the metadata of their sources, parents first.
fn make(root: &Path, found: &BTreeMap<PathBuf, PathBuf>) -> io::Result<()> {
    for (path, from) in found {
        let at = root.join(path);
        let about = fs::symlink_metadata(from)?;
        DirBuilder::new().mode(0o700).create(&at)?;
        chown(&at, Some(about.uid()), Some(about.gid()))?;
        fs::set_permissions(&at, Permissions::from_mode(about.mode() & 0o7777))?;
        copy_attributes(from, &at)?;
    }
    // Set times last: creating an entry changes its directory's times.
    for (path, from) in found.iter().rev() {
        let about = fs::symlink_metadata(from)?;
        let time = |tv_sec, tv_nsec| Timespec { tv_sec, tv_nsec };
        let times = Timestamps {
            last_access: time(about.atime(), about.atime_nsec()),
            last_modification: time(about.mtime(), about.mtime_nsec()),
        };
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        rustix::fs::utimensat(CWD, root.join(path), &times, flags)?;
    }
    Ok(())
}

fn copy_attributes(from: &Path, to: &Path) -> io::Result<()> {
    let mut names = vec![0; MAX_VALUE];
    let length = rustix::fs::llistxattr(from, &mut names[..])?;
    for name in names
        .get(..length)
        .unwrap_or_default()
        .split(|byte| *byte == 0)
    {
        if name.is_empty() || name.starts_with(b"trusted.overlay.") {
            continue;
        }
        let mut value = vec![0; MAX_VALUE];
        let length = match rustix::fs::lgetxattr(from, name, &mut value[..]) {
            // An attribute private to a security module.
            Err(Errno::OPNOTSUPP | Errno::NODATA) => continue,
            other => other?,
        };
        let value = value.get(..length).unwrap_or_default();
        match rustix::fs::lsetxattr(to, name, value, XattrFlags::empty()) {
            Err(Errno::OPNOTSUPP) => {}
            other => other?,
        }
    }
    Ok(())
}

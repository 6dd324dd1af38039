//! Reads a stack of layers as overlayfs would merge them, which costs a few `lstat` calls and no mount.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Component, Path, PathBuf};

/// Links that one path may pass, as in the kernel.
const MAX_LINKS: usize = 40;
/// Marks a directory that hides those of lower layers.
const OPAQUE: &str = "trusted.overlay.opaque";

/// A path in merged layers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The absolute path without links and dots.
    pub path: PathBuf,
    /// The topmost layer that has an entry there, which may be a whiteout.
    pub layer: Option<PathBuf>,
    /// Whether the path passed a link to nothing.
    pub dangling: bool,
}

/// Follows the links of a path through `layers`, topmost first. The layers are not looked at below a directory for which
/// `is_covered` is true.
///
/// # Errors
/// Fails if a layer cannot be read, or the links form a loop.
pub fn resolve(
    layers: &[PathBuf],
    target: &Path,
    is_covered: &dyn Fn(&Path) -> bool,
) -> io::Result<Resolved> {
    let all: Vec<&PathBuf> = layers.iter().collect();
    let (mut pending, mut links, mut dangling) = (reversed(target), 0, false);
    // The path so far, relative to the root, and for each of its directories the layers that have it.
    let (mut path, mut merged) = (PathBuf::new(), Vec::<Vec<&PathBuf>>::new());
    // How many of the pending names were written by the user; those after them come from links.
    let (mut written, mut layer) = (pending.len(), None);
    while let Some(name) = pending.pop() {
        let from_link = pending.len() >= written;
        written = written.min(pending.len());
        if name == ".." {
            path.pop();
            merged.pop();
            layer = merged.last().and_then(|layers| layers.first().copied());
            continue;
        }
        let outer = match is_covered(&Path::new("/").join(&path)) {
            true => &[][..],
            false => merged.last().unwrap_or(&all).as_slice(),
        };
        path.push(name);
        let inner = merged_at(outer, &path)?;
        let has_entry = |layer: &&PathBuf| layer.join(&path).symlink_metadata().is_ok();
        layer = outer.iter().copied().find(has_entry);
        let Some(link) = layer.and_then(|layer| fs::read_link(layer.join(&path)).ok()) else {
            dangling |= from_link && layer.is_none();
            merged.push(inner);
            continue;
        };
        links += 1;
        if links > MAX_LINKS {
            return Err(rustix::io::Errno::LOOP.into());
        }
        path.pop();
        if link.is_absolute() {
            (path, merged) = (PathBuf::new(), Vec::new());
        }
        pending.extend(reversed(&link));
    }
    Ok(Resolved {
        path: Path::new("/").join(path),
        layer: layer.cloned(),
        dangling,
    })
}

/// Returns the names of a path, the last one first.
fn reversed(path: &Path) -> Vec<OsString> {
    let parts = path.components().rev();
    let names = parts.filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    names.map(|part| part.as_os_str().to_owned()).collect()
}

/// Returns the layers whose directories overlayfs merges at `path`, topmost first. `outer` are those of its parent.
///
/// # Errors
/// Fails if a layer cannot be read.
pub fn merged_at<'l>(outer: &[&'l PathBuf], path: &Path) -> io::Result<Vec<&'l PathBuf>> {
    let mut merged = Vec::new();
    for layer in outer {
        let at = layer.join(path);
        match fs::symlink_metadata(&at) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            // A file or a whiteout hides what lower layers have.
            Ok(about) if !about.is_dir() => break,
            other => other.map(|_| merged.push(*layer))?,
        }
        if rustix::fs::lgetxattr(&at, OPAQUE, &mut [0_u8; 16][..]).is_ok() {
            break;
        }
    }
    Ok(merged)
}

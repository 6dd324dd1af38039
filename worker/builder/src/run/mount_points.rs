//! Creates a layer with the mount points that an image lacks. It lies below the container's writable layer, so the
//! runtime creates nothing there, and a step's layer holds only what its command changed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use rustix::fs::XattrFlags;
use skep_image::layer_tar::{Content, Entry};
use skep_runtime::bundle::Attachment;

use crate::cache_mounts::set_permissions;
use crate::plan::Permissions;
use crate::view::View;

/// The runtime mounts file systems here, which hide what is below.
const SYSTEM: [&str; 3] = ["/dev", "/proc", "/sys"];

#[derive(Clone, Copy)]
enum Point {
    Directory,
    File,
    /// `/etc/mtab`.
    Link,
}

/// Fills the empty directory `layer` for a container on `view`. The [`SYSTEM`] directories go into its writable layer
/// `upper` instead, since Docker leaves them in the image.
pub fn create(layer: &Path, upper: &Path, view: &View, mounts: &[Attachment]) -> io::Result<()> {
    for path in SYSTEM {
        let path = view.resolve(Path::new(path))?;
        if view.find(&path)?.is_none() {
            add(upper, view, &path, Point::Directory, &mut Vec::new())?;
        }
    }
    let mut points = vec![
        (PathBuf::from("/.dockerenv"), Point::File),
        ("/etc/mtab".into(), Point::Link),
    ];
    points.extend(mounts.iter().map(|mount| match mount {
        Attachment::Bind(bind) if !bind.source.is_dir() => (mount.target(), Point::File),
        _ => (mount.target(), Point::Directory),
    }));
    let mut parents = Vec::new();
    for (path, point) in points {
        // Without links, so that no path leads out of the layer.
        let path = view.resolve(&path)?;
        let is_hidden = |system: &&str| path.parent().is_some_and(|it| it.starts_with(system));
        if !SYSTEM.iter().any(is_hidden) && view.find(&path)?.is_none() {
            add(layer, view, &path, point, &mut parents)?;
        }
    }
    for parent in parents {
        let modified = UNIX_EPOCH + Duration::from_secs(parent.mtime);
        File::open(parent.path)?.set_modified(modified)?;
    }
    Ok(())
}

/// Adds a mount point. Its parents, which it adds to `parents`, look as they do in the image.
fn add(
    layer: &Path,
    view: &View,
    path: &Path,
    point: Point,
    parents: &mut Vec<Entry>,
) -> io::Result<()> {
    let (mut at, mut existing) = (layer.to_owned(), Some(view.root()));
    let mut names = path.iter().skip(1).peekable();
    while let Some(name) = names.next() {
        at.push(name);
        existing = existing.map(|it| it.child(name)).transpose()?.flatten();
        let made = fs::symlink_metadata(&at).ok();
        let is_file = existing.as_ref().is_some_and(|it| !it.is_directory());
        match (made, names.peek(), point) {
            (Some(made), ..) if made.is_dir() => continue,
            // If the mount fails because of it, the runtime says so.
            (Some(_), ..) => return Ok(()),
            _ if is_file => return Ok(()),
            (None, None, Point::File) => return fs::write(&at, ""),
            (None, None, Point::Link) => return symlink("/proc/mounts", &at),
            _ => fs::create_dir(&at)?,
        }
        let entry = existing.as_ref().map(|it| it.entry(&at)).transpose()?;
        let new = || {
            Entry::new(
                at.clone(),
                Content::Directory,
                0o755,
                crate::transfer::now(),
            )
        };
        let entry = entry.flatten().unwrap_or_else(new);
        let (mode, (uid, gid)) = (entry.mode, entry.owner);
        set_permissions(&at, Permissions { mode, uid, gid })?;
        for (name, value) in &entry.xattrs {
            rustix::fs::lsetxattr(&at, name.as_str(), value, XattrFlags::empty())?;
        }
        parents.push(entry);
    }
    Ok(())
}

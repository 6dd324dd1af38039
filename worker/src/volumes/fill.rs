//! Copies the image's content at a new volume's target into the volume, with owners, modes, times, extended attributes,
//! links and devices.
//!
//! The copy goes to a staging directory in the volume and is moved into place once complete, so a failed copy leaves no
//! trace. Concurrent writes by others are never replaced or removed. Every step uses descriptors and follows no links,
//! so a writer in the volume cannot redirect it.

use std::ffi::CStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, FileType, Mode, RenameFlags, ResolveFlags};
use rustix::io::Errno;
use skep_fs::attributes::{Attributes, Unsupported};
use skep_fs::create::{self, DIRECTORY, Special};
use skep_fs::sparse;
use skep_fs::walk::{Node, Visit};
use skep_image::layer_tar::is_whiteout;

/// Maximum directory depth; each level holds two descriptors during the copy.
pub(super) const MAX_DEPTH: usize = 256;
/// The prefix of overlayfs attributes, which belong to the layer and not to the file.
const OVERLAY_XATTR_PREFIX: &[u8] = b"trusted.overlay.";
/// The name prefix of a staging directory, which may belong to any node that shares the volume.
const STAGING_PREFIX: &str = ".skep-copy-";

/// Copies `target` of `image` into a staging directory in `content`, identified by the unique `number`. [`settle`] must
/// follow, whatever the result. Returns false if the image has no such directory, or if others wrote to the volume in
/// the meantime.
pub(super) fn copy(
    image: BorrowedFd<'_>,
    target: &str,
    content: &Path,
    number: u64,
) -> io::Result<bool> {
    let from = match open(image, target) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(false),
        other => other?,
    };
    let volume = File::from(rustix::fs::open(content, DIRECTORY, Mode::empty())?);
    let (half, whole) = names_of(number);
    rustix::fs::mkdirat(&volume, &half, Mode::RWXU)?;
    let to = rustix::fs::openat(&volume, &half, DIRECTORY, Mode::empty())?;
    let mut levels = vec![File::from(to)];
    let vanished = Node::at(&from, ".")?.walk(Path::new(target), &mut |node, visit| {
        copy_node(&mut levels, node, visit)
    })?;
    if vanished > 0 {
        return Err(io::Error::other("the image was removed meanwhile"));
    }
    if !is_empty(content)? {
        return Ok(false);
    }
    copy_attributes(&from, &from.metadata()?, &volume)?;
    rustix::fs::syncfs(&volume)?;
    rustix::fs::renameat(&volume, &half, &volume, &whole)?;
    Ok(true)
}

/// Finishes a copy, including one of a killed daemon: moves a complete copy into place and removes the staging
/// directory. Idempotent.
pub(super) fn settle(content: &Path, number: u64) -> io::Result<()> {
    let volume = rustix::fs::open(content, DIRECTORY, Mode::empty())?;
    let (half, whole) = names_of(number);
    match rustix::fs::openat(&volume, &whole, DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT) => {}
        copied => {
            let copied = copied?;
            // Collect all names first: reading a directory while it changes may skip entries.
            let entries: Vec<_> = Dir::read_from(&copied)?.collect::<Result<_, _>>()?;
            for entry in &entries {
                if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                    put(&copied, &volume, entry.file_name())?;
                }
            }
            rustix::fs::syncfs(&volume)?;
        }
    }
    for left in [whole, half] {
        skep_fs::tree::remove(&content.join(left))?;
    }
    Ok(())
}

/// Returns the staging directory's names while the copy is incomplete and once it is complete.
fn names_of(number: u64) -> (String, String) {
    let half = format!("{STAGING_PREFIX}{number:016x}");
    let whole = format!("{half}-whole");
    (half, whole)
}

/// Moves an entry without replacing an existing one.
fn put(from: &OwnedFd, to: &OwnedFd, name: &CStr) -> rustix::io::Result<()> {
    match rustix::fs::renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
        // NFS and others do not support the flag.
        Err(Errno::INVAL) => put_without_flag(from, to, name),
        Err(Errno::EXIST) => Ok(()),
        other => other,
    }
}

/// Moves an entry with a hard link, which never replaces anything. Where hard links are impossible it checks first and
/// then renames; a directory can replace at most an empty one.
pub(super) fn put_without_flag(
    from: &OwnedFd,
    to: &OwnedFd,
    name: &CStr,
) -> rustix::io::Result<()> {
    match rustix::fs::linkat(from, name, to, name, AtFlags::empty()) {
        // Directories cannot be hard-linked, and some file systems have no hard links.
        Err(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => {}
        Err(Errno::EXIST) => return Ok(()),
        other => return other,
    }
    match rustix::fs::statat(to, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => rustix::fs::renameat(from, name, to, name),
        other => other.map(|_| ()),
    }
}

/// Returns whether a directory is empty, ignoring `lost+found` and staging directories.
pub(super) fn is_empty(directory: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name();
        if name != "lost+found" && !name.as_bytes().starts_with(STAGING_PREFIX.as_bytes()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the total size of the files below `target` in `image`.
pub(super) fn size(image: BorrowedFd<'_>, target: &str) -> io::Result<u64> {
    Ok(Node::at(open(image, target)?, ".")?.total(Metadata::len))
}

fn open(image: BorrowedFd<'_>, target: &str) -> Result<File, Errno> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    skep_fs::resolve::openat2(image, target, DIRECTORY, Mode::empty(), resolve).map(File::from)
}

/// Copies one node. `levels` are the directories of the copy that have been entered, the staging directory first.
fn copy_node(levels: &mut Vec<File>, node: &Node, visit: Visit<'_>) -> io::Result<()> {
    let (about, name) = (&node.about, node.name());
    let kind = FileType::from_raw_mode(about.mode());
    // A whiteout marks a deleted file, and the program of a socket is not running yet.
    let is_omitted = is_whiteout(about) || kind == FileType::Socket;
    let Some(to) = levels.last().filter(|_| node.depth > 0 && !is_omitted) else {
        return Ok(());
    };
    match visit {
        Visit::Enter if node.depth > MAX_DEPTH => {
            let reason = format!("more than {MAX_DEPTH} directories deep; use volume-nocopy");
            return Err(io::Error::other(reason));
        }
        Visit::Enter => {
            rustix::fs::mkdirat(to, name, Mode::RWXU)?;
            levels.push(rustix::fs::openat(to, name, DIRECTORY, Mode::empty())?.into());
        }
        Visit::Leave => {
            copy_attributes(&node.open()?, about, to)?;
            levels.pop();
        }
        Visit::Link(first) => create::hard_link(&levels[0], first, to, name)?,
        Visit::File => {
            let (source, copy) = (node.open()?, create::file(to, name)?);
            sparse::copy(&source, &copy, about.len())?;
            copy_attributes(&source, about, &copy)?;
        }
        Visit::Special => {
            let (link_target, mut attributes) = (node.link_target()?, Attributes::of(about));
            attributes.xattrs = node.xattrs(is_copied)?;
            let special = Special::new(kind, &link_target, about.rdev());
            special.create(to, name, &attributes, Unsupported::Skip)?;
        }
    }
    Ok(())
}

fn is_copied(xattr: &[u8]) -> bool {
    !xattr.starts_with(OVERLAY_XATTR_PREFIX)
}

fn copy_attributes(from: &File, about: &Metadata, to: &File) -> io::Result<()> {
    let attributes = Attributes::of(about).with_xattrs(from, is_copied)?;
    attributes.set(to, Unsupported::Skip).map(drop)
}

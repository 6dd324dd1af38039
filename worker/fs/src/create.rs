//! Creates the entries of a copied tree, each by one name in an open directory. None replaces a file or follows a link.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, XattrFlags};

use crate::attributes::{Attributes, Unsupported};
use crate::system;
pub use crate::system::DIRECTORY;
use crate::walk::{Node, by_descriptor};

/// The mode of an entry until it has its owner.
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// Creates an empty regular file.
///
/// # Errors
/// Fails if the name exists.
pub fn file(directory: impl AsFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(fs::openat(directory, name, flags, PRIVATE)?.into())
}

/// Creates another name for the file at `first`, a path below `root` without symbolic links.
///
/// # Errors
/// Fails if the name exists, or if `first` does not or leaves `root`.
#[cfg(target_os = "linux")]
pub fn hard_link(
    root: &File,
    first: &std::path::Path,
    directory: &File,
    name: &OsStr,
) -> io::Result<()> {
    let split = first.parent().zip(first.file_name());
    let (parent, first) = split.ok_or(io::ErrorKind::InvalidData)?;
    let resolve = fs::ResolveFlags::BENEATH | fs::ResolveFlags::NO_SYMLINKS;
    let parent = std::path::Path::new(".").join(parent);
    let parent = crate::resolve::openat2(root, parent, DIRECTORY, Mode::empty(), resolve)?;
    Ok(fs::linkat(
        parent,
        first,
        directory,
        name,
        AtFlags::empty(),
    )?)
}

/// A symbolic link, device, FIFO or socket.
#[derive(Debug)]
pub struct Special<'a> {
    kind: FileType,
    link_target: &'a [u8],
    device: u64,
}

impl<'a> Special<'a> {
    /// Describes one. Only a symbolic link uses `link_target`, and only a device `device`.
    pub fn new(kind: FileType, link_target: &'a [u8], device: u64) -> Self {
        Self {
            kind,
            link_target,
            device,
        }
    }

    /// Creates it.
    ///
    /// # Errors
    /// Fails if the name exists, or if an attribute cannot be set.
    pub fn create(
        &self,
        directory: impl AsFd,
        name: &OsStr,
        with: &Attributes,
        unsupported: Unsupported,
    ) -> io::Result<()> {
        self.create_private(&directory, name, with)?;
        if self.kind == FileType::Symlink && with.xattrs.is_empty() {
            return Ok(());
        }
        // chmod follows links, and a container may have put one there by now.
        let node = Node::at(&directory, name)?;
        if system::file_type(node.about.mode()) != self.kind {
            return Err(io::Error::other("it was replaced while it was created"));
        }
        let path = by_descriptor(&node.handle);
        with.set_xattrs(unsupported, &|name, value| {
            fs::setxattr(&path, name, value, XattrFlags::empty())
        })?;
        if self.kind != FileType::Symlink {
            fs::chmod(&path, system::mode(with.mode))?;
        }
        Ok(())
    }

    /// Like [`Self::create`], but leaves the mode and the extended attributes to the caller, and so needs no `/proc`.
    ///
    /// # Errors
    /// As for [`Self::create`].
    pub fn create_private(
        &self,
        directory: impl AsFd,
        name: &OsStr,
        with: &Attributes,
    ) -> io::Result<()> {
        match self.kind {
            FileType::Symlink => fs::symlinkat(self.link_target, &directory, name)?,
            kind => system::mknodat(&directory, name, kind, PRIVATE, self.device)?,
        }
        let flags = AtFlags::SYMLINK_NOFOLLOW;
        if let Some((user, group)) = with.ids() {
            fs::chownat(&directory, name, user, group, flags)?;
        }
        Ok(fs::utimensat(&directory, name, &with.times(), flags)?)
    }
}

//! Tar archives: the [`Reader`] and [`Writer`] that all of skep uses, and `cp`, which copies files through them below a
//! [`Root`] that another program may change meanwhile.
//!
//! Every path is resolved by the kernel as if that root were `/`, and every later step works on a descriptor and one
//! name, so no link leads outside.

mod entry;
mod ids;
mod pack;
mod pax;
mod reader;
#[cfg(test)]
mod tests;
mod unpack;
mod writer;

use std::ffi::OsStr;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, Dev, Mode, Stat};
use rustix::io::Errno;

use crate::system::MAX_LINKS;
use crate::{error_at as at, system};
pub use entry::Entry;
use ids::Ids;
pub use pack::Mounts;
pub use reader::Reader;
pub use tar::EntryType;
pub use unpack::Owners;
pub use writer::{Format, Writer};

/// The one extended attribute that is copied, as in Docker.
const CAPABILITY: &[u8] = b"security.capability";
/// Maximum size of an entry's extension headers: paths and extended attributes.
const MAX_EXTENSION: usize = 1 << 20;
/// Bytes of a file that are copied at a time.
const BUFFER: usize = 256 << 10;

/// A directory that paths cannot leave. A path that ends in a slash follows a link; any other names the link itself.
#[derive(Debug)]
pub struct Root {
    directory: OwnedFd,
    ids: Ids,
    /// The file systems whose content is about to be discarded.
    discarded: Vec<Dev>,
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Returns the last name of a path as it is written: `.` if the path ends in a slash or in dots.
pub fn last_name(path: &Path) -> &OsStr {
    let mut names = path.as_os_str().as_bytes().rsplit(|byte| *byte == b'/');
    match names.next().unwrap_or_default() {
        b"" | b"." | b".." => OsStr::new("."),
        name => OsStr::from_bytes(name),
    }
}

impl Root {
    /// Opens a directory as the root.
    ///
    /// # Errors
    /// Fails if it is no directory.
    pub fn open(path: &Path) -> io::Result<Self> {
        let opened = rustix::fs::open(path, system::SEARCH, Mode::empty());
        let opened = opened.map_err(|errno| at(path, &errno.into()))?;
        Ok(Self {
            directory: opened,
            ids: Ids::default(),
            discarded: Vec::new(),
        })
    }

    /// Makes archives have the ids of a user namespace, given the host's ids for its users and groups from 0 on.
    #[must_use]
    pub fn remapped(self, users: Range<u32>, groups: Range<u32>) -> Self {
        let ids = Ids { users, groups };
        Self { ids, ..self }
    }

    /// Refuses to extract into the tmpfs mounts of a stopped container, which its next start creates anew.
    #[must_use]
    pub fn without_tmpfs(self, mount_points: &[PathBuf]) -> Self {
        let found = mount_points
            .iter()
            .map(|path| self.directory(path).and_then(rustix::fs::fstat));
        let discarded = found.flatten().map(|it| it.st_dev).collect();
        Self { discarded, ..self }
    }

    fn directory(&self, path: &Path) -> Result<OwnedFd, Errno> {
        system::directory_in_root(&self.directory, path)
    }

    /// Returns the directory that holds `path`, and its name there.
    fn locate<'p>(&self, path: &'p Path) -> Result<(OwnedFd, &'p OsStr), Errno> {
        let name = last_name(path);
        let directory = path.parent().filter(|_| name != ".").unwrap_or(path);
        Ok((self.directory(directory)?, name))
    }

    /// Describes a file.
    ///
    /// # Errors
    /// Fails if it does not exist.
    pub fn stat(&self, path: &Path) -> io::Result<Stat> {
        let stat = |(directory, name): (OwnedFd, &OsStr)| {
            rustix::fs::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW)
        };
        let found = self.locate(path).and_then(stat);
        found.map_err(|errno| at(path, &errno.into()))
    }

    /// Returns the absolute path that a link finally points to, whether or not that exists; `None` if it is no link.
    pub fn link_target(&self, path: &Path) -> Option<PathBuf> {
        let follow = |path: &PathBuf| {
            let (directory, name) = self.locate(path).ok()?;
            let target = rustix::fs::readlinkat(directory, name, Vec::new()).ok()?;
            Some(path.parent()?.join(OsStr::from_bytes(target.as_bytes())))
        };
        let first = follow(&Path::new("/").join(path));
        std::iter::successors(first, follow).take(MAX_LINKS).last()
    }
}

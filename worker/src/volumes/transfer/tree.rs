//! Visits the entries of a volume, depth first and in the order of their names.
//!
//! A task may change the tree meanwhile. Each entry is opened once, without following a link, and then only used through
//! that descriptor, so nothing outside the volume is read.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

use crate::volumes::fill::MAX_DEPTH;

/// Receives the entries. Paths are relative to the root, whose own is empty.
pub(super) trait Visitor {
    fn enter(&mut self, path: &Path, directory: &File) -> io::Result<()>;
    fn leave(&mut self, directory: &File) -> io::Result<()>;
    /// Another name of the entry at `first`.
    fn link(&mut self, path: &Path, first: &Path, about: &Metadata) -> io::Result<()>;
    /// A symbolic link, device, FIFO or socket.
    fn special(&mut self, path: &Path, link_target: Vec<u8>, about: &Metadata) -> io::Result<()>;
    /// A regular file. `handle` must be opened [`by_descriptor`] to be read.
    fn file(&mut self, path: &Path, handle: &File, about: &Metadata) -> io::Result<()>;
}

/// The path of an open file, which stays valid if the file is renamed.
pub(super) fn by_descriptor(file: &impl AsRawFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

/// Visits `root` and all below it. An error names the entry.
pub(super) fn visit(root: &File, visitor: &mut dyn Visitor) -> io::Result<()> {
    let mut walk = Walk {
        visitor,
        links: HashMap::new(),
        path: PathBuf::new(),
    };
    walk.directory(root, 0)
        .map_err(|error| io::Error::new(error.kind(), format!("/{}: {error}", walk.path.display())))
}

struct Walk<'a> {
    visitor: &'a mut dyn Visitor,
    /// The first path of each file with several.
    links: HashMap<(u64, u64), PathBuf>,
    /// The entry that is being read.
    path: PathBuf,
}

impl Walk<'_> {
    fn directory(&mut self, directory: &File, depth: usize) -> io::Result<()> {
        if depth > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "more than {MAX_DEPTH} directories deep"
            )));
        }
        self.visitor.enter(&self.path, directory)?;
        let names = fs::read_dir(by_descriptor(directory))?.map(|entry| Ok(entry?.file_name()));
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort_unstable();
        for name in names {
            self.path.push(&name);
            self.entry(directory, &name, depth)?;
            self.path.pop();
        }
        self.visitor.leave(directory)
    }

    fn entry(&mut self, directory: &File, name: &OsStr, depth: usize) -> io::Result<()> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle =
            match rustix::fs::openat2(directory, name, flags, Mode::empty(), ResolveFlags::NO_XDEV)
            {
                Err(Errno::NOENT) => return Ok(()),
                Err(Errno::XDEV) => return Err(io::Error::other("a file system is mounted there")),
                other => File::from(other?),
            };
        let about = handle.metadata()?;
        if about.is_dir() {
            return self.directory(&File::open(by_descriptor(&handle))?, depth + 1);
        }
        if about.nlink() > 1 {
            let first = self
                .links
                .entry((about.dev(), about.ino()))
                .or_insert_with(|| self.path.clone());
            if *first != self.path {
                return self.visitor.link(&self.path, first, &about);
            }
        }
        if about.is_file() {
            return self.visitor.file(&self.path, &handle, &about);
        }
        let link_target = match about.is_symlink() {
            true => rustix::fs::readlinkat(&handle, "", Vec::new())?.into_bytes(),
            false => Vec::new(),
        };
        self.visitor.special(&self.path, link_target, &about)
    }
}

//! Resolves and creates paths strictly below the layer's root.
//!
//! The kernel resolves every parent with the root as its `/`, so symbolic links are followed but cannot escape.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::rc::Rc;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Timespec, Timestamps, UTIME_OMIT, Uid,
    chownat, fstat, futimens, mkdirat, mknodat, statat, unlinkat,
};
use rustix::io::{Errno, Result};
use skep_fs::resolve::openat2;

use super::path::EntryPath;

/// Maximum number of implied directories recorded: their paths are returned in one message.
const MAX_IMPLIED: usize = 4000;

/// The directory tree being extracted.
#[derive(Debug)]
pub(super) struct Tree {
    root: Rc<OwnedFd>,
    /// The directory of the last entry: streams are mostly sorted.
    last: Option<(Vec<u8>, Rc<OwnedFd>)>,
    /// The directory being modified, with its original times. Only one is remembered, however many directories there
    /// are.
    entered: Option<(Rc<OwnedFd>, Timestamps)>,
    /// Opaque directories, including whiteouts that were replaced by a directory.
    opaque: BTreeSet<Vec<u8>>,
    /// Directories created only as parents of other entries.
    implied: BTreeSet<Vec<u8>>,
}

/// Directories that only the daemon can mark.
#[derive(Debug)]
pub(super) struct Marks {
    /// Directories that hide the content of lower layers.
    pub(super) opaque: Vec<Vec<u8>>,
    /// Directories without an entry of their own.
    pub(super) implied: Vec<Vec<u8>>,
}

/// The type of the existing file at a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Existing {
    Nothing,
    Directory,
    Whiteout,
    Other,
}

const IN_ROOT: ResolveFlags = ResolveFlags::IN_ROOT.union(ResolveFlags::NO_MAGICLINKS);
const DIRECTORY: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

impl Tree {
    pub(super) fn new(root: OwnedFd) -> Self {
        Self {
            root: Rc::new(root),
            last: None,
            entered: None,
            opaque: BTreeSet::new(),
            implied: BTreeSet::new(),
        }
    }

    /// The root.
    pub(super) fn root(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }

    /// Marks a directory as opaque.
    pub(super) fn hide_below(&mut self, path: Vec<u8>) {
        self.opaque.insert(path);
    }

    /// Returns all directories that the daemon must mark.
    pub(super) fn into_marks(self) -> Marks {
        let flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
        // Skip paths that were replaced by another entry or pass through a symbolic link.
        let there = |path: &Vec<u8>| {
            openat2(&self.root, path.as_slice(), DIRECTORY, Mode::empty(), flags).is_ok()
        };
        let implied = self.implied.iter().filter(|path| there(path)).cloned();
        Marks {
            implied: implied.collect(),
            opaque: self.opaque.into_iter().collect(),
        }
    }

    /// Opens the directory `path`, creating it and its parents if missing. It is the directory being modified until
    /// another is requested or `leave` is called.
    pub(super) fn directory(&mut self, path: &[u8]) -> Result<Rc<OwnedFd>> {
        let directory = self.find(path)?;
        let entered = self.entered.as_ref();
        if !entered.is_some_and(|(entered, _)| Rc::ptr_eq(entered, &directory)) {
            self.leave()?;
            self.entered = Some((Rc::clone(&directory), changed(&directory)?));
        }
        Ok(directory)
    }

    /// Restores the original time of the directory being modified.
    pub(super) fn leave(&mut self) -> Result<()> {
        match self.entered.take() {
            Some((directory, before)) => futimens(&directory, &before),
            None => Ok(()),
        }
    }

    fn find(&mut self, path: &[u8]) -> Result<Rc<OwnedFd>> {
        if path.is_empty() {
            return Ok(Rc::clone(&self.root));
        }
        if let Some((_, directory)) = self.last.as_ref().filter(|(last, _)| last == path) {
            return Ok(Rc::clone(directory));
        }
        let directory = match self.open(path) {
            Err(Errno::NOENT | Errno::NOTDIR) => self.make_parents(path)?,
            other => other?,
        };
        not_too_deep(&directory)?;
        let directory = Rc::new(directory);
        self.last = Some((path.to_vec(), Rc::clone(&directory)));
        Ok(directory)
    }

    /// Opens the existing directory at `path`.
    pub(super) fn open(&self, path: &[u8]) -> Result<OwnedFd> {
        openat2(&self.root, path, DIRECTORY, Mode::empty(), IN_ROOT)
    }

    fn make_parents(&mut self, path: &[u8]) -> Result<OwnedFd> {
        let mut at = self.root.try_clone().map_err(|_| Errno::MFILE)?;
        let mut walked: Vec<u8> = Vec::new();
        for part in path.split(|byte| *byte == b'/') {
            match self.look(at.as_fd(), part)? {
                Existing::Nothing => {
                    let before = changed(&at)?;
                    mkdir_as_root(at.as_fd(), part)?;
                    futimens(&at, &before)?;
                    // No real layer has this many; further ones keep the metadata they were created with.
                    if self.implied.len() < MAX_IMPLIED {
                        let parent = walked.clone();
                        let name = part.to_vec();
                        self.implied.insert(EntryPath { parent, name }.path());
                    }
                }
                Existing::Whiteout => {
                    let before = changed(&at)?;
                    unlinkat(&at, part, AtFlags::empty())?;
                    mkdir_as_root(at.as_fd(), part)?;
                    futimens(&at, &before)?;
                    let place = EntryPath {
                        parent: walked.clone(),
                        name: part.to_vec(),
                    };
                    self.opaque.insert(place.path());
                }
                Existing::Directory | Existing::Other => {}
            }
            if !walked.is_empty() {
                walked.push(b'/');
            }
            walked.extend_from_slice(part);
            at = self.open(&walked)?;
        }
        Ok(at)
    }

    /// Returns the type of `name` in `directory`, without following links.
    pub(super) fn look(&self, directory: BorrowedFd<'_>, name: &[u8]) -> Result<Existing> {
        let stat = match statat(directory, name, AtFlags::SYMLINK_NOFOLLOW) {
            Err(Errno::NOENT) => return Ok(Existing::Nothing),
            other => other?,
        };
        Ok(match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => Existing::Directory,
            FileType::CharacterDevice if stat.st_rdev == 0 => Existing::Whiteout,
            _ => Existing::Other,
        })
    }

    /// Removes `name`, whatever its type.
    pub(super) fn clear(&mut self, directory: BorrowedFd<'_>, name: &[u8]) -> Result<()> {
        match self.look(directory, name)? {
            Existing::Nothing => Ok(()),
            Existing::Whiteout | Existing::Other => unlinkat(directory, name, AtFlags::empty()),
            Existing::Directory => {
                self.last = None;
                skep_fs::tree::remove_at(directory, OsStr::from_bytes(name))
                    .map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
            }
        }
    }

    /// Creates a directory, or keeps the existing one.
    pub(super) fn make_directory(&mut self, path: &EntryPath) -> Result<OwnedFd> {
        if path.is_root() {
            return self.root.try_clone().map_err(|_| Errno::MFILE);
        }
        let parent = self.directory(&path.parent)?;
        let found = self.look(parent.as_fd(), &path.name)?;
        self.implied.remove(&path.path());
        if found != Existing::Directory {
            self.clear(parent.as_fd(), &path.name)?;
            mkdirat(&parent, &*path.name, Mode::from_raw_mode(0o700))?;
        }
        if found == Existing::Whiteout {
            self.opaque.insert(path.path());
        }
        let flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_SYMLINKS;
        openat2(&parent, &*path.name, DIRECTORY, Mode::empty(), flags)
    }

    /// Hides a name in lower layers. An entry of this layer with that name stays; if it is a directory, it becomes
    /// opaque.
    pub(super) fn white_out(&mut self, parent: &[u8], name: &[u8]) -> Result<()> {
        let directory = self.directory(parent)?;
        match self.look(directory.as_fd(), name)? {
            Existing::Nothing => mknodat(
                &directory,
                name,
                FileType::CharacterDevice,
                Mode::empty(),
                rustix::fs::makedev(0, 0),
            ),
            Existing::Directory => {
                let place = EntryPath {
                    parent: parent.to_vec(),
                    name: name.to_vec(),
                };
                self.opaque.insert(place.path());
                Ok(())
            }
            Existing::Whiteout | Existing::Other => Ok(()),
        }
    }
}

/// Returns a directory's modification time, for restoring later.
fn changed(directory: &OwnedFd) -> Result<Timestamps> {
    let about = fstat(directory)?;
    let last_modification = Timespec {
        tv_sec: about.st_mtime,
        tv_nsec: i64::try_from(about.st_mtime_nsec).unwrap_or(0),
    };
    let last_access = Timespec {
        tv_sec: 0,
        tv_nsec: UTIME_OMIT,
    };
    Ok(Timestamps {
        last_access,
        last_modification,
    })
}

/// Fails if the directory's real path is too long. Symbolic links could otherwise build a tree too deep to reach by
/// path or to remove.
fn not_too_deep(directory: &OwnedFd) -> Result<()> {
    rustix::process::fchdir(directory)?;
    rustix::process::getcwd(Vec::new()).map(|_| ())
}

/// Creates an implied parent directory, owned by root.
fn mkdir_as_root(directory: BorrowedFd<'_>, name: &[u8]) -> Result<()> {
    mkdirat(directory, name, Mode::from_raw_mode(0o755))?;
    let (uid, gid) = (Some(Uid::ROOT), Some(Gid::ROOT));
    chownat(directory, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW)
}

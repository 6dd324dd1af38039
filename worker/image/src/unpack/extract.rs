//! Extracts the entries of one stream below a root.
//!
//! Runs only in the confined child. If an entry cannot be created exactly, the whole stream is rejected.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::fs::{AtFlags, FileType, Mode, OFlags, linkat, mknodat, openat, symlinkat};
use tar::EntryType;

use super::attributes;
use super::dir_tree::{Marks, Tree};
use super::path::{EntryPath, NameKind, PathError, meaning};
use super::pax;
use super::reader::{Entry, TarReader};
use super::{Kind, Limits};

/// Copy buffer size in bytes.
const BUFFER: usize = 256 << 10;

/// Why an entry could not be extracted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExtractError {
    #[error("its name is invalid: {0}")]
    Path(#[from] PathError),
    #[error("{0}")]
    System(#[from] rustix::io::Errno),
    #[error("{0}")]
    Stream(#[from] io::Error),
    #[error("it has an unknown entry type ({0})")]
    Kind(u8),
    #[error("the stream contains more than {0} bytes of files")]
    Bytes(u64),
}

/// The state of an extraction.
#[derive(Debug)]
pub(super) struct Extractor {
    tree: Tree,
    kind: Kind,
    limits: Limits,
    /// Bytes of files written.
    written: u64,
    /// Extended attributes that were not set.
    pub(super) skipped_attributes: u64,
    buffer: Vec<u8>,
}

impl Extractor {
    pub(super) fn new(root: OwnedFd, kind: Kind, limits: Limits) -> Self {
        Self {
            tree: Tree::new(root),
            kind,
            limits,
            written: 0,
            skipped_attributes: 0,
            buffer: vec![0; BUFFER],
        }
    }

    /// Extracts one entry, reading its body from the stream.
    pub(super) fn make<R: Read>(
        &mut self,
        entry: &mut Entry,
        stream: &mut TarReader<R>,
    ) -> Result<(), ExtractError> {
        let place = EntryPath::read(&entry.path)?;
        if self.kind == Kind::Archive {
            return self.make_plain(&place, entry, stream);
        }
        if self.kind == Kind::Volume {
            for (name, _) in &mut entry.xattrs {
                *name = pax::attribute_name(name);
            }
            return self.make_entry(&place, entry, stream);
        }
        match meaning(&place.name)? {
            NameKind::Entry => self.make_entry(&place, entry, stream),
            NameKind::Whiteout(hidden) => Ok(self.tree.white_out(&place.parent, &hidden)?),
            NameKind::Opaque => {
                self.tree.directory(&place.parent)?;
                self.tree.hide_below(place.parent);
                Ok(())
            }
            NameKind::Nothing => Ok(()),
        }
    }

    /// Extracts an entry of an image archive: no devices or FIFOs, owned by root and readable.
    fn make_plain<R: Read>(
        &mut self,
        path: &EntryPath,
        entry: &mut Entry,
        stream: &mut TarReader<R>,
    ) -> Result<(), ExtractError> {
        (entry.uid, entry.gid) = (0, 0);
        entry.xattrs.clear();
        entry.mode = if is_directory(entry) { 0o755 } else { 0o644 };
        match entry.kind {
            EntryType::Char | EntryType::Block | EntryType::Fifo => Ok(()),
            _ => self.make_entry(path, entry, stream),
        }
    }

    fn make_entry<R: Read>(
        &mut self,
        path: &EntryPath,
        entry: &Entry,
        stream: &mut TarReader<R>,
    ) -> Result<(), ExtractError> {
        if is_directory(entry) {
            let directory = self.tree.make_directory(path)?;
            self.set_open(directory.as_fd(), entry)?;
            // This may be the directory whose time `leave` restores, so leave it first.
            self.tree.leave()?;
            return Ok(attributes::set_times(
                &directory,
                &attributes::times(entry),
            )?);
        }
        if path.is_root() {
            return Err(ExtractError::System(rustix::io::Errno::ISDIR));
        }
        let parent = self.tree.directory(&path.parent)?;
        // Look up a hard link's target first: it may be the entry that is about to be replaced.
        let target = match entry.kind {
            EntryType::Link => Some(self.link_target(path, entry)?),
            _ => None,
        };
        if matches!(&target, Some(None)) {
            return Ok(());
        }
        self.tree.clear(parent.as_fd(), &path.name)?;
        let name = path.name.as_slice();
        match entry.kind {
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let flags = OFlags::WRONLY
                    | OFlags::CREATE
                    | OFlags::EXCL
                    | OFlags::NOFOLLOW
                    | OFlags::CLOEXEC;
                let file = openat(&parent, name, flags, Mode::from_raw_mode(0o600))?;
                self.fill(File::from(file), entry, stream)
            }
            EntryType::Link => match target.flatten() {
                Some((directory, target)) => {
                    Ok(linkat(directory, target, &parent, name, AtFlags::empty())?)
                }
                None => Ok(()),
            },
            EntryType::Symlink => {
                symlinkat(entry.link.as_slice(), &parent, name)?;
                Ok(attributes::set_link(&parent, name, entry)?)
            }
            EntryType::Char => self.node(&parent, name, entry, FileType::CharacterDevice),
            EntryType::Block => self.node(&parent, name, entry, FileType::BlockDevice),
            EntryType::Fifo => self.node(&parent, name, entry, FileType::Fifo),
            other => Err(ExtractError::Kind(other.as_byte())),
        }
    }

    /// Returns the directory and name of a hard link's target, or `None` if it links to itself.
    fn link_target(
        &mut self,
        path: &EntryPath,
        entry: &Entry,
    ) -> Result<Option<(OwnedFd, Vec<u8>)>, ExtractError> {
        let target = EntryPath::read(&entry.link)?;
        if target == *path {
            return Ok(None);
        }
        let directory = if target.parent.is_empty() {
            self.tree.root().try_clone_to_owned()?
        } else {
            self.tree.open(&target.parent)?
        };
        Ok(Some((directory, target.name)))
    }

    fn set_open(&mut self, file: BorrowedFd<'_>, entry: &Entry) -> Result<(), ExtractError> {
        if self.kind == Kind::Volume {
            attributes::remove_acls(|name| rustix::fs::fremovexattr(file, name))?;
        }
        self.skipped_attributes += attributes::set_open(file, entry)?;
        Ok(())
    }

    fn node(
        &mut self,
        parent: &OwnedFd,
        name: &[u8],
        entry: &Entry,
        kind: FileType,
    ) -> Result<(), ExtractError> {
        let (major, minor) = entry.device;
        let device = rustix::fs::makedev(major, minor);
        mknodat(parent, name, kind, Mode::from_raw_mode(0o600), device)?;
        if self.kind == Kind::Volume {
            // A device cannot be opened here, and there is no call that takes a directory and a name.
            rustix::process::fchdir(parent)?;
            attributes::remove_acls(|acl| rustix::fs::lremovexattr(name, acl))?;
        }
        self.skipped_attributes += entry.xattrs.len() as u64;
        Ok(attributes::set_node(parent, name, entry)?)
    }

    fn fill<R: Read>(
        &mut self,
        mut file: File,
        entry: &Entry,
        stream: &mut TarReader<R>,
    ) -> Result<(), ExtractError> {
        match &entry.sparse {
            None => self.copy(&mut file, stream, u64::MAX)?,
            Some(sparse) => {
                for (offset, length) in &sparse.pieces {
                    file.seek(SeekFrom::Start(*offset))?;
                    self.copy(&mut file, stream, *length)?;
                }
                file.set_len(sparse.length)?;
            }
        }
        self.set_open(file.as_fd(), entry)?;
        Ok(attributes::set_times(&file, &attributes::times(entry))?)
    }

    fn copy(
        &mut self,
        file: &mut File,
        stream: &mut impl Read,
        length: u64,
    ) -> Result<(), ExtractError> {
        let mut stream = stream.take(length);
        loop {
            let read = stream.read(&mut self.buffer)?;
            let Some(part) = self.buffer.get(..read).filter(|part| !part.is_empty()) else {
                return Ok(());
            };
            self.written = self
                .written
                .saturating_add(u64::try_from(read).unwrap_or(u64::MAX));
            if self.written > self.limits.bytes {
                return Err(ExtractError::Bytes(self.limits.bytes));
            }
            file.write_all(part)?;
        }
    }

    /// Finishes the extraction and returns the opaque and the implied directories.
    pub(super) fn finish(mut self) -> Result<Marks, ExtractError> {
        self.tree.leave()?;
        Ok(self.tree.into_marks())
    }
}

/// Pre-POSIX archives mark a directory only with a trailing slash.
fn is_directory(entry: &Entry) -> bool {
    entry.kind.is_dir() || (entry.kind.is_file() && entry.path.ends_with(b"/"))
}

//! Extracts the entries of one stream below a root.
//!
//! Runs only in the confined child. If an entry cannot be created exactly, the whole stream is rejected.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{AtFlags, Mode, XattrFlags, chmodat, linkat};
use rustix::io::Errno;
use skep_fs::archive::{Entry, EntryType, Reader};
use skep_fs::attributes::{ACCESS_ACL, DEFAULT_ACL, Unsupported, is_portable, remove_acls};
use skep_fs::create;

use super::Kind;
use super::dir_tree::{Marks, Tree};
use super::path::{EntryPath, NameKind, PathError, meaning};

/// Why an entry could not be extracted.
#[derive(Debug, thiserror::Error)]
pub(super) enum ExtractError {
    #[error("its name is invalid: {0}")]
    Path(#[from] PathError),
    #[error("{0}")]
    System(#[from] Errno),
    #[error("{0}")]
    Stream(#[from] io::Error),
    #[error("it has an unknown entry type ({0})")]
    Kind(u8),
}

/// The state of an extraction.
#[derive(Debug)]
pub(super) struct Extractor {
    tree: Tree,
    kind: Kind,
    /// Whether a directory has a default ACL. Until then no entry inherits one, which saves two calls for each.
    has_default_acl: bool,
    /// Extended attributes that were not set.
    pub(super) skipped_attributes: u64,
}

impl Extractor {
    pub(super) fn new(root: OwnedFd, kind: Kind) -> Self {
        Self {
            has_default_acl: rustix::fs::fgetxattr_query(&root, DEFAULT_ACL).is_ok(),
            tree: Tree::new(root),
            kind,
            skipped_attributes: 0,
        }
    }

    /// Extracts one entry, reading its body from the stream.
    pub(super) fn make<R: Read>(
        &mut self,
        entry: &mut Entry,
        stream: &mut Reader<R>,
    ) -> Result<(), ExtractError> {
        let place = EntryPath::read(&entry.path)?;
        if self.kind == Kind::Archive {
            return self.make_plain(&place, entry, stream);
        }
        if self.kind == Kind::Volume {
            entry.unescape_xattrs();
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
        stream: &mut Reader<R>,
    ) -> Result<(), ExtractError> {
        entry.attributes.owner = Some((0, 0));
        entry.attributes.xattrs.clear();
        entry.attributes.mode = if entry.is_directory() { 0o755 } else { 0o644 };
        match entry.kind {
            EntryType::Char | EntryType::Block | EntryType::Fifo => Ok(()),
            _ => self.make_entry(path, entry, stream),
        }
    }

    fn make_entry<R: Read>(
        &mut self,
        path: &EntryPath,
        entry: &mut Entry,
        stream: &mut Reader<R>,
    ) -> Result<(), ExtractError> {
        if entry.is_directory() {
            let directory = self.tree.make_directory(path)?;
            // This may be the directory whose time `leave` restores, so leave it first.
            self.tree.leave()?;
            return self.set_attributes(directory.as_fd(), entry);
        }
        // Some tools write the top directory as a file without a name, which Docker skips.
        if self.kind == Kind::Layer && entry.is_file() && entry.path.is_empty() {
            return Ok(());
        }
        if path.is_root() {
            return Err(Errno::ISDIR.into());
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
        let name = OsStr::from_bytes(&path.name);
        if let Some((directory, target)) = target.flatten() {
            return Ok(linkat(directory, target, &parent, name, AtFlags::empty())?);
        }
        if !entry.is_file() {
            return self.make_special(&parent, name, entry);
        }
        let file = create::file(&parent, name)?;
        stream.extract(&file)?;
        self.set_attributes(file.as_fd(), entry)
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

    fn set_attributes(
        &mut self,
        file: BorrowedFd<'_>,
        entry: &mut Entry,
    ) -> Result<(), ExtractError> {
        if self.has_default_acl {
            remove_acls(|name| rustix::fs::fremovexattr(file, name))?;
        }
        let attributes = &mut entry.attributes;
        self.has_default_acl |= attributes
            .xattrs
            .iter()
            .any(|it| it.0 == DEFAULT_ACL.as_bytes());
        let foreign = attributes.xattrs.extract_if(.., |it| !is_portable(&it.0));
        self.skipped_attributes += foreign.count() as u64;
        self.skipped_attributes += attributes.set(file, Unsupported::Skip)?;
        Ok(())
    }

    fn make_special(
        &mut self,
        parent: &OwnedFd,
        name: &OsStr,
        entry: &mut Entry,
    ) -> Result<(), ExtractError> {
        let unknown = ExtractError::Kind(entry.kind.as_byte());
        let special = entry.special().ok_or(unknown)?;
        special.create_private(parent, name, &entry.attributes)?;
        if entry.kind == EntryType::Symlink {
            self.skipped_attributes += entry.attributes.xattrs.len() as u64;
            return Ok(());
        }
        let attributes = &mut entry.attributes;
        // The other portable attributes are only for files and directories.
        let others = attributes
            .xattrs
            .extract_if(.., |it| it.0 != ACCESS_ACL.as_bytes());
        self.skipped_attributes += others.count() as u64;
        if self.has_default_acl || !attributes.xattrs.is_empty() {
            // A device cannot be opened here, and there is no call that takes a directory and a name.
            rustix::process::fchdir(parent)?;
            remove_acls(|acl| rustix::fs::lremovexattr(name, acl))?;
            self.skipped_attributes += attributes
                .set_xattrs(Unsupported::Skip, &|acl, value| {
                    rustix::fs::lsetxattr(name, acl, value, XattrFlags::empty())
                })?;
        }
        // Nobody else writes here, so the name has not become a link.
        let mode = Mode::from_raw_mode(entry.attributes.mode);
        Ok(chmodat(parent, name, mode, AtFlags::empty())?)
    }

    /// Finishes the extraction and returns the opaque and the implied directories.
    pub(super) fn finish(mut self) -> Result<Marks, ExtractError> {
        self.tree.leave()?;
        Ok(self.tree.into_marks())
    }
}

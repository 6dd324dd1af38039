//! An entry of a tar archive, without its content.

use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::FileType;
use tar::EntryType;

use super::pax;
use crate::attributes::Attributes;
use crate::create::Special;
use crate::walk::{Node, Visit};

/// The types that are neither files nor directories. Tar has none for a socket.
const SPECIAL: [(EntryType, FileType); 4] = [
    (EntryType::Symlink, FileType::Symlink),
    (EntryType::Fifo, FileType::Fifo),
    (EntryType::Char, FileType::CharacterDevice),
    (EntryType::Block, FileType::BlockDevice),
];

/// An entry without its content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its type.
    pub kind: EntryType,
    /// Its path, exactly as in the archive. One that was read is not checked.
    pub path: Vec<u8>,
    /// The target of a symbolic or hard link.
    pub link: Vec<u8>,
    /// The number of a device.
    pub device: u64,
    /// Its attributes.
    pub attributes: Attributes,
}

impl Entry {
    /// Creates an entry without a link target or device number.
    pub fn new(kind: EntryType, path: impl Into<Vec<u8>>, attributes: Attributes) -> Self {
        Self {
            kind,
            path: path.into(),
            link: Vec::new(),
            device: 0,
            attributes,
        }
    }

    /// Describes a node of a tree whose top is called `top`, without extended attributes. There is no entry for a socket
    /// or for [`Visit::Leave`].
    ///
    /// # Errors
    /// Fails if a link cannot be read.
    pub fn of(node: &Node, visit: Visit<'_>, top: &Path) -> io::Result<Option<Self>> {
        let file_type = crate::system::file_type(node.about.mode());
        let special = SPECIAL.iter().find(|it| it.1 == file_type);
        let mut path = node.path_below(top);
        let (kind, link) = match (visit, special) {
            (Visit::Enter, _) => {
                // Adds a slash.
                path.push("");
                (EntryType::Directory, Vec::new())
            }
            (Visit::File, _) => (EntryType::Regular, Vec::new()),
            (Visit::Link(first), _) if file_type != FileType::Socket => {
                (EntryType::Link, top.join(first).into_os_string().into_vec())
            }
            (Visit::Special, Some((kind, _))) => (*kind, node.link_target()?),
            _ => return Ok(None),
        };
        Ok(Some(Self {
            kind,
            path: path.into_os_string().into_vec(),
            link,
            device: node.about.rdev(),
            attributes: Attributes::of(&node.about),
        }))
    }

    /// Returns whether it is a directory. Pre-POSIX archives mark one only with a trailing slash.
    pub fn is_directory(&self) -> bool {
        self.kind.is_dir() || (self.kind.is_file() && self.path.ends_with(b"/"))
    }

    /// Returns whether it is a regular file.
    pub fn is_file(&self) -> bool {
        let kind = self.kind;
        (kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse()) && !self.is_directory()
    }

    /// Returns what to create for a symbolic link, a device or a FIFO.
    pub fn special(&self) -> Option<Special<'_>> {
        let (_, kind) = SPECIAL.iter().find(|it| it.0 == self.kind)?;
        Some(Special::new(*kind, &self.link, self.device))
    }

    /// Decodes the names of its extended attributes, for an archive in [`super::Format::Gnu`].
    pub fn unescape_xattrs(&mut self) {
        for (name, _) in &mut self.attributes.xattrs {
            *name = pax::attribute_name(name);
        }
    }
}

//! Writes files as the tar stream of a layer, with owners, modes, extended attributes, hard links and whiteouts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use skep_fs::archive::{self, EntryType, Format, Writer};
use skep_fs::attributes::{Attributes, is_portable, xattrs_at};
use skep_fs::error_at;
use skep_fs::walk::{Node, Visit};

/// Begins the name of an entry that removes a file of a lower layer.
const WHITEOUT: &str = ".wh.";
/// The name of the entry that hides all that lower layers have in its directory.
const OPAQUE: &str = ".wh..wh..opq";

/// A file of a layer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// Its path in the layer, without `.` and `..`. A leading slash is dropped.
    pub path: PathBuf,
    /// Its type and content.
    pub content: Content,
    /// Permission bits.
    pub mode: u32,
    /// User and group ID.
    pub owner: (u32, u32),
    /// Modification time in seconds since 1970.
    pub mtime: u64,
    /// Extended attributes.
    pub xattrs: BTreeMap<String, Vec<u8>>,
}

/// The type and content of an [`Entry`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// A directory; what it holds has entries of its own.
    Directory,
    /// A regular file on this machine.
    File {
        /// Where it is.
        source: PathBuf,
        /// Its length in bytes.
        size: u64,
        /// Device and inode number, if it has several names.
        inode: Option<(u64, u64)>,
    },
    /// A regular file with these bytes.
    Bytes(Vec<u8>),
    /// A symbolic link to this path.
    Symlink(PathBuf),
    /// A named pipe.
    Fifo,
    /// A character device with this number.
    Char(u64),
    /// A block device with this number.
    Block(u64),
}

impl Entry {
    /// Creates an entry that root owns.
    pub fn new(path: PathBuf, content: Content, mode: u32, mtime: u64) -> Self {
        Self {
            path,
            content,
            mode,
            owner: (0, 0),
            mtime,
            xattrs: BTreeMap::new(),
        }
    }

    /// Describes the file `source`, whose `lstat` gave `about`, as the entry `path`. A socket cannot be archived, and has
    /// none.
    pub fn read(source: &Path, about: &Metadata, path: PathBuf) -> io::Result<Option<Self>> {
        Self::describe(source, about, path, None)
    }

    /// With `node`, the file is read through that, since `source` may lead elsewhere by now.
    fn describe(
        source: &Path,
        about: &Metadata,
        path: PathBuf,
        node: Option<&Node>,
    ) -> io::Result<Option<Self>> {
        let content = match about.file_type() {
            kind if kind.is_dir() => Content::Directory,
            kind if kind.is_file() => Content::File {
                source: source.to_owned(),
                size: about.len(),
                inode: (about.nlink() > 1).then(|| (about.dev(), about.ino())),
            },
            kind if kind.is_symlink() => Content::Symlink(match node {
                Some(node) => OsString::from_vec(node.link_target()?).into(),
                None => fs::read_link(source)?,
            }),
            kind if kind.is_fifo() => Content::Fifo,
            kind if kind.is_char_device() => Content::Char(about.rdev()),
            kind if kind.is_block_device() => Content::Block(about.rdev()),
            _ => return Ok(None),
        };
        // An `=` ends the key of a PAX record, and Docker has no escape for it.
        let keep: fn(&[u8]) -> bool = |name| is_portable(name) && !name.contains(&b'=');
        let xattrs = match node {
            Some(node) => node.xattrs(keep)?,
            None => xattrs_at(source, keep)?,
        };
        let xattrs = xattrs.into_iter();
        let xattrs =
            xattrs.filter_map(|(name, value)| Some((String::from_utf8(name).ok()?, value)));
        Ok(Some(Self {
            path,
            content,
            mode: about.mode() & 0o7777,
            owner: (about.uid(), about.gid()),
            mtime: u64::try_from(about.mtime()).unwrap_or(0),
            xattrs: xattrs.collect(),
        }))
    }

    /// Returns it as in the archive, where it is a hard link if the file has had the name `first`.
    fn header(&self, first: Option<&PathBuf>) -> archive::Entry {
        let (kind, link, device) = match &self.content {
            _ if first.is_some() => (EntryType::Link, first, 0),
            Content::Directory => (EntryType::Directory, None, 0),
            Content::File { .. } | Content::Bytes(_) => (EntryType::Regular, None, 0),
            Content::Symlink(target) => (EntryType::Symlink, Some(target), 0),
            Content::Fifo => (EntryType::Fifo, None, 0),
            Content::Char(device) => (EntryType::Char, None, *device),
            Content::Block(device) => (EntryType::Block, None, *device),
        };
        let mtime = i64::try_from(self.mtime).unwrap_or(i64::MAX);
        let mut attributes = Attributes::new(self.mode, self.owner, (mtime, 0));
        let xattrs = self.xattrs.clone().into_iter();
        attributes.xattrs = xattrs.map(|(name, value)| (name.into(), value)).collect();
        let path = relative(&self.path).as_os_str().as_bytes();
        let mut header = archive::Entry::new(kind, path, attributes);
        header.path.extend(kind.is_dir().then_some(b'/'));
        header.link = link.map_or(Vec::new(), |it| it.as_os_str().as_bytes().to_vec());
        header.device = device;
        header
    }
}

/// Returns whether a file is overlayfs' mark for a removed one.
pub fn is_whiteout(about: &Metadata) -> bool {
    about.file_type().is_char_device() && about.rdev() == 0
}

/// The tar stream of a layer. It depends only on the entries, their sources and their order.
pub struct LayerTar<'a> {
    archive: Writer<'a>,
    /// The first name of each file that has several.
    links: BTreeMap<(u64, u64), PathBuf>,
}

impl<'a> LayerTar<'a> {
    /// Starts a stream.
    pub fn new(output: &'a mut dyn Write) -> Self {
        Self {
            archive: Writer::new(output, Format::Docker),
            links: BTreeMap::new(),
        }
    }

    /// Starts a stream in which the time of a regular file also has the fraction of a second that its source has. Without
    /// that, `make` would take a source for older than a result from earlier in the same second.
    pub fn with_exact_times(output: &'a mut dyn Write) -> Self {
        Self {
            archive: Writer::new(output, Format::DockerExactTimes),
            links: BTreeMap::new(),
        }
    }

    /// Adds a file. Its directory should have been added before.
    pub fn append(&mut self, entry: &Entry) -> io::Result<()> {
        self.write_file(entry, None)
            .map_err(|error| error_at(&entry.path, &error))
    }

    /// Hides a file or a directory of the lower layers.
    pub fn remove(&mut self, path: &Path) -> io::Result<()> {
        let mut name = OsString::from(WHITEOUT);
        name.push(path.file_name().unwrap_or_default());
        self.mark(path.with_file_name(name))
    }

    /// Makes no later entry a hard link to an earlier one, which may have been replaced by then.
    pub fn forget_links(&mut self) {
        self.links.clear();
    }

    /// Adds the changes in the upper directory of an overlay, except the paths in `omit` and what is below them.
    ///
    /// Nothing may write to the directory meanwhile: its container must have exited, or be paused.
    pub fn append_upper(&mut self, upper: &Path, omit: &[PathBuf]) -> io::Result<()> {
        if self.append_live_upper(upper, omit)? > 0 {
            return Err(io::Error::other("files were removed while they were read"));
        }
        Ok(())
    }

    /// Like [`Self::append_upper`], while a container may write. Each file is read through the descriptor that the walk has
    /// opened, so no link leads out of the directory. Returns the number of files that were removed before their turn.
    pub(super) fn append_live_upper(&mut self, upper: &Path, omit: &[PathBuf]) -> io::Result<u64> {
        Node::directory(upper)?.walk(Path::new(""), &mut |node, visit| {
            if omit.iter().any(|it| relative(it) == node.path) && node.depth > 0 {
                node.skip_content();
            } else if visit != Visit::Leave && node.depth > 0 {
                if visit == Visit::File {
                    // It may have the inode number of a file that was archived and then removed.
                    self.links.remove(&(node.about.dev(), node.about.ino()));
                }
                self.write_change(&upper.join(&node.path), node)?;
            }
            Ok(())
        })
    }

    /// Ends the stream.
    pub fn finish(self) -> io::Result<()> {
        self.archive.finish()
    }

    fn write_change(&mut self, source: &Path, node: &Node) -> io::Result<()> {
        if is_whiteout(&node.about) {
            return self.remove(&node.path);
        }
        let Some(entry) = Entry::describe(source, &node.about, node.path.clone(), Some(node))?
        else {
            return Ok(());
        };
        let overlay = node.xattrs(|name| name.starts_with(b"trusted.overlay."))?;
        let overlay = |name: &str| {
            let name = format!("trusted.overlay.{name}");
            overlay.iter().find(|it| it.0 == name.as_bytes())
        };
        if overlay("redirect").or(overlay("metacopy")).is_some() {
            return Err(io::Error::other(
                "its content is in a lower layer; set the parameters metacopy and redirect_dir of the kernel module \
                 overlay to N",
            ));
        }
        self.write_file(&entry, Some(node))?;
        if node.about.is_dir() && overlay("opaque").is_some_and(|it| it.1 == b"y") {
            self.mark(node.path.join(OPAQUE))?;
        }
        Ok(())
    }

    fn write_file(&mut self, entry: &Entry, node: Option<&Node>) -> io::Result<()> {
        let name = entry.path.file_name().unwrap_or_default();
        if name.as_bytes().starts_with(WHITEOUT.as_bytes()) {
            return Err(io::Error::other(
                "a layer cannot hold a name that starts with .wh.",
            ));
        }
        self.write(entry, node)
    }

    fn mark(&mut self, path: PathBuf) -> io::Result<()> {
        self.write(
            &Entry::new(path, Content::Bytes(Vec::new()), 0o600, 0),
            None,
        )
    }

    fn write(&mut self, entry: &Entry, node: Option<&Node>) -> io::Result<()> {
        let path = relative(&entry.path);
        let mut first = None;
        if let Content::File {
            inode: Some(inode), ..
        } = &entry.content
        {
            first = self.links.get(inode).cloned();
            self.links.entry(*inode).or_insert_with(|| path.to_owned());
        }
        let mut header = entry.header(first.as_ref());
        if let Content::File { source, .. } = &entry.content {
            header.attributes.mtime.1 = match node {
                Some(node) => node.about.mtime_nsec(),
                None => fs::symlink_metadata(source)?.mtime_nsec(),
            };
        }
        match &entry.content {
            Content::Bytes(bytes) => self.archive.append(&header, bytes),
            Content::File { source, size, .. } if first.is_none() => {
                let mut file = match node {
                    Some(node) => node.open()?,
                    None => File::options()
                        .read(true)
                        .custom_flags(libc::O_NOFOLLOW)
                        .open(source)?,
                };
                self.archive.append_from(&header, *size, &mut file)
            }
            _ => self.archive.append(&header, &[]),
        }
    }
}

fn relative(path: &Path) -> &Path {
    path.trim_prefix("/")
}

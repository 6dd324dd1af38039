//! Writes files as the tar stream of a layer, with owners, modes, extended attributes, hard links and whiteouts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use tar::{EntryType, Header};

/// Begins the name of an entry that removes a file of a lower layer.
const WHITEOUT: &str = ".wh.";
/// The name of the entry that hides all that lower layers have in its directory.
const OPAQUE: &str = ".wh..wh..opq";
/// The extended attributes that mean the same on every machine.
const PORTABLE: [&str; 3] = ["user.", "security.capability", "system.posix_acl_"];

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
        let content = match about.file_type() {
            kind if kind.is_dir() => Content::Directory,
            kind if kind.is_file() => Content::File {
                source: source.to_owned(),
                size: about.len(),
                inode: (about.nlink() > 1).then(|| (about.dev(), about.ino())),
            },
            kind if kind.is_symlink() => Content::Symlink(fs::read_link(source)?),
            kind if kind.is_fifo() => Content::Fifo,
            kind if kind.is_char_device() => Content::Char(about.rdev()),
            kind if kind.is_block_device() => Content::Block(about.rdev()),
            _ => return Ok(None),
        };
        let mut xattrs = xattrs(source)?;
        xattrs.retain(|name, _| PORTABLE.iter().any(|known| name.starts_with(known)));
        Ok(Some(Self {
            path,
            content,
            mode: about.mode() & 0o7777,
            owner: (about.uid(), about.gid()),
            mtime: u64::try_from(about.mtime()).unwrap_or(0),
            xattrs,
        }))
    }
}

/// Returns whether a file is overlayfs' mark for a removed one.
pub fn is_whiteout(about: &Metadata) -> bool {
    about.file_type().is_char_device() && about.rdev() == 0
}

fn xattrs(path: &Path) -> io::Result<BTreeMap<String, Vec<u8>>> {
    let mut names = match rustix::fs::llistxattr_query(path) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(BTreeMap::new()),
        length => vec![0_u8; length?],
    };
    let length = rustix::fs::llistxattr(path, &mut names[..])?;
    names.truncate(length);
    let names = names.split(|byte| *byte == 0).filter(|it| !it.is_empty());
    let mut found = BTreeMap::new();
    for name in names.filter_map(|name| std::str::from_utf8(name).ok()) {
        let mut value = match rustix::fs::lgetxattr_query(path, name) {
            // An attribute private to a security module.
            Err(Errno::OPNOTSUPP | Errno::NODATA) => continue,
            length => vec![0_u8; length?],
        };
        let length = rustix::fs::lgetxattr(path, name, &mut value[..])?;
        value.truncate(length);
        found.insert(name.to_owned(), value);
    }
    Ok(found)
}

/// The tar stream of a layer. It depends only on the entries and their order.
pub struct LayerTar<'a> {
    archive: tar::Builder<&'a mut dyn Write>,
    /// The first name of each file that has several.
    links: BTreeMap<(u64, u64), PathBuf>,
}

impl<'a> LayerTar<'a> {
    /// Starts a stream.
    pub fn new(output: &'a mut dyn Write) -> Self {
        Self {
            archive: tar::Builder::new(output),
            links: BTreeMap::new(),
        }
    }

    /// Adds a file. Its directory should have been added before.
    pub fn append(&mut self, entry: &Entry) -> io::Result<()> {
        let name = entry.path.file_name().unwrap_or_default();
        let written = match name.as_bytes().starts_with(WHITEOUT.as_bytes()) {
            true => Err(io::Error::other(
                "a layer cannot hold a name that starts with .wh.",
            )),
            false => self.write(entry),
        };
        written.map_err(|error| at(&entry.path, &error))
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
        let mut pending = names_below(upper, Path::new(""))?;
        while let Some(path) = pending.pop() {
            if omit.iter().any(|it| relative(it) == path) {
                continue;
            }
            let source = upper.join(&path);
            let about = fs::symlink_metadata(&source).map_err(|error| at(&path, &error))?;
            if is_whiteout(&about) {
                self.remove(&path)?;
                continue;
            }
            let Some(entry) = Entry::read(&source, &about, path.clone())? else {
                continue;
            };
            let overlay = xattrs(&source)?;
            let overlay = |name: &str| overlay.get(&format!("trusted.overlay.{name}"));
            if overlay("redirect").or(overlay("metacopy")).is_some() {
                let reason = "its content is in a lower layer; set the parameters metacopy and redirect_dir of the \
                              kernel module overlay to N";
                return Err(at(&path, &io::Error::other(reason)));
            }
            self.append(&entry)?;
            if about.is_dir() {
                if overlay("opaque").is_some_and(|value| value == b"y") {
                    self.mark(path.join(OPAQUE))?;
                }
                pending.extend(names_below(upper, &path)?);
            }
        }
        Ok(())
    }

    /// Ends the stream.
    pub fn finish(self) -> io::Result<()> {
        self.archive.into_inner()?.flush()
    }

    fn mark(&mut self, path: PathBuf) -> io::Result<()> {
        self.write(&Entry::new(path, Content::Bytes(Vec::new()), 0o600, 0))
    }

    fn write(&mut self, entry: &Entry) -> io::Result<()> {
        let path = relative(&entry.path);
        let mut first = None;
        if let Content::File {
            inode: Some(inode), ..
        } = &entry.content
        {
            first = self.links.get(inode).cloned();
            self.links.entry(*inode).or_insert_with(|| path.to_owned());
        }
        let (kind, size, link) = match (&entry.content, &first) {
            (_, Some(first)) => (EntryType::Link, 0, Some(first)),
            (Content::Directory, _) => (EntryType::Directory, 0, None),
            (Content::File { size, .. }, _) => (EntryType::Regular, *size, None),
            (Content::Bytes(bytes), _) => (EntryType::Regular, bytes.len() as u64, None),
            (Content::Symlink(target), _) => (EntryType::Symlink, 0, Some(target)),
            (Content::Fifo, _) => (EntryType::Fifo, 0, None),
            (Content::Char(_), _) => (EntryType::Char, 0, None),
            (Content::Block(_), _) => (EntryType::Block, 0, None),
        };
        let header = self.header(entry, kind, size, link)?;
        match &entry.content {
            Content::Bytes(bytes) => self.archive.append(&header, bytes.as_slice()),
            Content::File { source, .. } if first.is_none() => {
                let mut options = File::options();
                options.read(true).custom_flags(libc::O_NOFOLLOW);
                let mut body = options.open(source)?.take(size);
                self.archive.append(&header, &mut body)?;
                match body.limit() {
                    0 => Ok(()),
                    _ => Err(io::Error::other("it was truncated while it was read")),
                }
            }
            _ => self.archive.append(&header, io::empty()),
        }
    }

    /// Returns the header of an entry, after writing what does not fit into it as PAX records.
    fn header(
        &mut self,
        entry: &Entry,
        kind: EntryType,
        size: u64,
        link: Option<&PathBuf>,
    ) -> io::Result<Header> {
        let mut header = Header::new_ustar();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_mode(entry.mode);
        header.set_uid(entry.owner.0.into());
        header.set_gid(entry.owner.1.into());
        header.set_mtime(entry.mtime);
        if let Content::Char(device) | Content::Block(device) = entry.content {
            header.set_device_major(rustix::fs::major(device))?;
            header.set_device_minor(rustix::fs::minor(device))?;
        }
        let mut name = relative(&entry.path).as_os_str().as_bytes().to_vec();
        name.extend(kind.is_dir().then_some(b'/'));
        let link = link.map_or(&[][..], |link| link.as_os_str().as_bytes());
        let mut records: Vec<(String, &[u8])> = Vec::new();
        // The setters of the tar crate would normalize the target of a link.
        let fields = header.as_old_mut();
        for (key, field, value) in [
            ("path", &mut fields.name, name.as_slice()),
            ("linkpath", &mut fields.linkname, link),
        ] {
            field.iter_mut().zip(value).for_each(|(to, it)| *to = *it);
            if value.len() > field.len() {
                records.push((key.to_owned(), value));
            }
        }
        for (name, value) in &entry.xattrs {
            records.push((format!("SCHILY.xattr.{name}"), value));
        }
        let records = records.iter().map(|(key, value)| (key.as_str(), *value));
        self.archive.append_pax_extensions(records)?;
        header.set_cksum();
        Ok(header)
    }
}

fn relative(path: &Path) -> &Path {
    path.strip_prefix("/").unwrap_or(path)
}

fn at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the paths in a directory of `root`, the last one first.
fn names_below(root: &Path, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = fs::read_dir(root.join(directory))?.map(|it| Ok(directory.join(it?.file_name())));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort_by(|one, other| other.cmp(one));
    Ok(names)
}

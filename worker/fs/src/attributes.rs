//! Reads and sets the owner, mode, modification time and extended attributes of a file.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{self, Gid, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;

/// The kernel's limit for the value of an extended attribute, and for the list of their names.
const MAX_XATTR: usize = 64 << 10;
/// The extended attribute with a file's ACL.
pub const ACCESS_ACL: &str = "system.posix_acl_access";
/// The extended attribute of a directory with the ACL that its new entries inherit.
pub const DEFAULT_ACL: &str = "system.posix_acl_default";

/// Names and values of extended attributes.
pub type Xattrs = Vec<(Vec<u8>, Vec<u8>)>;
/// Sets an extended attribute, by name and value.
pub type SetXattr<'a> = dyn Fn(&[u8], &[u8]) -> Result<(), Errno> + 'a;

/// What a copy keeps of a file besides its type and content.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Attributes {
    /// Permission bits.
    pub mode: u32,
    /// User and group ID. Without them, a new file belongs to this process.
    pub owner: Option<(u32, u32)>,
    /// Seconds and nanoseconds since 1970. It also becomes the access time.
    pub mtime: (i64, i64),
    /// Extended attributes.
    pub xattrs: Xattrs,
}

/// What to do with an extended attribute that the file system does not support; NFS supports few.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unsupported {
    /// Count it.
    Skip,
    /// Return an error.
    Fail,
}

impl Attributes {
    /// Creates attributes without extended ones.
    pub fn new(mode: u32, owner: (u32, u32), mtime: (i64, i64)) -> Self {
        Self {
            mode: mode & 0o7777,
            owner: Some(owner),
            mtime,
            xattrs: Vec::new(),
        }
    }

    /// Returns those of a file, without the extended ones.
    pub fn of(about: &Metadata) -> Self {
        let mtime = (about.mtime(), about.mtime_nsec());
        Self::new(about.mode(), (about.uid(), about.gid()), mtime)
    }

    /// Adds the extended attributes of an open file that `keep` selects by name.
    ///
    /// # Errors
    /// Fails if one cannot be read.
    pub fn with_xattrs(self, file: &File, keep: fn(&[u8]) -> bool) -> io::Result<Self> {
        let get = |name: &[u8], value: &mut [u8]| fs::fgetxattr(file, name, value);
        let xattrs = read_xattrs(xattr_names(file)?, keep, &get)?;
        Ok(Self { xattrs, ..self })
    }

    /// Sets them on an open file or directory. Returns the number of extended attributes that were skipped.
    ///
    /// # Errors
    /// Fails if one cannot be set.
    pub fn set(&self, file: impl AsFd, unsupported: Unsupported) -> io::Result<u64> {
        let file = file.as_fd();
        // The owner comes first, since changing it clears set-id bits and capabilities.
        if let Some((user, group)) = self.ids() {
            fs::fchown(file, user, group)?;
        }
        let skipped = self.set_xattrs(unsupported, &|name, value| {
            fs::fsetxattr(file, name, value, XattrFlags::empty())
        })?;
        // After the ACLs, which change the mode.
        fs::fchmod(file, crate::system::mode(self.mode))?;
        fs::futimens(file, &self.times())?;
        Ok(skipped)
    }

    /// Sets the extended ones with `set`, which takes a name and a value. Returns the number that were skipped.
    ///
    /// # Errors
    /// Fails if one cannot be set.
    pub fn set_xattrs(&self, unsupported: Unsupported, set: &SetXattr<'_>) -> io::Result<u64> {
        let mut skipped = 0;
        for (name, value) in &self.xattrs {
            match set(name, value) {
                Ok(()) => {}
                Err(Errno::OPNOTSUPP) if unsupported == Unsupported::Skip => skipped += 1,
                Err(errno) => {
                    let name = String::from_utf8_lossy(name);
                    let text = format!("cannot set the attribute {name}: {errno}");
                    return Err(io::Error::new(errno.kind(), text));
                }
            }
        }
        Ok(skipped)
    }

    /// To the kernel, an ID of -1 means no change.
    pub(crate) fn ids(&self) -> Option<(Option<Uid>, Option<Gid>)> {
        let valid = |id| Some(id).filter(|id| *id != u32::MAX);
        let (user, group) = self.owner?;
        Some((
            valid(user).map(Uid::from_raw),
            valid(group).map(Gid::from_raw),
        ))
    }

    pub(crate) fn times(&self) -> Timestamps {
        let (tv_sec, tv_nsec) = self.mtime;
        Timestamps {
            last_access: Timespec { tv_sec, tv_nsec },
            last_modification: Timespec { tv_sec, tv_nsec },
        }
    }
}

/// Returns whether an extended attribute means the same on every machine. Labels of security modules and the attributes of
/// overlayfs do not.
pub fn is_portable(name: &[u8]) -> bool {
    let known: [&[u8]; 3] = [b"user.", b"security.capability", b"system.posix_acl_"];
    known.iter().any(|prefix| name.starts_with(prefix))
}

/// Removes the ACLs that a new entry has inherited from the default ACL of its directory. `remove` removes an attribute.
///
/// # Errors
/// Those of `remove`.
pub fn remove_acls(remove: impl Fn(&str) -> Result<(), Errno>) -> Result<(), Errno> {
    for name in [ACCESS_ACL, DEFAULT_ACL] {
        match remove(name) {
            Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the sorted names of an open file's extended attributes.
///
/// # Errors
/// Fails if they cannot be listed.
pub fn xattr_names(file: &File) -> io::Result<Vec<Vec<u8>>> {
    list(fs::flistxattr_query(file), &|names| {
        fs::flistxattr(file, names)
    })
}

/// Returns the extended attributes that `keep` selects by name, of a file that is not open. A link is not followed.
///
/// # Errors
/// Fails if one cannot be read.
pub fn xattrs_at(path: &Path, keep: fn(&[u8]) -> bool) -> io::Result<Xattrs> {
    let names = list(fs::llistxattr_query(path), &|names| {
        fs::llistxattr(path, names)
    })?;
    read_xattrs(names, keep, &|name, value| {
        match fs::lgetxattr(path, name, value) {
            // It is private to a security module.
            Err(Errno::OPNOTSUPP) => Err(Errno::NODATA),
            other => other,
        }
    })
}

/// Like [`xattrs_at`], but follows a link.
pub(crate) fn xattrs_behind(link: &Path, keep: fn(&[u8]) -> bool) -> io::Result<Xattrs> {
    let names = list(fs::listxattr_query(link), &|names| {
        fs::listxattr(link, names)
    })?;
    read_xattrs(names, keep, &|name, value| fs::getxattr(link, name, value))
}

/// Fills a buffer and returns the length.
type List<'a> = dyn Fn(&mut [u8]) -> Result<usize, Errno> + 'a;
type Get<'a> = dyn Fn(&[u8], &mut [u8]) -> Result<usize, Errno> + 'a;

fn list(length: Result<usize, Errno>, list: &List<'_>) -> io::Result<Vec<Vec<u8>>> {
    let mut buffer = match length {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(Vec::new()),
        // The list may have grown since.
        length => vec![0; length?.max(MAX_XATTR)],
    };
    let length = list(&mut buffer)?;
    let names = buffer[..length].split(|byte| *byte == 0);
    let mut names = Vec::from_iter(names.filter(|it| !it.is_empty()).map(<[u8]>::to_vec));
    names.sort_unstable();
    Ok(names)
}

fn read_xattrs(names: Vec<Vec<u8>>, keep: fn(&[u8]) -> bool, get: &Get<'_>) -> io::Result<Xattrs> {
    let (mut found, mut buffer) = (Vec::new(), Vec::new());
    for name in names.into_iter().filter(|name| keep(name)) {
        buffer.resize(MAX_XATTR, 0);
        match get(&name, &mut buffer) {
            Err(Errno::NODATA) => {}
            length => found.push((name, buffer[..length?].to_vec())),
        }
    }
    Ok(found)
}

//! Copies the image's content at a new volume's target into the volume, with owners, modes, times, extended attributes,
//! links and devices.
//!
//! The copy goes to a staging directory in the volume and is moved into place once complete, so a failed copy leaves no
//! trace. Concurrent writes by others are never replaced or removed. Every step uses descriptors and follows no links,
//! so a writer in the volume cannot redirect it.

use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, RenameFlags, ResolveFlags, SeekFrom, Stat, Timespec,
    Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

/// Maximum directory depth; each level holds two descriptors during the copy.
pub(super) const MAX_DEPTH: usize = 256;
/// The prefix of overlayfs attributes, which belong to the layer and not to the file.
const OVERLAY_XATTR_PREFIX: &[u8] = b"trusted.overlay.";
/// The name prefix of a staging directory, which may belong to any node that shares the volume.
const STAGING_PREFIX: &str = ".skep-copy-";

/// Copies `target` of `image` into a staging directory in `content`, identified by the unique `number`. [`settle`] must
/// follow, whatever the result. Returns false if the image has no such directory, or if others wrote to the volume in
/// the meantime.
pub(super) fn copy(
    image: BorrowedFd<'_>,
    target: &str,
    content: &Path,
    number: u64,
) -> io::Result<bool> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let from = match skep_fs::resolve::openat2(image, target, DIRECTORY, Mode::empty(), resolve) {
        Err(Errno::NOENT | Errno::NOTDIR) => return Ok(false),
        other => other?,
    };
    let volume = rustix::fs::open(content, DIRECTORY, Mode::empty())?;
    let (half, whole) = names_of(number);
    rustix::fs::mkdirat(&volume, &half, Mode::RWXU)?;
    let to = rustix::fs::openat(&volume, &half, DIRECTORY, Mode::empty())?;
    let mut copier = Copier {
        root: to.as_fd(),
        links: HashMap::new(),
        failed: None,
    };
    let copied = copier.directory(&from, &to, Path::new(""), 0);
    copied.map_err(|error| {
        let path = copier.failed.unwrap_or_default();
        io::Error::new(error.kind(), format!("{}: {error}", path.display()))
    })?;
    if !is_empty(content)? {
        return Ok(false);
    }
    attributes(&from, &volume, &rustix::fs::fstat(&from)?)?;
    rustix::fs::syncfs(&volume)?;
    rustix::fs::renameat(&volume, &half, &volume, &whole)?;
    Ok(true)
}

/// Finishes a copy, including one of a killed daemon: moves a complete copy into place and removes the staging
/// directory. Idempotent.
pub(super) fn settle(content: &Path, number: u64) -> io::Result<()> {
    let volume = rustix::fs::open(content, DIRECTORY, Mode::empty())?;
    let (half, whole) = names_of(number);
    match rustix::fs::openat(&volume, &whole, DIRECTORY, Mode::empty()) {
        Err(Errno::NOENT) => {}
        copied => {
            let copied = copied?;
            // Collect all names first: reading a directory while it changes may skip entries.
            let entries: Vec<_> = Dir::read_from(&copied)?.collect::<Result<_, _>>()?;
            for entry in &entries {
                if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                    put(&copied, &volume, entry.file_name())?;
                }
            }
            rustix::fs::syncfs(&volume)?;
        }
    }
    for left in [whole, half] {
        skep_fs::tree::remove(&content.join(left))?;
    }
    Ok(())
}

/// Returns the staging directory's names while the copy is incomplete and once it is complete.
fn names_of(number: u64) -> (String, String) {
    let half = format!("{STAGING_PREFIX}{number:016x}");
    let whole = format!("{half}-whole");
    (half, whole)
}

/// Moves an entry without replacing an existing one.
fn put(from: &OwnedFd, to: &OwnedFd, name: &CStr) -> rustix::io::Result<()> {
    match rustix::fs::renameat_with(from, name, to, name, RenameFlags::NOREPLACE) {
        // NFS and others do not support the flag.
        Err(Errno::INVAL) => put_without_flag(from, to, name),
        Err(Errno::EXIST) => Ok(()),
        other => other,
    }
}

/// Moves an entry with a hard link, which never replaces anything. Where hard links are impossible it checks first and
/// then renames; a directory can replace at most an empty one.
pub(super) fn put_without_flag(
    from: &OwnedFd,
    to: &OwnedFd,
    name: &CStr,
) -> rustix::io::Result<()> {
    match rustix::fs::linkat(from, name, to, name, AtFlags::empty()) {
        // Directories cannot be hard-linked, and some file systems have no hard links.
        Err(Errno::PERM | Errno::OPNOTSUPP | Errno::NOSYS) => {}
        Err(Errno::EXIST) => return Ok(()),
        other => return other,
    }
    match rustix::fs::statat(to, name, AtFlags::SYMLINK_NOFOLLOW) {
        Err(Errno::NOENT) => rustix::fs::renameat(from, name, to, name),
        other => other.map(|_| ()),
    }
}

/// Returns whether a directory is empty, ignoring `lost+found` and staging directories.
pub(super) fn is_empty(directory: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(directory)? {
        let name = entry?.file_name();
        if name != "lost+found" && !name.as_bytes().starts_with(STAGING_PREFIX.as_bytes()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the total size of the files below `target` in `image`.
pub(super) fn size(image: BorrowedFd<'_>, target: &str) -> io::Result<u64> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let top = skep_fs::resolve::openat2(image, target, DIRECTORY, Mode::empty(), resolve)?;
    let (mut sum, mut left) = (0_u64, vec![top]);
    while let Some(directory) = left.pop() {
        for entry in Dir::read_from(&directory)? {
            let name = entry?.file_name().to_owned();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let stat = rustix::fs::statat(&directory, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            match FileType::from_raw_mode(stat.st_mode) {
                FileType::Directory if left.len() < MAX_DEPTH => {
                    left.push(rustix::fs::openat(
                        &directory,
                        &name,
                        DIRECTORY,
                        Mode::empty(),
                    )?);
                }
                FileType::RegularFile => {
                    sum = sum.saturating_add(u64::try_from(stat.st_size).unwrap_or(0));
                }
                _ => {}
            }
        }
    }
    Ok(sum)
}

pub(super) const DIRECTORY: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

struct Copier<'r> {
    root: BorrowedFd<'r>,
    /// The first copied path of each hard-linked file.
    links: HashMap<(u64, u64), PathBuf>,
    /// The entry that could not be copied.
    failed: Option<PathBuf>,
}

impl Copier<'_> {
    fn directory(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        if depth > MAX_DEPTH {
            let reason = format!("more than {MAX_DEPTH} directories deep; use volume-nocopy");
            return Err(io::Error::other(reason));
        }
        for entry in Dir::read_from(from)? {
            let name = entry?.file_name().to_owned();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let path = path.join(std::ffi::OsStr::from_bytes(name.to_bytes()));
            let copied = self.entry(from, to, &name, &path, depth);
            // The path is named once, and not again by each directory above it.
            copied.inspect_err(|_| {
                self.failed.get_or_insert(path);
            })?;
        }
        Ok(())
    }

    fn entry(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        name: &CStr,
        path: &Path,
        depth: usize,
    ) -> io::Result<()> {
        let stat = rustix::fs::statat(from, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let kind = FileType::from_raw_mode(stat.st_mode);
        if kind == FileType::Directory {
            rustix::fs::mkdirat(to, name, Mode::RWXU)?;
            let inner_from = rustix::fs::openat(from, name, DIRECTORY, Mode::empty())?;
            let inner_to = rustix::fs::openat(to, name, DIRECTORY, Mode::empty())?;
            self.directory(&inner_from, &inner_to, path, depth + 1)?;
            return attributes(&inner_from, &inner_to, &stat);
        }
        match kind {
            FileType::RegularFile => self.file(from, to, name, path, &stat),
            FileType::Symlink => {
                let text = rustix::fs::readlinkat(from, name, Vec::new())?;
                rustix::fs::symlinkat(&text, to, name)?;
                without_opening(to, name, &stat)
            }
            // A whiteout marks a deleted file.
            FileType::CharacterDevice if stat.st_rdev == 0 => Ok(()),
            FileType::CharacterDevice | FileType::BlockDevice | FileType::Fifo => {
                let mode = Mode::from_raw_mode(stat.st_mode);
                rustix::fs::mknodat(to, name, kind, mode, stat.st_rdev)?;
                rustix::fs::chmodat(to, name, mode, AtFlags::empty())?;
                without_opening(to, name, &stat)
            }
            // Skip sockets: their programs are not running yet.
            _ => Ok(()),
        }
    }

    fn file(
        &mut self,
        from: &OwnedFd,
        to: &OwnedFd,
        name: &CStr,
        path: &Path,
        stat: &Stat,
    ) -> io::Result<()> {
        if stat.st_nlink > 1 {
            let first = self.links.get(&(stat.st_dev, stat.st_ino));
            if let Some(first) = first {
                let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
                let flags = OFlags::PATH | OFlags::CLOEXEC;
                let parent = first.parent().filter(|parent| *parent != Path::new(""));
                let parent = parent.unwrap_or(Path::new("."));
                let there =
                    skep_fs::resolve::openat2(self.root, parent, flags, Mode::empty(), resolve)?;
                let last = first.file_name().unwrap_or_default();
                rustix::fs::linkat(there, last, to, name, AtFlags::empty())?;
                return Ok(());
            }
            self.links
                .insert((stat.st_dev, stat.st_ino), path.to_owned());
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let source = File::from(rustix::fs::openat(from, name, flags, Mode::empty())?);
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW;
        let made = rustix::fs::openat(to, name, flags | OFlags::CLOEXEC, Mode::RUSR)?;
        let made = File::from(made);
        copy_sparse(&source, &made, u64::try_from(stat.st_size).unwrap_or(0))?;
        attributes(&OwnedFd::from(source), &OwnedFd::from(made), stat)
    }
}

/// Copies a file without its holes: a sparse one can be larger than any disk.
fn copy_sparse(from: &File, mut to: &File, size: u64) -> io::Result<()> {
    let mut end = 0;
    while end < size {
        let start = match rustix::fs::seek(from, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => return to.set_len(size),
            other => other?,
        };
        end = rustix::fs::seek(from, SeekFrom::Hole(start))?;
        for file in [from, to] {
            rustix::fs::seek(file, SeekFrom::Start(start))?;
        }
        io::copy(&mut from.take(end.saturating_sub(start)), &mut to)?;
    }
    Ok(())
}

/// Copies attributes. The owner comes first, since changing it clears set-user-id bits and capabilities.
fn attributes(from: &OwnedFd, to: &OwnedFd, stat: &Stat) -> io::Result<()> {
    let (uid, gid) = owner(stat);
    rustix::fs::fchown(to, uid, gid)?;
    rustix::fs::fchmod(to, Mode::from_raw_mode(stat.st_mode))?;
    for name in names(from)? {
        if name.to_bytes().starts_with(OVERLAY_XATTR_PREFIX) {
            continue;
        }
        let mut value = vec![0; rustix::fs::fgetxattr_query(from, &name)?];
        let length = rustix::fs::fgetxattr(from, &name, value.as_mut_slice())?;
        value.truncate(length);
        match rustix::fs::fsetxattr(to, &name, &value, XattrFlags::empty()) {
            // The volume's file system does not support this attribute; NFS supports few.
            Err(Errno::OPNOTSUPP) | Ok(()) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(rustix::fs::futimens(to, &times(stat))?)
}

fn without_opening(to: &OwnedFd, name: &CStr, stat: &Stat) -> io::Result<()> {
    let (uid, gid) = owner(stat);
    let flags = AtFlags::SYMLINK_NOFOLLOW;
    rustix::fs::chownat(to, name, uid, gid, flags)?;
    Ok(rustix::fs::utimensat(to, name, &times(stat), flags)?)
}

fn owner(stat: &Stat) -> (Option<Uid>, Option<Gid>) {
    (
        Some(Uid::from_raw(stat.st_uid)),
        Some(Gid::from_raw(stat.st_gid)),
    )
}

fn times(stat: &Stat) -> Timestamps {
    let time = |seconds: i64, nanos: u64| Timespec {
        tv_sec: seconds,
        tv_nsec: i64::try_from(nanos).unwrap_or(0),
    };
    Timestamps {
        last_access: time(stat.st_atime, stat.st_atime_nsec),
        last_modification: time(stat.st_mtime, stat.st_mtime_nsec),
    }
}

/// Names of a file's extended attributes.
pub(super) fn names(of: &impl AsFd) -> io::Result<Vec<CString>> {
    let length = match rustix::fs::flistxattr_query(of) {
        Err(Errno::OPNOTSUPP) => 0,
        other => other?,
    };
    let mut list = vec![0; length];
    let length = match length {
        0 => 0,
        _ => rustix::fs::flistxattr(of, list.as_mut_slice())?,
    };
    let names = list
        .get(..length)
        .unwrap_or_default()
        .split(|byte| *byte == 0);
    let names = names.filter(|name| !name.is_empty());
    names
        .map(|name| CString::new(name).map_err(io::Error::from))
        .collect()
}

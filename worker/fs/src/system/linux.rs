//! Linux, where the kernel confines each lookup and opens any type of file as a path.

use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    self, AtFlags, FileType, Mode, OFlags, ResolveFlags, StatxAttributes, StatxFlags,
};
pub(crate) use rustix::fs::{major, makedev, minor, mknodat};
use rustix::io::Errno;

use super::DIRECTORY;
use crate::resolve::openat2;

/// Opens a directory only to look up names in it.
pub(crate) const SEARCH: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);
/// The error of `unlink` for a directory.
pub(crate) const IS_DIRECTORY: Errno = Errno::ISDIR;
/// Those of proc and sysfs, whose files have no size and may block.
const VIRTUAL_FILE_SYSTEMS: [fs::FsWord; 2] = [0x9fa0, 0x6265_6572];

pub(crate) fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode(bits)
}

pub(crate) fn file_type(mode: u32) -> FileType {
    FileType::from_raw_mode(mode)
}

pub(crate) fn path_of(file: BorrowedFd<'_>) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Opens a directory as if `root` were `/`.
pub(crate) fn directory_in_root(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    openat2(
        root,
        Path::new("/").join(path),
        SEARCH,
        Mode::empty(),
        resolve,
    )
}

/// Opens a subdirectory that is neither a link nor a mount point.
pub(crate) fn subdirectory(outer: &OwnedFd, name: &CStr) -> Result<OwnedFd, Errno> {
    fs::openat2(outer, name, DIRECTORY, Mode::empty(), ResolveFlags::NO_XDEV)
}

/// Opens a file of any type without following a link. Also returns whether it is a mount point.
pub(crate) fn open_node(
    directory: BorrowedFd<'_>,
    name: &OsStr,
) -> io::Result<(File, Metadata, bool)> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let open = |resolve| openat2(directory, name, flags, Mode::empty(), resolve);
    let (handle, is_mount) = match open(ResolveFlags::NO_XDEV) {
        Err(Errno::XDEV) => (File::from(open(ResolveFlags::empty())?), true),
        opened => (File::from(opened?), false),
    };
    let about = handle.metadata()?;
    Ok((handle, about, is_mount))
}

pub(crate) fn link_target(link: &File) -> io::Result<Vec<u8>> {
    Ok(fs::readlinkat(link, "", Vec::new())?.into_bytes())
}

/// Returns the creation time in seconds and nanoseconds, if the file system has one.
pub(crate) fn created(file: &File) -> Option<(i64, i64)> {
    let found = fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let is_known = found.stx_mask & StatxFlags::BTIME.bits() != 0;
    is_known.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec.into()))
}

pub(crate) fn is_mounted_file(directory: &OwnedFd, name: &OsStr) -> bool {
    let found = fs::statx(directory, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::TYPE);
    found.is_ok_and(|found| found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

pub(crate) fn is_virtual(mount: &File) -> io::Result<bool> {
    Ok(VIRTUAL_FILE_SYSTEMS.contains(&fs::fstatfs(mount)?.f_type))
}

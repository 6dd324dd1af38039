//! macOS, which has neither `openat2`, `O_PATH` nor `/proc`. `linux.rs` describes the functions.

use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use rustix::fs::{self, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::DIRECTORY;
pub(crate) use super::in_root::directory_in_root;

pub(crate) const SEARCH: OFlags = OFlags::DIRECTORY.union(OFlags::CLOEXEC);
pub(crate) const IS_DIRECTORY: Errno = Errno::PERM;

// The bits of a mode are those of Linux, in a narrower type.
pub(crate) fn mode(bits: u32) -> Mode {
    Mode::from_raw_mode((bits & 0xffff) as u16)
}

pub(crate) fn file_type(mode: u32) -> FileType {
    FileType::from_raw_mode((mode & 0xffff) as u16)
}

pub(crate) fn makedev(major: u32, minor: u32) -> u64 {
    (u64::from(major) << 24) | u64::from(minor)
}

pub(crate) fn major(device: u64) -> u32 {
    ((device >> 24) & 0xff) as u32
}

pub(crate) fn minor(device: u64) -> u32 {
    (device & 0xff_ffff) as u32
}

pub(crate) fn mknodat(_: impl AsFd, _: &OsStr, _: FileType, _: Mode, _: u64) -> io::Result<()> {
    Err(io::Error::other(
        "a device or a FIFO cannot be copied to macOS",
    ))
}

/// After a failure the path is empty, so its use fails.
pub(crate) fn path_of(file: BorrowedFd<'_>) -> PathBuf {
    OsStr::from_bytes(fs::getpath(file).unwrap_or_default().as_bytes()).into()
}

pub(crate) fn subdirectory(outer: &OwnedFd, name: &CStr) -> Result<OwnedFd, Errno> {
    let inner = fs::openat(outer, name, DIRECTORY, Mode::empty())?;
    if fs::fstat(&inner)?.st_dev != fs::fstat(outer)?.st_dev {
        return Err(Errno::XDEV);
    }
    Ok(inner)
}

pub(crate) fn open_node(
    directory: BorrowedFd<'_>,
    name: &OsStr,
) -> io::Result<(File, Metadata, bool)> {
    let parent = File::from(directory.try_clone_to_owned()?);
    let about = path_of(directory)
        .canonicalize()?
        .join(name)
        .symlink_metadata()?;
    let is_mount = about.dev() != parent.metadata()?.dev();

    // A socket cannot be opened, and a device must not be. Only their metadata is used.
    if !about.is_file() && !about.is_dir() && !about.is_symlink() {
        return Ok((parent, about, is_mount));
    }
    let flags = OFlags::SYMLINK | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let handle = fs::openat(directory, name, flags, Mode::empty())?;
    Ok((handle.into(), about, is_mount))
}

pub(crate) fn link_target(link: &File) -> io::Result<Vec<u8>> {
    Ok(path_of(link.as_fd())
        .read_link()?
        .into_os_string()
        .into_vec())
}

pub(crate) fn created(file: &File) -> Option<(i64, i64)> {
    let found = fs::fstat(file).ok()?;
    Some((found.st_birthtime, found.st_birthtime_nsec))
}

/// macOS mounts only directories.
pub(crate) fn is_mounted_file(_: &OwnedFd, _: &OsStr) -> bool {
    false
}

/// macOS has no proc or sysfs.
pub(crate) fn is_virtual(_: &File) -> io::Result<bool> {
    Ok(false)
}

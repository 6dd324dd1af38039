//! The calls that differ between Linux and macOS. On macOS only a client runs, on the user's own files.

use rustix::fs::OFlags;

#[cfg(any(target_os = "macos", test))]
mod in_root;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "macos")]
mod macos;

#[cfg(target_os = "linux")]
pub(crate) use linux::*;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;

/// Opens a directory, and not a link to one.
pub const DIRECTORY: OFlags = OFlags::DIRECTORY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Links that one path may pass, as in the kernel.
pub(crate) const MAX_LINKS: usize = 40;

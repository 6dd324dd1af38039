//! The calls that differ between Linux and macOS. On macOS only a client runs, on the user's own files.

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

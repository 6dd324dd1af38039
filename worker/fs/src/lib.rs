//! File operations that stay safe with untrusted input: bounded reads, paths in image layers, atomic writes, and removal
//! of trees of any depth.
//!
//! Layers, `cp`, and the filling, backup and transfer of volumes are all built from [`walk`], [`attributes`], [`create`]
//! and the tar reader and writer in [`archive`].

pub mod archive;
pub mod atomic;
pub mod attributes;
pub mod cleanup;
pub mod create;
pub mod disk_space;
pub mod input;
pub mod layers;
#[cfg(target_os = "linux")]
pub mod resolve;
pub mod sparse;
mod system;
pub mod tree;
pub mod walk;

use std::io;
use std::path::Path;

/// Prefixes an error with the path that it is about.
pub fn error_at(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

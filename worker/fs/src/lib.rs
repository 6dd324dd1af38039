//! File operations that stay safe with untrusted input: bounded reads, paths in image layers, atomic writes, and removal
//! of trees of any depth.
//!
//! Layers, `cp`, and the filling, backup and transfer of volumes are all built from [`walk`], [`attributes`], [`create`]
//! and the tar reader and writer in [`archive`].
//!
//! `worker/fs` has one tree walker, one tar reader, one tar writer, and the code that creates files and sets their
//! attributes. The reader is skep's own, because the `tar` crate splits PAX records at newlines and reads extensions of
//! any length. It accepts 1 MiB per extension header and 100,000 segments per sparse file.
//!
//! Every copy keeps modes, hard links, symbolic links and FIFOs. It keeps owners, setuid bits and devices too, `cp`
//! only with `-a`. The rest depends on who else reads the format. `every_copier_keeps_a_random_tree` tests all five on
//! the same trees.
//!
//! | Copy | Format | Modification time | Holes | Extended attributes |
//! |---|---|---|---|---|
//! | Layer | tar as Docker writes it | seconds | no | `user.*`, capabilities, ACLs |
//! | `cp` | tar as Docker writes it | seconds | no | capabilities, with `-a` |
//! | Filling a volume | none | nanoseconds | yes | all but those of overlayfs |
//! | Backup | tar as GNU tar writes it | nanoseconds | yes | all but the SELinux label; a restore sets those of a layer |
//! | Transfer | gRPC messages | nanoseconds | yes | all but the SELinux label |
//!
//! A layer keeps hard links only between regular files, and leaves out attributes whose name has an `=` or is not
//! UTF-8. A layer or `cp` archive from another program keeps the holes and nanoseconds that it has.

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

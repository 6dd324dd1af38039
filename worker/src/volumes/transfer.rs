//! Copies a volume to another node in passes, each of which sends only what has changed, and to and from tar
//! archives.
//!
//! The entries of a pass end in one of three ways:
//!
//! | Ending | Meaning |
//! |---|---|
//! | `Verify(false)` | The volume is in use. |
//! | `Verify(false)`, `Digest` | [`Verification::Incremental`] |
//! | `Verify(true)`, `Digest` | [`Verification::Full`] |

mod backup;
#[cfg(test)]
mod backup_tests;
pub(crate) mod blocks;
mod file_times;
pub(crate) mod hashes;
mod lease;
pub(crate) mod mirror;
mod old_copy;
mod open_files;
pub(crate) mod pages;
mod parallel;
pub(crate) mod read;
mod restore;
pub(crate) mod sent;
#[cfg(test)]
mod tests;
pub(crate) mod write;

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};
use skep_fs::walk::{Node, Visit, Visitor};

use super::fill::MAX_DEPTH;
pub use backup::BackupSummary;
pub(crate) use backup::write_archive;

/// Files are read and hashed in blocks of this size.
const BLOCK: u64 = 256 << 10;

/// How both nodes compute the digest of a sealed volume. The two digests of one tree differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verification {
    /// From all content.
    #[default]
    Full,
    /// From the hash of each file, which is read only if it may have changed since an earlier pass.
    Incremental,
}

/// The error of one side of a transfer when the other has stopped.
pub(crate) fn interrupted() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "the transfer was interrupted",
    )
}

/// Marks the source of a backup. Its value is the time of the first backup, in milliseconds since 1970.
pub(crate) const ORIGIN_ATTRIBUTE: &str = "trusted.skep.origin";

/// Returns whether an extended attribute is part of a volume. The node's security policy sets the SELinux label.
pub(crate) fn is_copied(xattr: &[u8]) -> bool {
    xattr != b"security.selinux"
}

/// Visits the content of a volume, which must be one file system and not too deep.
fn visit(root: Node, visitor: &mut Visitor<'_>) -> io::Result<()> {
    let mut checked = |node: &Node, visit: Visit<'_>| {
        if node.is_mount {
            return Err(io::Error::other("a file system is mounted there"));
        }
        if visit == Visit::Enter && node.depth > MAX_DEPTH {
            return Err(io::Error::other(format!(
                "more than {MAX_DEPTH} directories deep"
            )));
        }
        visitor(node, visit)
    };
    root.walk(Path::new("/"), &mut checked).map(drop)
}

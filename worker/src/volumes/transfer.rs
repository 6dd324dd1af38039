//! Copies a volume to another node in passes, each of which sends only what has changed, and to and from tar
//! archives.

mod backup;
#[cfg(test)]
mod backup_tests;
pub(crate) mod blocks;
mod old_copy;
mod pax;
pub(crate) mod read;
mod restore;
#[cfg(test)]
mod tests;
mod tree;
pub(crate) mod write;

use std::io;

pub use backup::BackupSummary;

/// Files are compared and sent in blocks of this size.
const BLOCK: u64 = 256 << 10;

/// The error of one side of a transfer when the other has stopped.
pub(crate) fn interrupted() -> io::Error {
    io::Error::new(
        io::ErrorKind::ConnectionAborted,
        "the transfer was interrupted",
    )
}

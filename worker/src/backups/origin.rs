//! Marks data at its first backup, so that the backups of a volume that started again empty can be told from those of the
//! data that was lost.
//!
//! The mark is an extended attribute of the source's top directory. Moves and restores carry it along, a new volume lacks
//! it, and only a container with `CAP_SYS_ADMIN` sees it.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::XattrFlags;

use crate::volumes::transfer::ORIGIN_ATTRIBUTE;

/// Marks a source that has no mark yet.
pub(super) fn mark(path: &Path, time_ms: u64) {
    // Opening a FIFO would block.
    if read(path).is_some() || !(path.is_dir() || path.is_file()) {
        return;
    }
    let write = || -> io::Result<()> {
        let (file, value) = (File::open(path)?, time_ms.to_string());
        rustix::fs::fsetxattr(
            &file,
            ORIGIN_ATTRIBUTE,
            value.as_bytes(),
            XattrFlags::empty(),
        )?;
        file.sync_all()
    };
    // NFS has no such attributes, but its data is not lost with a node either.
    if let Err(error) = write() {
        tracing::debug!(path = %path.display(), %error, "cannot mark the source of a backup");
    }
}

/// Returns the time in the mark of a source or of its copy.
pub(super) fn read(path: &Path) -> Option<u64> {
    let mut value = [0_u8; 20];
    let length = rustix::fs::getxattr(path, ORIGIN_ATTRIBUTE, &mut value[..]).ok()?;
    str::from_utf8(value.get(..length)?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_mark_stays() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(read(directory.path()), None);
        mark(directory.path(), u64::MAX);
        mark(directory.path(), 7);
        assert_eq!(read(directory.path()), Some(u64::MAX));
    }
}

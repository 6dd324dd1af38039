//! Marks data at its first backup, so that the backups of a volume that started again empty can be told from those of the
//! data that was lost.
//!
//! The mark is an extended attribute of the source's top directory. Moves and restores carry it along, a new volume lacks
//! it, and only a container with `CAP_SYS_ADMIN` sees it. Data that cannot have the mark, as on NFS, is known by
//! the identity of its top directory.

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

use rustix::fs::XattrFlags;
use xxhash_rust::xxh3::xxh3_64;

use crate::volumes::transfer::ORIGIN_ATTRIBUTE;
use crate::volumes::transfer::mirror::file_handle;

/// The lowest identity. It is above every time in a mark, and twice as much is still exact as a JSON number.
const FIRST_IDENTITY: u64 = 1 << 52;
/// The type of FUSE file systems, most of which give a file another handle each time they are mounted.
const FUSE: u32 = 0x6573_5546;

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

/// Returns the origin of a source without a mark. All nodes that share it get the same, until it is created anew.
pub(super) fn identity(path: &Path) -> Option<u64> {
    let about = path.metadata().ok()?;
    // Opening a FIFO would block.
    if !(about.is_dir() || about.is_file()) {
        return None;
    }
    let file = File::open(path).ok()?;
    let is_fuse = u32::try_from(rustix::fs::fstatfs(&file).ok()?.f_type) == Ok(FUSE);

    // NFS has handles, and SMB has creation times.
    let hash = match file_handle(&file) {
        Ok(handle) if !is_fuse => xxh3_64(&handle),
        _ => {
            let created = about.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
            xxh3_64(&created.as_nanos().to_be_bytes())
        }
    };
    Some(FIRST_IDENTITY + hash % FIRST_IDENTITY)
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

    #[test]
    fn a_directory_keeps_its_identity_until_it_is_created_anew() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("rows");
        std::fs::create_dir(&path).unwrap();
        let first = identity(&path).unwrap();
        std::fs::write(path.join("row"), "1").unwrap();
        assert_eq!(identity(&path), Some(first));

        std::fs::remove_dir_all(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        assert_ne!(identity(&path).unwrap(), first);
    }
}

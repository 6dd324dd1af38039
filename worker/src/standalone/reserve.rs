//! A spare file through which a record is replaced on a full disk.
//!
//! The new content goes into the blocks of the spare file, which then changes places with the record. So no block is
//! freed that another writer could take, and the old record is the next spare file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::fs::{FlockOperation, RenameFlags, flock, renameat_with};

/// It is no container's ID, so readers of the directory skip it.
const NAME: &str = "reserve";
/// Enough for a record with a large environment.
const BYTES: usize = 64 << 10;

/// Returns whether a write has failed for lack of space.
pub(super) fn is_needed(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded)
}

fn open(directory: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).mode(0o600);
    options.open(directory.join(NAME))
}

/// Creates the spare file, or clears it and lets it grow to its size as far as the disk allows. Blocks.
pub(super) fn create(directory: &Path) {
    let size = fs::metadata(directory.join(NAME)).map_or(0, |about| about.len());
    let zeros = vec![0; usize::try_from(size).unwrap_or(0).max(BYTES)];
    if let Err(error) = open(directory).and_then(|mut file| file.write_all(&zeros)) {
        tracing::debug!(%error, "cannot reserve space for the records of containers");
    }
}

/// Replaces the existing file `name` of a directory, atomically and durably. Blocks.
pub(super) fn replace(directory: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let locked = File::open(directory)?;
    flock(&locked, FlockOperation::LockExclusive)?;
    let mut spare = open(directory)?;
    spare.write_all(bytes)?;
    spare.set_len(bytes.len() as u64)?;
    spare.sync_all()?;
    renameat_with(&locked, NAME, &locked, name, RenameFlags::EXCHANGE)?;
    locked.sync_all()?;
    create(directory);
    Ok(())
}

#[cfg(test)]
mod tests {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};

    use super::*;

    #[test]
    fn a_record_is_replaced_again_and_again_on_a_full_disk() {
        let directory = tempfile::tempdir().unwrap();
        let (disk, kind) = (directory.path(), Some("tmpfs"));
        mount(kind, disk, kind, MsFlags::empty(), Some("size=1m")).unwrap();
        fs::write(disk.join("record"), "running").unwrap();
        create(disk);
        let rounds = ["stopped", "stopped again", "exited"].map(|text| {
            let full = fs::write(disk.join(text), vec![1; 2 << 20]);
            let replaced = replace(disk, "record", text.as_bytes());
            let stored = fs::read_to_string(disk.join("record")).unwrap_or_default();
            full.is_err_and(|it| is_needed(&it)) && replaced.is_ok() && stored == text
        });
        umount2(disk, MntFlags::MNT_DETACH).unwrap();
        assert_eq!(rounds, [true; 3]);
    }
}

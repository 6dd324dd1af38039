//! Notices the writers that no freeze stops, such as the other machines that mount a share.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;

use rustix::fs::{AtFlags, StatxFlags};
use rustix::io::Errno;
use skep_fs::walk::Visit;

use crate::volumes::transfer::mirror::{self, Interrupt};

/// Returns a value that changes with each write to a tree. It reads no content.
pub(super) fn fingerprint(top: &Path, interrupt: &Interrupt<'_>) -> io::Result<u64> {
    let mut sum = 0_u64;
    mirror::open_tree(top)?.walk(top, &mut |node, visit| {
        interrupt()?;
        if visit == Visit::Leave || mirror::is_left_out(node) {
            return Ok(());
        }

        // The client of a share would answer from its cache, which may be a minute old.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let about = match rustix::fs::statx(&node.handle, "", flags, StatxFlags::BASIC_STATS) {
            // Another machine has removed it, which changes its directory.
            Err(Errno::STALE | Errno::NOENT) => return Ok(()),
            about => about?,
        };
        let times = [about.stx_mtime, about.stx_ctime].map(|time| (time.tv_sec, time.tv_nsec));
        let mut hasher = DefaultHasher::new();
        (&node.path, about.stx_size, times).hash(&mut hasher);
        sum = sum.wrapping_add(hasher.finish());
        Ok(())
    })?;
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use std::fs;

    #[test]
    fn writes_change_the_fingerprint_and_reads_do_not() {
        let top = tempfile::tempdir().unwrap();
        let now = || super::fingerprint(top.path(), &|| Ok(())).unwrap();
        let [file, other] = ["sub/file", "sub/other"].map(|name| top.path().join(name));
        fs::create_dir(top.path().join("sub")).unwrap();

        let changes: [&dyn Fn() -> std::io::Result<()>; 4] = [
            &|| fs::write(&file, "1"),
            &|| fs::write(&file, "12"),
            &|| fs::rename(&file, &other),
            &|| fs::remove_file(&other),
        ];
        for change in changes {
            let before = now();
            change().unwrap();
            let after = now();
            assert_ne!(after, before);

            drop(fs::read(&file));
            assert_eq!(now(), after);
        }
    }
}

//! Fills the file system of this node's data root for as long as the filler exists.
//!
//! The file is anonymous (`O_TMPFILE`), so the kernel frees it however the daemon exits.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::{self, FallocateFlags, Mode, OFlags};
use rustix::io::Errno;
use skep_proto::drill::Fill;

/// The host's root file system.
const SYSTEM: &str = "/";
/// Bytes allocated at once; a cancelled drill stops between two allocations.
const CHUNK_BYTES: u64 = 1 << 30;
/// Number of allocations before the caller gets to check its timer.
const CHUNKS_PER_CALL: usize = 16;
/// The smallest allocation worth trying: one block.
const MIN_CHUNK_BYTES: u64 = 4 << 10;

/// Keeps a file system full; dropping it frees the space.
pub(crate) struct Filler {
    file: File,
    length: u64,
    reserve: u64,
}

/// The result of one round of filling.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Filled {
    /// No space is left to allocate.
    Whole,
    /// There may be more free space.
    Partly,
}

impl Filler {
    /// Creates an empty anonymous file below `data_root`.
    ///
    /// # Errors
    /// Fails if that is on the root file system and this was not allowed, or if the file cannot be created.
    pub(crate) fn open(data_root: &Path, fill: Fill) -> Result<Self, String> {
        let shown = data_root.display();
        let device = |path: &Path| {
            let found = std::fs::metadata(path).map(|it| it.dev());
            found.map_err(|error| format!("cannot stat {}: {error}", path.display()))
        };
        if !fill.shared && device(data_root)? == device(Path::new(SYSTEM))? {
            return Err(format!(
                "{shown} is on the root file system, which would be filled too: give skep's data its own file \
                 system, or allow it with --allow-shared and a --reserve"
            ));
        }
        let flags = OFlags::TMPFILE | OFlags::RDWR | OFlags::CLOEXEC;
        let file = fs::open(data_root, flags, Mode::RUSR | Mode::WUSR)
            .map_err(|error| format!("cannot create an anonymous file in {shown}: {error}"))?;
        Ok(Self {
            file: File::from(file),
            length: 0,
            reserve: fill.reserve,
        })
    }

    /// Allocates some or all of the free space, except the reserve. Blocks.
    ///
    /// # Errors
    /// Fails if the file system cannot allocate space this way.
    pub(crate) fn fill(&mut self) -> io::Result<Filled> {
        for _ in 0..CHUNKS_PER_CALL {
            if !self.piece()? {
                return Ok(Filled::Whole);
            }
        }
        Ok(Filled::Partly)
    }

    /// Allocates one more chunk. Returns `false` if no space is left.
    fn piece(&mut self) -> io::Result<bool> {
        let mut wanted = self.free()?.saturating_sub(self.reserve).min(CHUNK_BYTES);
        while wanted >= MIN_CHUNK_BYTES {
            match fs::fallocate(&self.file, FallocateFlags::empty(), self.length, wanted) {
                Ok(()) => {
                    self.length = self.length.saturating_add(wanted);
                    return Ok(true);
                }
                // The file system's metadata overhead is unknown, so retry with half the size.
                Err(Errno::NOSPC | Errno::DQUOT | Errno::FBIG) => wanted /= 2,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(false)
    }

    /// Returns the free bytes available to this daemon, which runs as root.
    fn free(&self) -> io::Result<u64> {
        let at = fs::fstatvfs(&self.file)?;
        Ok(at.f_bfree.saturating_mul(at.f_frsize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(reserve: u64, shared: bool) -> Fill {
        Fill { reserve, shared }
    }

    #[test]
    fn a_dedicated_file_system_is_filled_to_the_reserve_and_released() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().to_owned();
        // In a mount namespace of its own, which goes with the thread.
        let filled = std::thread::spawn(move || filled(&path));
        filled.join().unwrap();
    }

    fn filled(path: &Path) {
        use nix::mount::{MsFlags, mount};
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).unwrap();
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        mount(None::<&str>, "/", None::<&str>, private, None::<&str>).unwrap();
        let (kind, size) = (Some("tmpfs"), Some("size=16m"));
        mount(kind, path, kind, MsFlags::empty(), size).unwrap();
        let free = || {
            let at = fs::statvfs(path).unwrap();
            at.f_bfree * at.f_frsize
        };
        let before = free();
        let mut filler = Filler::open(path, fill(1 << 20, false)).unwrap();
        assert_eq!(free(), before, "nothing is taken yet");
        assert_eq!(filler.fill().unwrap(), Filled::Whole);
        assert!(free() <= (1 << 20) + MIN_CHUNK_BYTES, "{} are free", free());
        assert!(free() >= (1 << 20) - MIN_CHUNK_BYTES, "{} are free", free());
        assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);
        drop(filler);
        assert_eq!(free(), before);
    }

    #[test]
    fn the_root_file_system_is_not_filled_unless_allowed() {
        let refused = Filler::open(Path::new(SYSTEM), fill(0, false));
        let refused = refused.err().unwrap();
        assert!(refused.contains("--allow-shared"), "{refused}");

        // The file is anonymous, and the reserve leaves it nothing to allocate.
        let mut shared = Filler::open(Path::new(SYSTEM), fill(u64::MAX, true)).unwrap();
        assert_eq!(shared.fill().unwrap(), Filled::Whole);
        assert_eq!(shared.length, 0);
    }
}

//! Removes directory trees that containers and images wrote.
//!
//! Such a tree can have any depth, so nothing here recurses, builds a path or keeps a descriptor for each level, all of
//! which [`std::fs::remove_dir_all`] does. No link is followed and no mount is entered.

use std::ffi::{CStr, CString, OsStr};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{AtFlags, Dev, Dir, Mode, OFlags, fstat, unlinkat};
use rustix::io::Errno;

use crate::system;
use crate::system::DIRECTORY;

/// A directory between the top of the tree and the one that is open.
struct Level {
    /// Device and inode number, to check that `..` leads back here.
    identity: (Dev, u64),
    /// Subdirectories that are not empty yet. The last one is being worked on.
    pending: Vec<CString>,
}

/// Removes a file, or a directory with all that is in it. That it is missing is no error.
///
/// # Errors
/// The first one; everything else is removed all the same. A mount point cannot be removed.
pub fn remove(path: &Path) -> io::Result<()> {
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let flags = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = match rustix::fs::open(Path::new(".").join(parent), flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(()),
        other => other?,
    };
    remove_at(parent, name)
}

/// Like [`remove`], for a name in an open directory.
///
/// # Errors
/// As for [`remove`].
pub fn remove_at(parent: impl AsFd, name: &OsStr) -> io::Result<()> {
    let name = CString::new(name.as_bytes())?;
    let mut removal = Removal { failure: None };
    if removal.remove_entry(parent.as_fd(), &name) {
        removal.remove_below(parent.as_fd().try_clone_to_owned()?, name)?;
    }
    removal.failure.map_or(Ok(()), |errno| Err(errno.into()))
}

struct Removal {
    failure: Option<Errno>,
}

impl Removal {
    fn remove_below(&mut self, mut open: OwnedFd, name: CString) -> io::Result<()> {
        let mut levels = vec![Level {
            identity: identity(&open)?,
            pending: vec![name],
        }];
        while let Some(level) = levels.last_mut() {
            if let Some(name) = level.pending.last() {
                match self.enter(&open, name) {
                    Ok((inner, level)) => {
                        open = inner;
                        levels.push(level);
                    }
                    Err(errno) => {
                        self.note(Err(errno));
                        level.pending.pop();
                    }
                }
                continue;
            }
            levels.pop();
            let Some(outer) = levels.last_mut() else {
                break;
            };
            open = rustix::fs::openat(&open, c"..", DIRECTORY, Mode::empty())?;
            if identity(&open)? != outer.identity {
                return Err(io::Error::other("a directory was moved during its removal"));
            }
            if let Some(name) = outer.pending.pop() {
                self.note(unlinkat(&open, &name, AtFlags::REMOVEDIR));
            }
        }
        Ok(())
    }

    /// Opens a subdirectory and removes all of its entries but the directories that are not empty.
    fn enter(&mut self, outer: &OwnedFd, name: &CStr) -> Result<(OwnedFd, Level), Errno> {
        let open = system::subdirectory(outer, name)?;
        let mut pending = Vec::new();
        for entry in Dir::read_from(&open)? {
            let entry = entry?;
            let name = entry.file_name();
            if name != c"." && name != c".." && self.remove_entry(open.as_fd(), name) {
                pending.push(name.to_owned());
            }
        }
        let identity = identity(&open)?;
        Ok((open, Level { identity, pending }))
    }

    /// Removes a file or an empty directory. True for a directory that has to be emptied first.
    fn remove_entry(&mut self, directory: BorrowedFd<'_>, name: &CStr) -> bool {
        let removed = match unlinkat(directory, name, AtFlags::empty()) {
            Err(system::IS_DIRECTORY) => unlinkat(directory, name, AtFlags::REMOVEDIR),
            other => other,
        };
        let full = matches!(removed, Err(Errno::NOTEMPTY | Errno::EXIST));
        if !full {
            self.note(removed);
        }
        full
    }

    fn note(&mut self, result: Result<(), Errno>) {
        let failure = result.err().filter(|errno| *errno != Errno::NOENT);
        self.failure = self.failure.or(failure);
    }
}

fn identity(directory: impl AsFd) -> Result<(Dev, u64), Errno> {
    fstat(directory).map(|stat| (stat.st_dev, stat.st_ino))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use rustix::fs::{FileType, mkdirat, mknodat, openat};

    use super::*;

    fn mount_tmpfs(at: &Path) {
        let tmpfs = Some("tmpfs");
        mount(tmpfs, at, tmpfs, MsFlags::empty(), None::<&str>).unwrap();
    }

    #[test]
    fn removes_a_tree_deeper_than_any_stack_path_or_descriptor_limit() {
        let directory = tempfile::tempdir().unwrap();
        mount_tmpfs(directory.path());
        let top = directory.path().join("top");
        fs::create_dir(&top).unwrap();
        let mut open = rustix::fs::open(&top, DIRECTORY, Mode::empty()).unwrap();
        for _ in 0..30_000 {
            mknodat(&open, "fifo", FileType::Fifo, Mode::RUSR, 0).unwrap();
            mkdirat(&open, "d", Mode::RWXU).unwrap();
            open = openat(&open, "d", DIRECTORY, Mode::empty()).unwrap();
        }
        drop(open);
        let removed = remove(&top);
        let left = top.exists();
        umount2(directory.path(), MntFlags::MNT_DETACH).unwrap();
        removed.unwrap();
        assert!(!left);
    }

    #[test]
    fn follows_no_link_and_enters_no_mount() {
        let directory = tempfile::tempdir().unwrap();
        let [top, outside] = ["top", "outside"].map(|name| directory.path().join(name));
        let mounted = top.join("a/mounted");
        for made in [&mounted, &top.join("b/c"), &outside] {
            fs::create_dir_all(made).unwrap();
        }
        mount_tmpfs(&mounted);
        for kept in [&mounted, &outside] {
            fs::write(kept.join("kept"), "").unwrap();
        }
        symlink(&outside, top.join("b/out")).unwrap();
        symlink("loop", top.join("b/loop")).unwrap();
        let refused = remove(&top);
        let kept = [&mounted, &outside].map(|it| it.join("kept").exists());
        umount2(&mounted, MntFlags::MNT_DETACH).unwrap();
        assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::EBUSY));
        assert_eq!(kept, [true, true]);
        assert!(!top.join("b").exists(), "the rest is removed");
        remove(&top).unwrap();
        remove(&top).unwrap();
        assert!(!top.exists() && outside.join("kept").exists());
    }
}

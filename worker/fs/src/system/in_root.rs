//! Resolves a path inside a root without the kernel's help, one name at a time.

use std::ffi::{OsStr, OsString};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Mode, openat, readlinkat};
use rustix::io::Errno;

use super::{DIRECTORY, MAX_LINKS};

/// Opens a directory as if `root` were `/`.
pub(crate) fn directory_in_root(root: &OwnedFd, path: &Path) -> Result<OwnedFd, Errno> {
    let mut pending = Vec::from_iter(path.iter().rev().map(OsString::from));
    let mut entered: Vec<OwnedFd> = Vec::new();
    let mut links = 0;

    while let Some(name) = pending.pop() {
        let current = entered.last().unwrap_or(root);
        if name == "/" {
            entered.clear();
        } else if name == ".." {
            entered.pop();
        } else if let Ok(target) = readlinkat(current, &name, Vec::new()) {
            links += 1;
            if links > MAX_LINKS {
                return Err(Errno::LOOP);
            }
            let target = Path::new(OsStr::from_bytes(target.as_bytes()));
            pending.extend(target.iter().rev().map(OsString::from));
        } else if name != "." {
            // This fails if the name has become a link since.
            entered.push(openat(current, &name, DIRECTORY, Mode::empty())?);
        }
    }
    openat(
        entered.last().unwrap_or(root),
        ".",
        DIRECTORY,
        Mode::empty(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_resolved_as_by_the_kernel() {
        let top = tempfile::tempdir().unwrap();
        let root = top.path().join("root");
        std::fs::create_dir_all(root.join("a/b")).unwrap();
        std::fs::write(root.join("file"), "").unwrap();
        for (link, target) in [
            ("up", "../.."),
            ("a/top", "/"),
            ("deep", "./a/b"),
            ("loop", "loop"),
        ] {
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }

        let root = OwnedFd::from(std::fs::File::open(root).unwrap());
        let inode = |opened: OwnedFd| rustix::fs::fstat(opened).unwrap().st_ino;
        let names = [
            "", ".", "..", "a", "b", "file", "up", "top", "deep", "loop", "root",
        ];
        for first in names {
            for second in names {
                for third in names {
                    let path = format!("{first}/{second}/{third}");
                    let expected = crate::system::directory_in_root(&root, path.as_ref());
                    assert_eq!(
                        directory_in_root(&root, path.as_ref()).map(inode),
                        expected.map(inode),
                        "{path}"
                    );
                }
            }
        }
    }
}

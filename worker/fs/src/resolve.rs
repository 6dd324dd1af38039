//! Opens paths that must stay inside a directory.

use std::os::fd::{AsFd, OwnedFd};

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::path::Arg;

const ATTEMPTS: usize = 1024;

/// Like [`rustix::fs::openat2`], but repeats the call on `EAGAIN`. The kernel returns that for a path with `..`, also
/// in a link, if anything on the machine was renamed or mounted during the lookup.
///
/// # Errors
/// As for `openat2`.
pub fn openat2(
    directory: impl AsFd,
    path: impl Arg,
    flags: OFlags,
    mode: Mode,
    resolve: ResolveFlags,
) -> Result<OwnedFd, Errno> {
    path.into_with_c_str(|path| {
        let open = || rustix::fs::openat2(directory.as_fd(), path, flags, mode, resolve);
        let mut attempts = std::iter::repeat_with(open).take(ATTEMPTS);
        let settled = attempts.find(|opened| !matches!(opened, Err(Errno::AGAIN)));
        settled.unwrap_or(Err(Errno::AGAIN))
    })
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn a_rename_elsewhere_fails_no_lookup() {
        let dir = tempfile::tempdir().unwrap();
        let [inner, one, two] = ["inner", "one", "two"].map(|name| dir.path().join(name));
        fs::create_dir(inner).unwrap();
        fs::write(&one, "").unwrap();
        let (root, done) = (File::open(dir.path()).unwrap(), AtomicBool::new(false));
        let open = |_| {
            openat2(
                &root,
                "inner/../inner/..",
                OFlags::PATH,
                Mode::empty(),
                ResolveFlags::IN_ROOT,
            )
        };
        let failed = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    fs::rename(&one, &two).unwrap();
                    fs::rename(&two, &one).unwrap();
                }
            });
            let failed = (0..50_000).map(open).find_map(Result::err);
            done.store(true, Ordering::Relaxed);
            failed
        });
        assert_eq!(failed, None);
    }
}

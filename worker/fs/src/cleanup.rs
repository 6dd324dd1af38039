//! Removes leftover files in the background, so that neither their size nor a failure holds up the daemon.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use skep_proto::backoff::Backoff;

/// How long the caller waits for the first attempt. Most leftovers are gone by then.
const WAIT: Duration = Duration::from_secs(1);
/// What cannot be removed, such as an immutable file, is logged every five minutes.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));

/// Removes each path with `remove` on a thread of its own, which logs failures and retries until it succeeds. The paths must
/// never be used again. What is left when the daemon ends is found at its next start.
pub fn start(mut paths: Vec<PathBuf>, remove: fn(&Path) -> io::Result<()>) {
    if paths.is_empty() {
        return;
    }
    let (attempted, first_attempt) = mpsc::channel();
    let work = move || {
        let mut backoff = BACKOFF;
        loop {
            paths.retain(|path| {
                let failure = remove(path).err();
                let failure = failure.inspect(|error| {
                    tracing::warn!(path = %path.display(), %error, "cannot remove leftover files; retrying");
                });
                failure.is_some()
            });
            // The caller may have stopped waiting.
            let _ = attempted.send(());
            if paths.is_empty() {
                return;
            }
            thread::park_timeout(backoff.next_delay());
        }
    };
    match thread::Builder::new()
        .name("skep-cleanup".into())
        .spawn(work)
    {
        Ok(_) => {
            let _ = first_attempt.recv_timeout(WAIT);
        }
        Err(error) => tracing::warn!(%error, "leftover files stay until the next start"),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Instant;

    use super::*;

    #[test]
    fn a_failed_removal_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let left = directory.path().join("left");
        fs::create_dir_all(left.join("obstacle")).unwrap();
        start(vec![left.clone()], |path| fs::remove_dir(path));
        assert!(left.exists());
        fs::remove_dir(left.join("obstacle")).unwrap();
        let deadline = Instant::now() + Duration::from_secs(30);
        while left.exists() {
            assert!(Instant::now() < deadline, "it was not retried");
            thread::park_timeout(Duration::from_millis(20));
        }
    }
}

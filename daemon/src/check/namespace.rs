//! Runs a probe in its own namespaces.

use std::io;

use nix::sched::{CloneFlags, unshare};

/// Runs `work` on a new thread in new namespaces, which are destroyed when the thread exits.
pub(super) fn in_namespaces<T: Send>(
    flags: CloneFlags,
    work: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new()
            .name("check".to_owned())
            .spawn_scoped(scope, || {
                unshare(flags)?;
                work()
            })?;
        let ended_early = |_| io::Error::other("the probe thread panicked");
        thread.join().map_err(ended_early)?
    })
}

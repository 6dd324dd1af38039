//! The threads for netlink requests that wait in the kernel.
//!
//! The runtime's own pool starts a thread whenever none is idle at that instant, which on a busy machine adds dozens.

use std::io;
use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

/// The number of containers whose rules change at once, and one for a dump meanwhile.
const THREADS: usize = super::CONCURRENCY + 1;

static POOL: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_current_thread()
        .max_blocking_threads(THREADS)
        .thread_name("netlink")
        .build()
});

/// Runs work that uses only open sockets, and so does not depend on its thread's namespace.
pub(super) async fn run<T, F>(work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    let pool = POOL.as_ref().map_err(io::Error::kind)?;
    // Boxed, so that callers with the same result share one instance of the task.
    let work: Box<dyn FnOnce() -> io::Result<T> + Send> = Box::new(work);
    pool.spawn_blocking(work).await.map_err(io::Error::other)?
}

//! Creates, pins, opens and enters network namespaces.
//!
//! No other work may run in the wrong namespace. Work that blocks gets a thread that exits afterwards; other work
//! enters and leaves the namespace within one synchronous call.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::stat::fstat;
use nix::unistd::{getpid, gettid};
use tokio::sync::{Semaphore, oneshot};

/// The network namespace of the thread that opens this path.
const OWN: &str = "/proc/thread-self/ns/net";

/// The namespace the calling thread is in.
pub(super) fn current() -> io::Result<OwnedFd> {
    Ok(File::open(OWN)?.into())
}

/// Counts the TCP sockets in the calling thread's namespace. Listing them would scan those of all namespaces.
pub(super) fn tcp_sockets() -> io::Result<usize> {
    let mut text = fs::read_to_string("/proc/thread-self/net/sockstat")?;
    // A kernel without IPv6 has no such file.
    text += &fs::read_to_string("/proc/thread-self/net/sockstat6").unwrap_or_default();
    let counts = text.lines().filter_map(|line| {
        let rest = line.strip_prefix("TCP")?.split_once(" inuse ")?.1;
        rest.split_whitespace().next()?.parse::<usize>().ok()
    });
    Ok(counts.sum())
}

/// Opens a pinned namespace.
pub(super) fn open(path: &Path) -> io::Result<OwnedFd> {
    Ok(File::open(path)?.into())
}

/// Runs `work` on a dedicated thread inside a namespace.
pub(super) async fn inside<T, F>(ns: Arc<OwnedFd>, work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    on_thread(move || {
        setns(ns.as_fd(), CloneFlags::CLONE_NEWNET)?;
        work()
    })
    .await
}

/// Like [`inside`] for work that never blocks, on the calling thread. Starting a thread takes longer than such work.
pub(super) async fn inside_nonblocking<T, F>(ns: Arc<OwnedFd>, work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    tokio::task::coop::consume_budget().await;
    let own = current()?;
    let (now, wanted) = (fstat(own.as_fd())?, fstat(ns.as_fd())?);
    if (now.st_dev, now.st_ino) == (wanted.st_dev, wanted.st_ino) {
        return work();
    }
    // `/proc/self/net` shows every thread the namespace of the main thread.
    if gettid() == getpid() {
        return inside(ns, work).await;
    }
    setns(ns.as_fd(), CloneFlags::CLONE_NEWNET)?;
    let _back = ReturnTo(own);
    work()
}

/// Returns the calling thread to a namespace when dropped, also after a panic.
struct ReturnTo(OwnedFd);

impl Drop for ReturnTo {
    fn drop(&mut self) {
        if let Err(error) = setns(self.0.as_fd(), CloneFlags::CLONE_NEWNET) {
            // The thread would open the daemon's sockets in a container. Containers survive the restart.
            tracing::error!(%error, "cannot return to the node's network namespace");
            std::process::abort();
        }
    }
}

/// Creates a namespace and pins it at `path`, reusing an unpinned file left there by a crash.
pub(super) async fn make(path: PathBuf) -> io::Result<()> {
    // The kernel does much of this under one lock, so more threads would only wait.
    static CREATING: Semaphore = Semaphore::const_new(2);
    let _turn = CREATING.acquire().await;
    on_thread(move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        bind(Path::new(OWN), &path)
    })
    .await
}

/// Pins the namespace of `fd` at `path`.
pub(super) async fn pin(fd: OwnedFd, path: PathBuf) -> io::Result<()> {
    inside(Arc::new(fd), move || bind(Path::new(OWN), &path)).await
}

/// Returns whether `path` is a pinned namespace rather than a plain file.
pub(super) fn is_pinned(path: &Path) -> bool {
    nix::sys::statfs::statfs(path)
        .is_ok_and(|at| at.filesystem_type() == nix::sys::statfs::NSFS_MAGIC)
}

/// Unpins a namespace. Succeeds if the path does not exist.
pub(super) fn unpin(path: &Path) -> io::Result<()> {
    if is_pinned(path) {
        umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW)?;
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

fn bind(from: &Path, path: &Path) -> io::Result<()> {
    OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    mount(
        Some(from),
        path,
        None::<&str>,
        MsFlags::MS_BIND,
        None::<&str>,
    )?;
    Ok(())
}

async fn on_thread<T, F>(work: F) -> io::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> io::Result<T> + Send + 'static,
{
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("netns".to_owned())
        .stack_size(256 * 1024)
        .spawn(move || {
            // Sending fails only if the caller was cancelled.
            drop(sender.send(work()));
        })?;
    receiver
        .await
        .map_err(|_| io::Error::other("the thread inside the namespace ended early"))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nonblocking_work_in_the_current_namespace_starts_no_thread() {
        let ns = Arc::new(current().unwrap());
        let thread = inside_nonblocking(ns, || Ok(std::thread::current().id()));
        assert_eq!(thread.await.unwrap(), std::thread::current().id());
    }

    #[tokio::test]
    async fn a_thread_returns_from_a_namespace_even_after_a_panic() {
        let inode = |ns: &OwnedFd| fstat(ns).unwrap().st_ino;
        let create = || unshare(CloneFlags::CLONE_NEWNET).map_err(io::Error::from);
        let other = on_thread(move || create().and_then(|()| current())).await;
        let (own, other) = (current().unwrap(), Arc::new(other.unwrap()));
        let seen = inside_nonblocking(Arc::clone(&other), current).await;
        assert_eq!(inode(&seen.unwrap()), inode(&other));
        assert_eq!(inode(&current().unwrap()), inode(&own));

        let fail = || -> io::Result<()> { panic!("in the namespace") };
        let failed = tokio::spawn(inside_nonblocking(other, fail)).await;
        assert!(failed.unwrap_err().is_panic());
        assert_eq!(inode(&current().unwrap()), inode(&own));
    }
}

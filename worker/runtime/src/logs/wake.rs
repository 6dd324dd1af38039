//! Wakes a follower when something in the directory of a log changes.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};

/// An inotify watch on a directory, if the kernel grants one: root is usually limited to 128 instances, shared with
/// programs in its containers (inotify(7)).
pub struct DirWatch(Option<OwnedFd>);

impl DirWatch {
    /// Watches a directory.
    pub fn new(directory: &Path) -> Self {
        Self(watch(directory).ok())
    }

    /// Waits up to `max` for a change since the last call. Without a watch it sleeps for `max`.
    pub fn wait(&mut self, max: Duration) -> io::Result<()> {
        let timeout = Timespec::try_from(max).map_err(io::Error::other)?;
        let Some(watch) = &self.0 else {
            poll(&mut [], Some(&timeout))?;
            return Ok(());
        };
        poll(&mut [PollFd::new(watch, PollFlags::IN)], Some(&timeout))?;
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = Reader::new(watch, &mut buffer);
        while events.next().is_ok() {}
        Ok(())
    }
}

fn watch(directory: &Path) -> io::Result<OwnedFd> {
    let watch = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let flags = WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO;
    inotify::add_watch(&watch, directory, flags)?;
    Ok(watch)
}

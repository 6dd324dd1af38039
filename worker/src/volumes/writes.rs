//! Finds out whether a task has written to a volume or a bind mount. One that has not holds up no failover.
//!
//! The change times of the files tell, so the result outlasts the daemon. inotify only says when to rescan: the first write
//! has to reach the managers before the node can fail. Whatever cannot be examined counts as written to.

use std::collections::HashMap;
use std::fs::{self, Metadata};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, Reader, WatchFlags};
use skep_proto::backup::is_bind;
use skep_proto::spec::VolumeUse;
use tokio::sync::Notify;

use super::Volumes;
use super::driver::{LOCAL_TYPES, STATFS_TIMEOUT, deadline};

/// A larger tree would take too long to examine again and again.
const MAX_ENTRIES: usize = 5000;
/// Each takes one of the user's inotify watches, of which there may be only 8192.
const MAX_DIRECTORIES: usize = 500;
/// How soon the thread that reads the events notices that it is no longer needed.
const IDLE_CHECK: Timespec = Timespec {
    tv_sec: 60,
    tv_nsec: 0,
};

/// The inotify instance of all tasks, created at its first use. A user may have only 128, and containers share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Watches(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    instance: Option<Arc<OwnedFd>>,
    /// By watch descriptor.
    waiting: HashMap<i32, Vec<Weak<Notify>>>,
}

impl Watches {
    /// Notifies `wake` at the next change of a file, or in a directory.
    fn add(&self, path: &Path, wake: &Arc<Notify>) -> io::Result<()> {
        let mut table = self.0.lock();
        let instance = match &table.instance {
            Some(instance) => instance.clone(),
            None => table.instance.insert(self.start()?).clone(),
        };

        let changes = WatchFlags::MODIFY
            | WatchFlags::CREATE
            | WatchFlags::MOVED_TO
            | WatchFlags::CLOSE_WRITE;
        let watch = inotify::add_watch(&*instance, path, changes | WatchFlags::ONESHOT)?;
        let waiting = table.waiting.entry(watch).or_default();
        waiting.retain(|other| {
            other
                .upgrade()
                .is_some_and(|other| !Arc::ptr_eq(&other, wake))
        });
        waiting.push(Arc::downgrade(wake));
        Ok(())
    }

    fn start(&self) -> io::Result<Arc<OwnedFd>> {
        let instance = Arc::new(inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?);
        let events = instance.clone();
        let table = Arc::downgrade(&self.0);
        let thread = std::thread::Builder::new().name("writes".to_owned());
        thread.spawn(move || pass_on_events(&events, &table))?;
        Ok(instance)
    }

    /// Whether no entry at or below `top` has changed after a time.
    fn is_unchanged(&self, top: &Path, since_ms: u64, wake: &Arc<Notify>) -> io::Result<bool> {
        let is_newer = |about: &Metadata| {
            let changed_ms =
                i128::from(about.ctime()) * 1000 + i128::from(about.ctime_nsec()) / 1_000_000;
            // A socket, a FIFO or a device holds no data.
            changed_ms > since_ms.into()
                && (about.is_file() || about.is_dir() || about.is_symlink())
        };
        let about = top.metadata()?;
        if !(about.is_file() || about.is_dir()) {
            return Ok(true);
        }
        let kind = u32::try_from(rustix::fs::statfs(top)?.f_type);
        if !kind.is_ok_and(|kind| LOCAL_TYPES.contains(&kind)) {
            return Ok(false);
        }
        if about.is_file() {
            self.add(top, wake)?;
            return Ok(!is_newer(&top.metadata()?));
        }

        // The top itself does not count: many images set its owner at each start.
        let mut pending = vec![top.to_owned()];
        let mut directories = 0;
        let mut entries = 0;
        while let Some(directory) = pending.pop() {
            self.add(&directory, wake)?;
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let about = entry.metadata()?;
                entries += 1;
                directories += usize::from(about.is_dir());
                if is_newer(&about) || entries > MAX_ENTRIES || directories > MAX_DIRECTORIES {
                    return Ok(false);
                }
                pending.extend(about.is_dir().then(|| entry.path()));
            }
        }
        Ok(true)
    }
}

fn pass_on_events(instance: &OwnedFd, table: &Weak<Mutex<Table>>) {
    let mut buffer = [MaybeUninit::uninit(); 4096];
    loop {
        // After an error, the loop finds no event and waits again.
        let _ = poll(
            &mut [PollFd::new(instance, PollFlags::IN)],
            Some(&IDLE_CHECK),
        );
        let Some(table) = table.upgrade() else {
            return;
        };

        let mut events = Reader::new(instance, &mut buffer);
        while let Ok(event) = events.next() {
            let waiting = table.lock().waiting.remove(&event.wd());
            for wake in waiting.iter().flatten().filter_map(Weak::upgrade) {
                wake.notify_one();
            }
        }
    }
}

impl Volumes {
    /// Whether nothing in a volume or a bind mount has changed after a time. If so, the next change notifies `wake`. Blocks
    /// for a few seconds at most.
    pub(crate) fn is_unwritten(&self, source: &str, since_ms: u64, wake: &Arc<Notify>) -> bool {
        let path = if is_bind(source) {
            source.into()
        } else if self
            .place(source)
            .read()
            .is_ok_and(|record| record.is_plain())
        {
            self.place(source).content()
        } else if let Some(directory) = self.bound_directory(source, &VolumeUse::default()) {
            directory
        } else {
            return false;
        };

        let watches = self.0.watches.clone();
        let top = path.clone();
        let wake = wake.clone();
        let scan = move || watches.is_unchanged(&top, since_ms, &wake).unwrap_or(false);
        deadline::within(STATFS_TIMEOUT, "scan", &path, scan).unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn only_a_change_of_data_counts_as_a_write_and_is_noticed_at_once() {
        for (script, is_written) in [
            ("cat conf/app >/dev/null; chown 7 .; mkfifo pipe", false),
            ("echo 1 >row", true),
            ("echo 1 >>conf/app", true),
            ("rm conf/app; : >conf/other", true),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let data = directory.path().join("data");
            fs::create_dir_all(data.join("conf")).unwrap();
            fs::write(data.join("conf/app"), "0").unwrap();
            let volumes = Volumes::open(&directory.path().join("volumes")).unwrap();

            let since = crate::node::clock::wall_now().unix_millis();
            let wake = Arc::default();
            let is_unwritten = || volumes.is_unwritten(data.to_str().unwrap(), since, &wake);
            assert!(is_unwritten());

            // The kernel's clock for files is coarse.
            tokio::time::sleep(Duration::from_millis(30)).await;
            let mut shell = std::process::Command::new("sh");
            let status = shell.args(["-ec", script]).current_dir(&data).status();
            assert!(status.unwrap().success());
            let woken = tokio::time::timeout(Duration::from_secs(30), wake.notified());
            woken.await.unwrap();
            assert_eq!(is_unwritten(), !is_written, "{script}");
        }
    }
}

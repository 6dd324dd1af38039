//! Finds out whether a task has written to a volume or a bind mount. One that has not holds up no failover.
//!
//! The change times of the files tell, so the result outlasts the daemon. inotify only says when to rescan: the first write
//! has to reach the managers before the node can fail. Whatever cannot be examined counts as written to.
//!
//! So does a file that was opened for writing. That is how an embedded database opens its files, also only to read them.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, Metadata};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use skep_proto::backup::is_bind;
use skep_proto::spec::VolumeUse;
use tokio::sync::Notify;

use super::Volumes;
use super::driver::{LOCAL_TYPES, STATFS_TIMEOUT, deadline};

/// Enough for the sources of an application with its dependencies. A larger tree would delay each start by a second or more.
const MAX_ENTRIES: usize = 200_000;
/// Each takes one of the user's inotify watches, of which there may be only 8192. Only a rescan finds a write in a deeper one.
const WATCHED_DIRECTORIES: usize = 500;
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
    waiting: HashMap<i32, Vec<Watcher>>,
    /// Those for which a file was closed that had been opened for writing.
    opened: Vec<Watcher>,
}

/// A task that waits for a write at or below a path.
#[derive(Debug)]
struct Watcher {
    wake: Weak<Notify>,
    top: PathBuf,
}

impl Watcher {
    fn is(&self, wake: &Arc<Notify>, top: &Path) -> bool {
        std::ptr::eq(self.wake.as_ptr(), Arc::as_ptr(wake)) && self.top == top
    }

    fn is_alive(&self) -> bool {
        self.wake.strong_count() > 0
    }
}

impl Watches {
    /// Notifies `wake` at the next change of a file, or in a directory.
    fn add(&self, path: &Path, top: &Path, wake: &Arc<Notify>) -> io::Result<()> {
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
        waiting.retain(|other| other.is_alive() && !other.is(wake, top));
        waiting.push(Watcher {
            wake: Arc::downgrade(wake),
            top: top.to_owned(),
        });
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
        if self
            .0
            .lock()
            .opened
            .iter()
            .any(|watcher| watcher.is(wake, top))
        {
            return Ok(false);
        }
        let about = top.metadata()?;
        if !(about.is_file() || about.is_dir()) {
            return Ok(true);
        }
        let kind = u32::try_from(rustix::fs::statfs(top)?.f_type);
        if !kind.is_ok_and(|kind| LOCAL_TYPES.contains(&kind)) {
            return Ok(false);
        }
        if about.is_file() {
            self.add(top, top, wake)?;
            return Ok(!is_newer(&top.metadata()?));
        }

        // The top itself does not count: many images set its owner at each start.
        let mut pending = VecDeque::from([top.to_owned()]);
        let mut directories = 0;
        let mut entries = 0;
        while let Some(directory) = pending.pop_front() {
            directories += 1;
            if directories <= WATCHED_DIRECTORIES {
                self.add(&directory, top, wake)?;
            }
            for entry in fs::read_dir(directory)? {
                let entry = entry?;
                let about = entry.metadata()?;
                entries += 1;
                if is_newer(&about) || entries > MAX_ENTRIES {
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
            let mut table = table.lock();
            let waiting = table.waiting.remove(&event.wd()).unwrap_or_default();
            let wakes = Vec::from_iter(waiting.iter().filter_map(|watcher| watcher.wake.upgrade()));
            if event.events().contains(ReadFlags::CLOSE_WRITE) {
                table.opened.extend(waiting);
                table.opened.retain(Watcher::is_alive);
            }
            wakes.iter().for_each(|wake| wake.notify_one());
        }
    }
}

/// Returns the files that these processes have open for writing, by their paths in the container.
pub(crate) fn files_open_for_writing(processes: &[i32]) -> Vec<PathBuf> {
    let lists = processes
        .iter()
        .flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
    let mut files = Vec::new();
    for link in lists.flatten().flatten().map(|entry| entry.path()) {
        // The mode of the link says how its file was opened. A socket or a pipe has no path.
        let is_writable = link
            .symlink_metadata()
            .is_ok_and(|about| about.mode() & 0o200 != 0);
        files.extend(
            link.read_link()
                .ok()
                .filter(|path| is_writable && path.is_absolute()),
        );
    }
    files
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

    use skep_proto::time::WallTime;

    use super::*;

    #[test]
    fn an_open_database_is_told_from_a_file_that_is_read() {
        let database = tempfile::NamedTempFile::new().unwrap();
        let settings = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let _reader = fs::File::open(&settings).unwrap();
        let files = files_open_for_writing(&[std::process::id().try_into().unwrap()]);
        assert!(files.iter().any(|file| file == database.path()));
        assert!(!files.iter().any(|file| *file == *settings));
    }

    #[tokio::test]
    async fn a_large_tree_counts_as_written_only_after_a_write() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        for number in 0..6000 {
            fs::create_dir_all(data.join(format!("modules/{number}"))).unwrap();
        }
        let volumes = Volumes::open(&directory.path().join("volumes")).unwrap();
        let since = WallTime::now().unix_millis();
        let is_unwritten = || volumes.is_unwritten(data.to_str().unwrap(), since, &Arc::default());
        assert!(is_unwritten());

        tokio::time::sleep(Duration::from_millis(30)).await;
        fs::write(data.join("modules/5999/row"), "1").unwrap();
        assert!(!is_unwritten());
    }

    #[tokio::test]
    async fn only_a_change_of_data_counts_as_a_write_and_is_noticed_at_once() {
        for (script, is_written) in [
            ("cat conf/app >/dev/null; chown 7 .; mkfifo pipe", false),
            ("echo 1 >row", true),
            (": <>conf/app", true),
            ("echo 1 >>conf/app", true),
            ("rm conf/app; : >conf/other", true),
        ] {
            let directory = tempfile::tempdir().unwrap();
            let data = directory.path().join("data");
            fs::create_dir_all(data.join("conf")).unwrap();
            fs::write(data.join("conf/app"), "0").unwrap();
            let volumes = Volumes::open(&directory.path().join("volumes")).unwrap();

            let since = WallTime::now().unix_millis();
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

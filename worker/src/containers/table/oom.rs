//! Notices when the kernel kills a process of a container for lack of memory.
//!
//! One task per node reads the machine's count of such kills, and a container's own count is read only after that has
//! changed. So an idle container costs nothing, in either cgroup version.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::sync::OnceLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::time::WallTime;
use skep_runtime::runtime::{Container, Ended};
use tokio::sync::watch;

/// How late the event of a container that keeps running can be.
const INTERVAL: Duration = Duration::from_secs(1);

/// The OOM kills that have been reported.
pub(crate) struct OomWatch {
    /// The kills in a container that was created before this time are a previous daemon's to report.
    opened_ms: u64,
    /// The count of each container at its last event.
    reported: Mutex<BTreeMap<String, u64>>,
    machine: OnceLock<watch::Receiver<u64>>,
}

impl Default for OomWatch {
    fn default() -> Self {
        Self {
            opened_ms: WallTime::now().unix_millis(),
            reported: Mutex::default(),
            machine: OnceLock::new(),
        }
    }
}

impl OomWatch {
    fn reported(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.reported.lock()
    }

    /// Calls `report` if the kernel has killed a process of the container since the last report.
    pub(crate) fn check(&self, container: &Container, report: &(dyn Fn() + Sync)) {
        // After a reboot, only the exit tells of it.
        let at_exit = container.ended().is_some_and(|ended| ended.out_of_memory);
        let count = container.stats().oom_kills.max(at_exit.into());

        // Reporting under the lock keeps this event before the `die` of another waiter.
        let mut reported = self.reported();
        if count > reported.get(container.id()).copied().unwrap_or(0) {
            reported.insert(container.id().to_owned(), count);
            report();
        }
    }

    /// Calls [`Self::check`] whenever it may find something, until the container exits. Cancel-safe.
    pub(crate) async fn until_exit(
        &self,
        container: &Container,
        report: &(dyn Fn() + Sync),
    ) -> Ended {
        if container.created_ms() < self.opened_ms && container.ended().is_none() {
            let count = container.stats().oom_kills;
            let id = container.id().to_owned();
            self.reported().entry(id).or_insert(count);
        }

        // A clone has not seen the earlier changes, so a kill between two calls is not missed.
        let mut machine = self.machine.get_or_init(follow_machine).clone();
        loop {
            tokio::select! {
                biased;
                ended = container.wait() => return ended,
                Ok(()) = machine.changed() => self.check(container, report),
            }
        }
    }

    /// Waits until the kernel has killed a process at the container's own limit. Cancel-safe.
    pub(crate) async fn first_kill(&self, container: &Container) {
        let mut machine = self.machine.get_or_init(follow_machine).clone();
        while machine.changed().await.is_ok() {
            if container.stats().oom_kills > 0 && container.group().has_reached_memory_limit() {
                return;
            }
        }
        std::future::pending().await
    }

    pub(super) fn forget(&self, id: &str) {
        self.reported().remove(id);
    }
}

/// Whether the kernel has killed a process of a container for lack of memory, even if the container went on.
pub(crate) fn has_oom_kills(container: &Container) -> bool {
    container.ended().is_some_and(|ended| ended.out_of_memory) || container.stats().oom_kills > 0
}

/// Follows the machine's count of OOM kills until the last receiver is dropped.
fn follow_machine() -> watch::Receiver<u64> {
    let (sender, receiver) = watch::channel(0);
    tokio::spawn(async move {
        // The file has no size, so a new buffer would be filled in many small reads.
        let mut text = String::new();
        while tokio::time::timeout_at(skep_proto::tick::next(INTERVAL), sender.closed())
            .await
            .is_err()
        {
            text.clear();
            drop(File::open("/proc/vmstat").and_then(|mut file| file.read_to_string(&mut text)));
            let count = text
                .split_once("\noom_kill ")
                .and_then(|(_, rest)| rest.lines().next());
            let count = count.and_then(|count| count.parse().ok()).unwrap_or(0);
            sender.send_if_modified(|known| std::mem::replace(known, count) != count);
        }
    });
    receiver
}

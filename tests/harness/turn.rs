//! A lock that gives a test's cluster shared or exclusive use of the machine.
//!
//! It also limits how many tests have a cluster at once. So a test binary can run with many threads, and a test that waits
//! for exclusive use holds up no other.

use std::collections::HashSet;
use std::thread::{self, ThreadId};

use parking_lot::{Condvar, Mutex, MutexGuard};

static HOLDERS: Mutex<Holders> = Mutex::new(Holders {
    threads: Vec::new(),
    is_exclusive: false,
});
static CHANGED: Condvar = Condvar::new();

struct Holders {
    /// The thread that started each cluster.
    threads: Vec<ThreadId>,
    is_exclusive: bool,
}

impl Holders {
    /// A test that has a cluster may start another, or two such tests could wait for each other.
    fn admits(&self, thread: ThreadId, limit: usize) -> bool {
        let tests: HashSet<&ThreadId> = self.threads.iter().collect();
        !self.is_exclusive && (tests.contains(&thread) || tests.len() < limit)
    }
}

fn holders() -> MutexGuard<'static, Holders> {
    HOLDERS.lock()
}

/// `SKEP_LABS`, or one more than the cores: a lab test spends part of its time waiting for timeouts.
fn limit() -> usize {
    match std::env::var("SKEP_LABS") {
        Ok(text) => text.parse::<usize>().expect("SKEP_LABS is a number").max(1),
        Err(_) => thread::available_parallelism().map_or(1, usize::from) + 1,
    }
}

/// A cluster's share of the machine, released on drop.
#[derive(Debug)]
pub struct MachineLock(ThreadId);

impl MachineLock {
    /// Waits until this process has capacity for another cluster.
    pub fn shared() -> Self {
        let (thread, limit) = (thread::current().id(), limit());
        Self::acquire(false, |holders| holders.admits(thread, limit))
    }

    /// Waits until this process has no cluster, and lets none start. For measurements under load, where two cores are just
    /// enough for one.
    pub fn alone() -> Self {
        Self::acquire(true, |holders| holders.threads.is_empty())
    }

    fn acquire(is_exclusive: bool, is_free: impl Fn(&Holders) -> bool) -> Self {
        let mut holders = holders();
        CHANGED.wait_while(&mut holders, |holders| !is_free(holders));
        let thread = thread::current().id();
        holders.threads.push(thread);
        holders.is_exclusive = is_exclusive;
        Self(thread)
    }
}

impl Drop for MachineLock {
    fn drop(&mut self) {
        let mut holders = holders();
        if let Some(index) = holders.threads.iter().position(|it| *it == self.0) {
            holders.threads.swap_remove(index);
        }
        holders.is_exclusive = false;
        drop(holders);
        CHANGED.notify_all();
    }
}

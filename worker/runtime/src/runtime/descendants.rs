//! Kills the descendants of an exec process from the bottom up.
//!
//! The children of a killed process go to the container's first process, and most programs never reap them. So each
//! process is killed while its parent is still there to reap it.

use crate::cgroup::Group;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::BTreeMap;
use std::time::Duration;

/// Bounds the wait for a parent that does not reap, or that keeps starting children.
const MAX_ROUNDS: usize = 40;
/// Time for parents to reap between two rounds.
const PAUSE: Duration = Duration::from_millis(5);

/// Kills the processes of `group` that descend from `root`, and waits briefly until they are reaped.
pub(super) async fn kill(group: &Group, root: i32) {
    let (group, mut killed) = (group.clone(), Vec::new());
    let rounds = move || {
        for _ in 0..MAX_ROUNDS {
            // A zombie is not listed in its cgroup.
            let all = group.processes().into_iter().chain(killed.iter().copied());
            let parents = all.filter_map(|pid| Some((pid, parent(pid)?))).collect();
            killed = leaves(&parents, root);
            if killed.is_empty() {
                return;
            }
            for pid in &killed {
                kill_child(*pid, parents.get(pid).copied());
            }
            std::thread::sleep(PAUSE);
        }
    };
    // It fails only when the daemon shuts down, and then the supervisor kills the process group.
    let _ = tokio::task::spawn_blocking(rounds).await;
}

/// Returns the descendants of `root` that have no children.
fn leaves(parents: &BTreeMap<i32, i32>, root: i32) -> Vec<i32> {
    let mut children = BTreeMap::<i32, Vec<i32>>::new();
    for (pid, parent) in parents {
        children.entry(*parent).or_default().push(*pid);
    }
    let (mut pending, mut found) = (children.remove(&root).unwrap_or_default(), Vec::new());
    while let Some(pid) = pending.pop() {
        match children.remove(&pid) {
            Some(below) => pending.extend(below),
            None => found.push(pid),
        }
    }
    found
}

fn parent(pid: i32) -> Option<i32> {
    let stat = std::fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The command name in parentheses may hold any bytes; the state and the parent follow it.
    let rest = stat.rsplit(|byte| *byte == b')').next()?;
    let mut fields = std::str::from_utf8(rest).ok()?.split_whitespace();
    fields.nth(1)?.parse().ok()
}

/// Kills a process unless its id has been reused, which its parent would show.
fn kill_child(pid: i32, expected: Option<i32>) {
    let pidfd = Pid::from_raw(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    if let Some(pidfd) = pidfd.filter(|_| parent(pid) == expected) {
        // It may have exited by itself.
        let _ = pidfd_send_signal(pidfd, Signal::KILL);
    }
}

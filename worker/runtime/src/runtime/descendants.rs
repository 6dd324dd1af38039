//! Kills the descendants of an exec process from the bottom up.
//!
//! The children of a killed process go to the container's first process, and most programs never reap them. So each
//! process is killed while its parent is still there to reap it.

use crate::cgroup::Group;
use crate::procfs::stat;
use procfs_core::process::Stat;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Bounds the wait for a parent that does not reap, or that keeps starting children.
const MAX_ROUNDS: usize = 40;
/// Time for parents to reap between two rounds.
const PAUSE: Duration = Duration::from_millis(5);

/// Kills the processes of `cgroup` that descend from `root` or are in its process group, and waits briefly until they are
/// reaped.
pub(super) async fn kill(cgroup: &Group, root: i32) {
    let mut found = BTreeMap::new();
    for round in 1..=MAX_ROUNDS {
        let (cgroup, is_last) = (cgroup.clone(), round == MAX_ROUNDS);
        let round = tokio::task::spawn_blocking(move || {
            let found = find(&cgroup, root, &found);
            let parents: BTreeSet<i32> = found.values().map(|it| it.ppid).collect();
            let due = found
                .iter()
                .filter(|(pid, _)| is_last || !parents.contains(pid));
            due.for_each(|(pid, stat)| kill_one(*pid, stat));
            found
        });
        // It fails only when the daemon shuts down, and then the supervisor kills the process group.
        found = round.await.unwrap_or_default();
        if found.is_empty() {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Returns the processes to kill. Those found `before` may have lost their parent, or as zombies their cgroup.
fn find(cgroup: &Group, root: i32, before: &BTreeMap<i32, Stat>) -> BTreeMap<i32, Stat> {
    let all = cgroup.processes().into_iter().chain(before.keys().copied());
    let all = all.filter(|pid| *pid != root);
    let mut others: BTreeMap<i32, Stat> = all.filter_map(|pid| Some((pid, stat(pid)?))).collect();
    let mut found = BTreeMap::new();
    loop {
        let belongs = |pid: &i32, it: &mut Stat| {
            let is_known = before
                .get(pid)
                .is_some_and(|old| old.starttime == it.starttime);
            is_known || it.pgrp == root || it.ppid == root || found.contains_key(&it.ppid)
        };
        let more: Vec<(i32, Stat)> = others.extract_if(.., belongs).collect();
        if more.is_empty() {
            return found;
        }
        found.extend(more);
    }
}

fn kill_one(pid: i32, expected: &Stat) {
    let pidfd = Pid::from_raw(pid).and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
    // The start time tells it from a later process with the same id.
    let is_same = || stat(pid).is_some_and(|now| now.starttime == expected.starttime);
    if let Some(pidfd) = pidfd.filter(|_| is_same()) {
        // It may have exited by itself.
        let _ = pidfd_send_signal(pidfd, Signal::KILL);
    }
}

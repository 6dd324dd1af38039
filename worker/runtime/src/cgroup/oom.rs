//! The order in which the kernel kills containers for lack of memory, and why it has killed one.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::thread::{CapabilitySet, capabilities};

use super::marks::Mark;
use super::{Cgroups, Group};

/// Above that of the supervisors, without which their containers die.
const MIN_SCORE: i32 = -997;
/// Without `CAP_SYS_RESOURCE`, no score can be lowered, not even the daemon's. Containers then start from this one.
const RAISED_SCORE: i32 = 900;
/// The largest allocation that makes the kernel kill, instead of failing, is far smaller.
const LIMIT_MARGIN: u64 = 1 << 20;

/// The kernel kills the process with the most memory, and counts each point as a thousandth of `total`. So this score
/// subtracts the reservation.
fn score(reservation: u64, total: u64, may_lower: bool) -> i32 {
    let share = reservation.saturating_mul(1000).div_ceil(total.max(1));
    let share = i32::try_from(share).unwrap_or(i32::MAX);
    if may_lower {
        (-share).max(MIN_SCORE)
    } else {
        (RAISED_SCORE - share).max(1)
    }
}

impl Cgroups {
    /// Returns the OOM score adjustment of a container, and records the user's own, which is 0 if there is none.
    pub(crate) fn choose_oom_score(
        &self,
        group: &Group,
        own: i32,
        reservation: Option<u64>,
    ) -> i32 {
        if let Some(path) = group.memory_path() {
            Mark::OomScore.set(path, &own);
        }
        if own != 0 {
            return own;
        }

        let may_lower = capabilities(None)
            .is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE));
        let limit = reservation.and_then(|_| self.all_containers().memory_limit());
        let machine = rustix::system::sysinfo();
        let total = limit.unwrap_or(machine.totalram * u64::from(machine.mem_unit));
        score(reservation.unwrap_or(0), total, may_lower)
    }

    /// The parent cgroup.
    pub(super) fn all_containers(&self) -> Group {
        self.existing("")
    }
}

impl Group {
    pub(super) fn memory_path(&self) -> Option<&Path> {
        self.legacy("memory").or(self.unified.as_deref())
    }

    pub(super) fn pids_path(&self) -> Option<&Path> {
        self.legacy("pids").or(self.unified.as_deref())
    }

    /// Whether the node has killed the container to free process IDs.
    pub(crate) fn is_evicted_for_pids(&self) -> bool {
        self.memory_path()
            .and_then(|path| Mark::EvictedForPids.get(path))
            == Some(true)
    }

    /// Whether the node has killed the container to free memory.
    pub(crate) fn is_evicted(&self) -> bool {
        self.memory_path().and_then(|path| Mark::Evicted.get(path)) == Some(true)
    }

    /// Whether it has run out of memory at its own limit. Otherwise, any OOM kill in it was for the node's lack of memory.
    #[must_use]
    pub fn has_reached_memory_limit(&self) -> bool {
        let counters = self.memory_counters();
        if self.counts_unified {
            return counters.failures > 0;
        }
        // cgroup v1 counts no failure while swap is limited too, and its peak includes the page cache.
        self.memory_limit()
            .is_some_and(|limit| counters.peak.saturating_add(LIMIT_MARGIN) >= limit)
            && self.last_kill_was_at_own_limit().unwrap_or(true)
    }

    /// Returns `None` if the kernel's log cannot be read, or has no kill in this cgroup.
    fn last_kill_was_at_own_limit(&self) -> Option<bool> {
        // The log has the paths of the root cgroup namespace.
        let path = self.memory_path()?;
        let tail = format!(
            "/{}/",
            path.strip_prefix(path.parent()?.parent()?).ok()?.to_str()?
        );
        let is_in_group = |line: &str, key: &str| {
            let mut values = line.split(',').filter_map(|field| field.strip_prefix(key));
            values
                .next()
                .is_some_and(|value| format!("{value}/").contains(&tail))
        };

        let log = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open("/dev/kmsg")
            .ok()?;
        let lines = BufReader::new(log).lines().map_while(Result::ok);
        let kill = lines
            .filter(|line| is_in_group(line, "task_memcg="))
            .last()?;
        Some(is_in_group(&kill, "oom_memcg="))
    }

    /// Records the reservation of a container that an earlier release has started, which cgroup v1 may have forgotten.
    pub fn adopt_reservation(&self, bytes: u64) {
        if let Some(path) = self.memory_path()
            && Mark::Reservation.get::<u64>(path).is_none()
        {
            Mark::Reservation.set(path, &bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_lowers_the_score_by_its_share() {
        for (reservation, lowered, raised) in [
            (0, 0, 900),
            (1, -1, 899),
            (600, -300, 600),
            (u64::MAX, -997, 1),
        ] {
            assert_eq!(score(reservation, 2000, true), lowered);
            assert_eq!(score(reservation, 2000, false), raised);
        }
    }
}

//! Finds the container that has taken the process IDs of all others.

use std::time::Instant;

use super::decide::LASTING;
use super::measure;
use crate::cgroup::marks::Mark;
use crate::cgroup::settings::read;
use crate::cgroup::{Cgroups, Group};

/// Process IDs are lacking if less than one in so many is free.
const FREE_SHARE: u64 = 50;
/// A container must have one in so many. A node that is merely full loses none.
const VICTIM_SHARE: u64 = 5;

/// Follows a lack of process IDs.
#[derive(Debug)]
pub(super) struct PidShortage {
    /// The containers have been within their limit. So its introduction by an upgrade stops none.
    had_room: bool,
    since: Option<Instant>,
}

fn count(group: &Group, file: &str) -> Option<u64> {
    read(group.pids_path()?, file).parse().ok()
}

impl PidShortage {
    /// Must be called before the limit is set.
    pub(super) fn new(cgroups: &Cgroups) -> Self {
        Self {
            had_room: count(&cgroups.all_containers(), "pids.max").is_some(),
            since: None,
        }
    }

    /// Returns the name of a container that has to be killed now.
    pub(super) fn victim(&mut self, cgroups: &Cgroups) -> Option<String> {
        let parent = cgroups.all_containers();
        let limit = count(&parent, "pids.max")?;
        if count(&parent, "pids.current")? < limit - limit / FREE_SHARE {
            self.had_room = true;
            self.since = None;
            return None;
        }
        if !self.had_room || self.since.get_or_insert_with(Instant::now).elapsed() < LASTING {
            return None;
        }
        self.since = None;

        let is_exempt = |group: &Group| {
            group
                .memory_path()
                .and_then(|path| Mark::OomScore.get(path))
                == Some(-1000)
        };
        let (most, name) = measure::containers(cgroups)
            .into_iter()
            .filter(|(_, group)| !is_exempt(group))
            .filter_map(|(name, group)| Some((count(&group, "pids.current")?, name)))
            .max()?;
        (most > limit / VICTIM_SHARE).then_some(name)
    }
}

//! Facts about a memory cgroup that the kernel has no file for. They are its extended attributes, so they outlive the daemon.

use std::path::Path;
use std::str::FromStr;

use rustix::fs::{XattrFlags, getxattr, setxattr};

#[derive(Clone, Copy)]
pub(super) enum Mark {
    /// In bytes. Recent kernels forget the soft limit of cgroup v1.
    Reservation,
    /// The user's own `--oom-score-adj`.
    OomScore,
    /// The node has killed the container to free memory.
    Evicted,
    /// The same, to free process IDs.
    EvictedForPids,
    /// The limits that the daemon has set on the parent. Any other is an administrator's.
    OwnMemoryLimit,
    OwnPidsLimit,
}

impl Mark {
    fn name(self) -> &'static str {
        match self {
            Self::Reservation => "user.skep.reservation",
            Self::OomScore => "user.skep.oom-score",
            Self::Evicted => "user.skep.evicted",
            Self::EvictedForPids => "user.skep.evicted-for-pids",
            Self::OwnMemoryLimit => "user.skep.memory-limit",
            Self::OwnPidsLimit => "user.skep.pids-limit",
        }
    }

    pub(super) fn get<T: FromStr>(self, group: &Path) -> Option<T> {
        let mut value = [0; 24];
        let length = getxattr(group, self.name(), &mut value[..]).ok()?;
        str::from_utf8(&value[..length]).ok()?.parse().ok()
    }

    /// A container works without its marks, so a failure is only logged.
    pub(super) fn set(self, group: &Path, value: &dyn ToString) {
        if let Err(error) = setxattr(
            group,
            self.name(),
            value.to_string().as_bytes(),
            XattrFlags::empty(),
        ) {
            tracing::debug!(cgroup = %group.display(), %error, "cannot set {}", self.name());
        }
    }
}

//! Whether a service has its data to itself.

use super::{ServiceSpec, TaskSpec};
use crate::option::VolumeWriters;
use crate::template::may_name_slot;

impl ServiceSpec {
    /// Whether no other slot of the service uses a volume name or a path. Replicas that share one do so on purpose.
    pub fn is_per_slot(&self, source: &str) -> bool {
        (self.mode.replicas()).is_some_and(|replicas| replicas <= 1 || may_name_slot(source))
    }

    /// Whether a task with the spec `task` is the only one that writes to a volume or bind mount.
    pub fn is_single_writer(&self, task: &TaskSpec) -> bool {
        let mut sources = task.container.written_sources();
        sources.any(|source| self.is_per_slot(source))
            && self.options().volume_writers != Some(VolumeWriters::Many)
    }
}

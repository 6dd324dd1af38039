//! Which directories count as the data of a service. The managers and the verdict of a drill both ask here.

use super::{ServiceSpec, TaskSpec};
use crate::option::VolumeWriters;

impl ServiceSpec {
    /// Whether a task with the spec `task` is the only one that writes to its volumes and bind mounts.
    pub fn is_single_writer(&self, task: &TaskSpec) -> bool {
        let container = &task.container;
        let writes = container.written_paths().next().is_some()
            || container.written_volumes().next().is_some();
        writes
            && self.mode.replicas() == Some(1)
            && self.options().volume_writers != Some(VolumeWriters::Many)
    }

    /// Returns the bind-mounted directories that hold such a task's data. A fenced task is set up to fail over, so its
    /// directories are taken to be shared.
    pub fn data_directories<'a>(&self, task: &'a TaskSpec) -> Vec<&'a str> {
        if task.fenced || !self.is_single_writer(task) {
            return Vec::new();
        }
        task.container.written_paths().collect()
    }
}

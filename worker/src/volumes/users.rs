//! Finds the volumes of a task, at a cost that does not depend on the other volumes of the node.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use skep_proto::ids::TaskId;

use super::record::VolumeDir;
use super::{VolumeError, Volumes};

/// For each task, the volumes that may have a file for it in `users`. Only the files say whether it uses them.
#[derive(Debug, Default)]
pub(super) struct Candidates(Mutex<BTreeMap<String, BTreeSet<String>>>);

impl Candidates {
    /// Call it before a user's file is written.
    pub(super) fn add(&self, task: &str, dir: &VolumeDir) {
        let mut all = self.0.lock();
        all.entry(task.to_owned())
            .or_default()
            .insert(dir.name.clone());
    }

    /// Adds and returns the users that a volume has.
    pub(super) fn add_users_of(&self, dir: &VolumeDir) -> Vec<String> {
        let users = Vec::from_iter(dir.used_by().unwrap_or_default().into_keys());
        for task in &users {
            self.add(task, dir);
        }
        users
    }

    pub(super) fn forget(&self, task: &str, dir: &VolumeDir) {
        let mut all = self.0.lock();
        if let Some(names) = all.get_mut(task) {
            names.remove(&dir.name);
            if names.is_empty() {
                all.remove(task);
            }
        }
    }
}

impl Volumes {
    /// Lists the tasks that use a volume, so that orphaned ones can be released. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Files`].
    pub fn users(&self) -> Result<BTreeSet<TaskId>, VolumeError> {
        let mut found = BTreeSet::new();
        for dir in self.places()? {
            let users = self.0.candidates.add_users_of(&dir);
            found.extend(users.iter().filter_map(|task| task.parse::<TaskId>().ok()));
        }
        Ok(found)
    }

    /// Returns the volumes that a task may use, ordered by name.
    pub(super) fn candidates(&self, task: &str) -> Result<Vec<VolumeDir>, VolumeError> {
        // Another directory has other files.
        if self.0.inventory.is_replaced() {
            return self.places();
        }
        let all = self.0.candidates.0.lock();
        let names = all.get(task).into_iter().flatten();
        Ok(names.map(|name| self.place(name)).collect())
    }

    pub(super) fn used_by(&self, task: &str) -> Result<Vec<VolumeDir>, VolumeError> {
        let mut dirs = self.candidates(task)?;
        dirs.retain(|dir| dir.is_used_by(task));
        Ok(dirs)
    }

    /// Makes a task a user of a volume that its container mounts, if the file that says so is missing. Blocks shortly.
    pub(crate) fn restore_user(&self, volume: &str, task: TaskId, task_name: &str) {
        let (dir, task) = (self.place(volume), task.to_string());
        self.0.candidates.add(&task, &dir);
        dir.restore_user(&task, task_name);
    }
}

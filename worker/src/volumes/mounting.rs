//! Unmounts a volume when its last user stops, and removes an anonymous one when its task is removed.

use std::collections::BTreeSet;

use parking_lot::MutexGuard;
use skep_proto::ids::TaskId;

use super::driver::{self, BackingMount};
use super::record::{self, Record, VolumeDir};
use super::{VolumeError, Volumes};
use skep_fs::cleanup;

impl Volumes {
    /// Notes that a task's container has ended, and unmounts its volumes that no other task needs. It stays their user.
    /// Blocks for a few seconds for each volume at most, and for the timeout of a plugin.
    ///
    /// # Errors
    /// [`VolumeError::Unmount`] while a block device may still be mounted; the other volumes are unmounted all the same.
    pub fn unmount(&self, task: TaskId) -> Result<(), VolumeError> {
        self.mark_stopped(task);
        let places = self.used_by(&task.to_string())?;
        let results: Vec<_> = places.iter().map(|place| self.let_go(place)).collect();
        results.into_iter().collect()
    }

    /// Notes that a task's container has ended, without unmounting anything.
    pub(crate) fn mark_stopped(&self, task: TaskId) {
        self.stopped().insert(task.to_string());
        self.0.writers.forget(task);
    }

    /// Notes that a container which had ended is about to run again, so that its volumes stay mounted.
    pub(crate) fn mark_started(&self, task: TaskId) {
        self.stopped().remove(&task.to_string());
    }

    /// Returns where a volume's content is.
    pub(crate) fn path_of(&self, name: &str) -> std::path::PathBuf {
        self.place(name).content()
    }

    /// Unmounts the volumes whose users were all found stopped after a restart. Waits for no plugin.
    pub(crate) fn release_idle_plugin_volumes(&self) {
        for dir in self.places().unwrap_or_default() {
            if let Some(record) = plugin_record(&dir) {
                self.release_to_plugin(&dir, &record, false);
            }
        }
    }

    /// Tasks that use a volume on a block device, which that of a plugin may be. Blocks.
    pub(crate) fn on_block_devices(&self) -> BTreeSet<TaskId> {
        let places = self.places().unwrap_or_default().into_iter();
        let users = places
            .filter(|it| is_exclusive(it) || plugin_record(it).is_some())
            .flat_map(|place| place.used_by().unwrap_or_default().into_keys());
        users.filter_map(|task| task.parse().ok()).collect()
    }

    pub(super) fn stopped(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.0.stopped.lock()
    }

    /// Whether all its users have stopped.
    pub(super) fn is_idle(&self, dir: &VolumeDir) -> bool {
        dir.used_by().is_ok_and(|users| {
            let stopped = self.stopped();
            users.keys().all(|task| stopped.contains(task))
        })
    }

    /// Unmounts an idle volume, and removes an anonymous one without a user. If the volume is locked, the holder of the lock
    /// does it afterwards.
    pub(super) fn let_go(&self, dir: &VolumeDir) -> Result<(), VolumeError> {
        if let Some(record) = plugin_record(dir) {
            self.release_to_plugin(dir, &record, true);
            return Ok(());
        }
        // Repeats only if a user arrived between the two checks; it may have left again while the lock was held.
        while self.is_idle(dir) {
            let lock = self.lock_of(&dir.name);
            let held = lock.try_lock();
            if held.is_none() {
                return match is_exclusive(dir) {
                    true => Err(stuck(
                        dir,
                        "another operation on it has not finished".into(),
                    )),
                    false => Ok(()),
                };
            }
            if self.is_idle(dir) {
                return self.let_go_locked(dir);
            }
        }
        Ok(())
    }

    fn let_go_locked(&self, dir: &VolumeDir) -> Result<(), VolumeError> {
        let record = dir.read().ok();
        // What a person mounted in a volume without options is not ours to unmount.
        let plain = (record.as_ref()).is_some_and(|it| BackingMount::of(&it.options).is_none());
        if is_exclusive(dir) {
            driver::unmount_device(&dir.content()).map_err(|reason| stuck(dir, reason))?;
        } else if !plain {
            dir.unmount()?;
        } else {
            dir.note_content_after_use();
        }
        if record.is_some_and(|it| it.goes_with_task()) && dir.used_by()?.is_empty() {
            cleanup::start(vec![self.set_aside(dir)?], record::clear);
        }
        Ok(())
    }

    /// Like `let_go`, but logs an error instead of returning it.
    pub(super) fn look_after(&self, dir: &VolumeDir) {
        if let Some(record) = plugin_record(dir) {
            self.release_to_plugin(dir, &record, false);
        } else if let Err(error) = self.let_go(dir) {
            tracing::warn!(volume = dir.name, %error, "cannot release an unused volume");
        }
    }
}

fn plugin_record(dir: &VolumeDir) -> Option<Record> {
    dir.read().ok().filter(|it| it.plugin.is_some())
}

/// Whether two nodes that mount it at once could corrupt it. That is assumed of a mounted volume with an unreadable record.
fn is_exclusive(dir: &VolumeDir) -> bool {
    match dir.read() {
        Ok(record) => BackingMount::of(&record.options).is_some_and(|it| it.is_block_device()),
        Err(_) => driver::is_mount_point(&dir.content()),
    }
}

fn stuck(dir: &VolumeDir, reason: String) -> VolumeError {
    VolumeError::Unmount {
        name: dir.name.clone(),
        path: dir.content(),
        reason,
    }
}

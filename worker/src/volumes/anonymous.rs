//! Decides when an anonymous volume is removed.
//!
//! That of a task goes with the task, unless the task has written to it and its slot keeps it. That of a standalone container goes only when a container that has it as an
//! anonymous volume is removed with its volumes: having no user is never enough.

use std::sync::Arc;

use skep_fs::cleanup;
use skep_proto::ids::TaskId;
use tokio::sync::Notify;

use super::record::{self, Record, VolumeDir};
use super::{VolumeError, Volumes};

impl Record {
    /// Whether the volume is removed once it has no user.
    pub(super) fn goes_with_task(&self) -> bool {
        self.task.is_some() && !self.is_of_container()
    }

    fn is_of_container(&self) -> bool {
        let id = self.task.as_ref().and_then(|it| it.parse().ok());
        id.is_some_and(TaskId::is_standalone)
    }
}

impl Volumes {
    /// Makes a task's anonymous volume outlive the task, if anything in it has changed after a time. Returns whether the volume
    /// is kept, or `None` if it has a driver or options and so never is. Blocks.
    pub(crate) fn keep_if_written(
        &self,
        name: &str,
        since_ms: u64,
        wake: &Arc<Notify>,
    ) -> Result<Option<bool>, VolumeError> {
        let record = self.place(name).read()?;
        if !record.is_plain() {
            return Ok(None);
        }
        if !record.goes_with_task() {
            return Ok(Some(true));
        }
        if self.is_unwritten(name, since_ms, wake) {
            return Ok(Some(false));
        }

        self.check_capacity(&name.to_owned())?;
        self.locked(name, |dir| {
            let mut record = dir.read()?;
            record.task = None;
            record.labels.insert(record::KEPT.to_owned(), String::new());
            dir.write(&record)
        })?;
        Ok(Some(true))
    }

    /// Whether a task gets the anonymous volume of its predecessor, which it does once that is kept. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::InUse`] while the predecessor runs.
    pub(crate) fn can_take_over(&self, name: &str, task: TaskId) -> Result<bool, VolumeError> {
        skep_proto::validate::volume_name("VOLUME", name)?;
        if self
            .place(name)
            .read()
            .is_ok_and(|record| record.goes_with_task())
        {
            return Ok(false);
        }

        let mut others = self.active_users(name)?;
        others.retain(|id, _| {
            id.parse()
                .is_ok_and(|id: TaskId| id != task && !id.is_standalone())
        });
        if others.is_empty() {
            return Ok(true);
        }
        Err(VolumeError::InUse {
            name: name.to_owned(),
            users: Vec::from_iter(others.into_values()).join(", "),
        })
    }

    /// Removes or keeps the anonymous volumes of a stopped standalone container that is being removed: its own, and those
    /// that it has `inherited` through `--volumes-from`. One that another container uses stays. Needs no free space. Blocks.
    pub(crate) fn settle_anonymous(
        &self,
        container: TaskId,
        inherited: &[String],
        remove: bool,
    ) -> Result<(), VolumeError> {
        let id = container.to_string();
        let is_anonymous = |dir: &VolumeDir| dir.read().ok().filter(Record::is_of_container);
        // The lock of another volume may be held for as long as its server is down.
        for dir in self
            .used_by(&id)?
            .iter()
            .filter(|it| is_anonymous(it).is_some())
        {
            let lock = self.lock_of(&dir.name);
            let _guard = self.guard(&lock, dir);
            let Some(record) = is_anonymous(dir) else {
                continue;
            };
            let is_own = record.task.as_ref() == Some(&id) || inherited.contains(&dir.name);
            let is_last = dir.used_by()?.keys().all(|user| *user == id);
            if remove && is_own && is_last {
                // A plugin that fails must not keep the container from being removed.
                if let Err(error) = self.remove_from_plugin(dir) {
                    tracing::warn!(%error, "an anonymous volume outlives its container");
                    disown(dir, record);
                    continue;
                }
                cleanup::start(vec![self.remove_directory(dir)?], record::clear);
            } else if remove && is_own {
                // Under the lock, so that one of two containers that are removed at once is the last.
                dir.forget_user(&id)?;
            } else if is_own || is_last {
                disown(dir, record);
            }
        }
        Ok(())
    }
}

/// Makes a volume one that only `volume rm` and `volume prune` remove. It stays even if that cannot be recorded.
pub(super) fn disown(dir: &VolumeDir, mut record: Record) {
    record.task = None;
    if let Err(error) = dir.write(&record) {
        tracing::warn!(volume = dir.name, %error, "cannot record that a volume has outlived its container");
    }
}

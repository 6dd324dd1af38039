//! Keeps standalone containers and tasks with `--volume-writers one` from writing to the same volume.
//!
//! The agent does the same between tasks.

use std::collections::BTreeMap;
use std::io;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::ids::TaskId;

use super::{VolumeError, Volumes};

/// By container: its name, and the volumes that it writes to.
type Table = BTreeMap<TaskId, (String, Vec<String>)>;

/// The running containers that have mounted a volume for writing.
#[derive(Debug, Default)]
pub(super) struct Writers(Mutex<Table>);

impl Writers {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock()
    }

    pub(super) fn forget(&self, container: TaskId) {
        self.lock().remove(&container);
    }
}

fn insert(table: &mut Table, volume: &str, container: TaskId, name: &str) {
    let (_, volumes) = table
        .entry(container)
        .or_insert_with(|| (name.to_owned(), Vec::new()));
    volumes.push(volume.to_owned());
}

impl Volumes {
    /// Counts a container as a writer of a volume until it stops.
    ///
    /// # Errors
    /// As [`Self::check_writer`].
    pub(crate) fn claim_for_writing(
        &self,
        volume: &str,
        container: TaskId,
        name: &str,
    ) -> Result<(), VolumeError> {
        let mut table = self.0.writers.lock();
        self.check_in(&table, volume, container)?;
        insert(&mut table, volume, container, name);
        Ok(())
    }

    /// Counts a container that was found running as a writer.
    pub(crate) fn restore_writer(&self, volume: &str, container: TaskId, name: &str) {
        insert(&mut self.0.writers.lock(), volume, container, name);
    }

    /// Fails if a container may not write to a volume now.
    pub(crate) fn check_writer(&self, volume: &str, container: TaskId) -> Result<(), VolumeError> {
        self.check_in(&self.0.writers.lock(), volume, container)
    }

    fn check_in(&self, table: &Table, volume: &str, container: TaskId) -> Result<(), VolumeError> {
        let Some((_, assignment)) = self.membership() else {
            return Ok(());
        };
        let is_sole = |id: TaskId| {
            assignment
                .tasks
                .get(&id)
                .is_some_and(|task| task.is_sole_writer())
        };
        let conflicts = |other: TaskId| {
            container.is_standalone() && is_sole(other)
                || other.is_standalone() && is_sole(container)
        };

        for (other, (name, volumes)) in table {
            if volumes.iter().any(|written| written == volume) && conflicts(*other) {
                let reason = format!(
                    "{name} writes to it, and a service allows only one writer (--volume-writers one); stop {name}, \
                     or mount the volume read-only"
                );
                return Err(VolumeError::Files {
                    act: "write to volume",
                    path: volume.into(),
                    source: io::Error::other(reason),
                });
            }
        }
        Ok(())
    }

    /// Fails if a standalone container runs on a volume. A move stops only tasks, and so could not close it.
    pub(crate) fn check_only_tasks_use(&self, name: &str) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            let mut users = dir.used_by()?;
            users.retain(|id, _| {
                id.parse().is_ok_and(|id: TaskId| id.is_standalone())
                    && !self.stopped().contains(id)
            });
            let Some(container) = users.into_values().next() else {
                return Ok(());
            };

            Err(VolumeError::Files {
                act: "move volume",
                path: name.into(),
                source: io::Error::other(format!(
                    "container {container} uses it; stop that first: skep stop {container}"
                )),
            })
        })
    }
}

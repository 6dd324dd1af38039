//! The one table of this node's containers, those of tasks and those of users.
//!
//! A container has a row while it has a run or a record. Only [`super::container`] adds and deletes runs.

mod events;
mod names;
mod oom;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::ids::TaskId;
use tokio::sync::watch;

use skep_runtime::runtime::Container;

use super::entry::{Entry, Owner, Phase};
use super::log_archive::{self, LogArchive};
use super::record::Record;
pub(crate) use oom::{OomWatch, has_oom_kills};

/// The containers of this node; clones share the same state.
#[derive(Clone, Default)]
pub struct Containers(Arc<Table>);

#[derive(Default)]
struct Table {
    rows: Mutex<Rows>,
    events: events::Events,
    /// The IDs of the containers that a user has paused, until their task has noticed.
    new_pauses: watch::Sender<BTreeSet<String>>,
    /// The IDs of the runs whose client is attached, until the node stops them.
    attached: watch::Sender<BTreeSet<String>>,
    /// The logs of removed tasks.
    archive: Mutex<Option<Arc<LogArchive>>>,
}

#[derive(Default)]
struct Rows {
    entries: BTreeMap<TaskId, Arc<Entry>>,
    /// The names in use, including those of containers that are being created.
    names: BTreeMap<String, TaskId>,
}

impl std::fmt::Debug for Containers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Containers").finish_non_exhaustive()
    }
}

/// Container counts by state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    /// Running, or created but not started.
    pub running: u32,
    /// Frozen.
    pub paused: u32,
    /// Exited.
    pub stopped: u32,
}

impl Rows {
    fn claim_name(&mut self, entry: &Entry) {
        let name = entry.record().name.clone();
        self.names.entry(name).or_insert(entry.id);
    }

    fn release_name(&mut self, name: &str, id: TaskId) {
        if self.names.get(name) == Some(&id) {
            self.names.remove(name);
        }
    }

    /// Deletes the row of a container that has neither a run nor a record.
    fn prune(&mut self, entry: &Entry) {
        if entry.held().is_none() && !entry.is_recorded() {
            self.release_name(&entry.record().name, entry.id);
            self.entries.remove(&entry.id);
        }
    }
}

impl Containers {
    fn rows(&self) -> MutexGuard<'_, Rows> {
        self.0.rows.lock()
    }

    /// Returns the row of a container, also of one that users do not see.
    pub(crate) fn get(&self, id: TaskId) -> Option<Arc<Entry>> {
        self.rows().entries.get(&id).cloned()
    }

    fn entry_of(&self, run: &Container) -> Option<Arc<Entry>> {
        self.get(run.id().parse().ok()?)
    }

    fn select(&self, is_wanted: &dyn Fn(&Entry) -> bool) -> Vec<Arc<Entry>> {
        let rows = self.rows();
        let wanted = rows.entries.values().filter(|entry| is_wanted(entry));
        wanted.cloned().collect()
    }

    /// Returns the containers that users see, ordered by ID. `only` leaves out those of the other owner.
    pub(crate) fn listed(&self, only: Option<Owner>) -> Vec<Arc<Entry>> {
        self.select(&|entry| names::is_wanted(entry, only))
    }

    /// Returns the containers of users, and those of tasks that a user has changed.
    pub(crate) fn recorded(&self) -> Vec<Arc<Entry>> {
        self.select(&Entry::is_recorded)
    }

    /// Returns the runs of the tasks, ordered by ID.
    pub fn tasks(&self) -> Vec<Container> {
        let listed = self.listed(Some(Owner::Task));
        listed.iter().filter_map(|entry| entry.held()).collect()
    }

    /// Returns the runs of all tasks, also of those that users do not see, and the running containers of users.
    pub(crate) fn runs(&self) -> Vec<Container> {
        let all = self.select(&|_| true);
        all.iter().filter_map(|entry| entry.last_run()).collect()
    }

    /// Counts the containers by state. `only` leaves out those of the other owner.
    ///
    /// It reads cgroup files, so call it on a blocking thread.
    pub fn counts(&self, only: Option<Owner>) -> Counts {
        let mut counts = Counts::default();
        for entry in self.listed(only) {
            match entry.run() {
                None => counts.stopped += 1,
                Some(run) if run.group().is_frozen() => counts.paused += 1,
                Some(_) => counts.running += 1,
            }
        }
        counts
    }

    /// Adds a run that was created or recovered.
    pub(super) fn add_run(&self, id: TaskId, run: &Container) {
        let mut rows = self.rows();
        let row = rows.entries.entry(id);
        let entry = Arc::clone(row.or_insert_with(|| Entry::new(id, Record::of_run(run))));
        entry.change(|status| status.held = Some(run.clone()));
        if entry.owner() == Owner::Task {
            entry.change(|status| status.phase = Phase::Running(run.clone()));
            rows.claim_name(&entry);
        }
    }

    /// Forgets a run that was deleted.
    pub(super) fn remove_run(&self, id: TaskId) {
        self.oom_watch().forget(&id.to_string());
        let Some(entry) = self.get(id) else {
            return;
        };
        if entry.owner() == Owner::Task {
            self.mark_removed(&entry);
        }
        let mut rows = self.rows();
        entry.change(|status| status.held = None);
        rows.prune(&entry);
    }

    /// Forgets the runs of tasks without touching them. Call it only while the node has no agent.
    pub(crate) fn forget_tasks(&self) {
        for entry in self.select(&|entry| entry.owner() == Owner::Task) {
            let mut rows = self.rows();
            entry.change(|status| (status.held, status.phase) = (None, Phase::Stopped));
            rows.prune(&entry);
        }
    }

    /// Gives a container a record, unless it has one. With `damage`, the record only stands in for the stored one.
    pub(crate) fn add_record(
        &self,
        id: TaskId,
        record: Record,
        damage: Option<String>,
    ) -> Arc<Entry> {
        let mut rows = self.rows();
        let row = rows.entries.entry(id);
        let entry = Arc::clone(row.or_insert_with(|| Entry::new(id, record.clone())));
        if entry.is_recorded() {
            return entry;
        }

        rows.release_name(&entry.record().name, id);
        // Two records can have one name: that of a task and of its container, or a damaged and an intact one.
        if let Some(damage) = damage {
            entry.damage.get_or_init(|| damage);
        } else if entry.owner() == Owner::User {
            rows.names.remove(&record.name);
        }
        entry.change(|status| (status.record, status.is_recorded) = (record.into(), true));
        rows.claim_name(&entry);
        entry
    }

    /// Forgets a record that was deleted, and frees its name.
    pub(crate) fn remove_record(&self, id: TaskId) {
        let mut rows = self.rows();
        if let Some(entry) = rows.entries.get(&id).cloned() {
            entry.change(|status| status.is_recorded = false);
            rows.release_name(&entry.record().name, id);
            rows.prune(&entry);
        }
    }

    /// Keeps the logs of removed tasks in `directory` from now on. Blocks.
    pub(crate) fn open_archive(&self, directory: std::path::PathBuf) {
        let archive = Arc::new(LogArchive::open(directory));
        *self.0.archive.lock() = Some(archive);
    }

    pub(crate) fn archive(&self) -> Option<Arc<LogArchive>> {
        self.0.archive.lock().clone()
    }

    /// Call it before a container is deleted. Only the log of a task is kept.
    pub(crate) async fn keep_log(&self, id: TaskId, container: &Container) {
        let Some(archive) = self.archive().filter(|_| Owner::of(id) == Owner::Task) else {
            return;
        };
        let container = container.clone();
        let kept = skep_runtime::blocking::run(move || {
            if let Some(directory) = container.log_path().parent() {
                archive.keep(log_archive::describe(&container), directory);
            }
        });
        // This fails only while the daemon stops.
        drop(kept.await);
    }

    pub(crate) fn set_attached(&self, container: &Container, is_attached: bool) {
        self.0.attached.send_if_modified(|ids| {
            if is_attached {
                ids.insert(container.id().to_owned())
            } else {
                ids.remove(container.id())
            }
        });
    }

    pub(crate) fn is_attached(&self, container: &Container) -> bool {
        self.0.attached.borrow().contains(container.id())
    }

    pub(crate) async fn until_attached(&self, container: &Container) {
        let mut attached = self.0.attached.subscribe();
        // `self` keeps the channel open.
        drop(attached.wait_for(|ids| ids.contains(container.id())).await);
    }

    /// Notes that a user has paused a container.
    pub(crate) fn note_pause(&self, container: &Container) {
        self.0
            .new_pauses
            .send_if_modified(|ids| ids.insert(container.id().to_owned()));
    }

    /// Waits until a user has paused a container. Cancel-safe.
    pub(crate) async fn next_pause(&self, container: &Container) {
        let mut pauses = self.0.new_pauses.subscribe();
        // `self` keeps the channel open.
        drop(pauses.wait_for(|ids| ids.contains(container.id())).await);
        self.0.new_pauses.send_if_modified(|ids| {
            ids.remove(container.id());
            false
        });
    }
}

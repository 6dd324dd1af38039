//! The one registry of this node's containers, with their names and their owners: a task or a user.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use skep_proto::assignment::Assignment;
use skep_proto::container_id;
use skep_proto::ids::{NodeId, TaskId};
use skep_runtime::runtime::Container;
use tokio::sync::watch;

use super::{Entry, Error};
use crate::cluster::report::Outbox;
use crate::containers::request::NAME;
use crate::containers::table::{Containers, NotFound};

#[derive(Default)]
pub(super) struct Registry {
    /// The containers of users.
    entries: Mutex<BTreeMap<TaskId, Arc<Entry>>>,
    /// The names in use, including those of containers that are being created.
    pub(super) names: Mutex<BTreeMap<String, TaskId>>,
    /// The containers of tasks. The agent adds and removes them.
    pub(super) tasks: Mutex<Containers>,
    pub(super) task_sources: Mutex<Option<TaskSources>>,
    /// What users have changed of those containers, by [`TaskId::to_standalone`].
    pub(super) overrides: Mutex<BTreeMap<TaskId, Arc<Entry>>>,
}

/// What the node knows of its tasks besides their containers.
#[derive(Clone)]
pub(crate) struct TaskSources {
    pub(crate) node: NodeId,
    pub(crate) assignment: watch::Receiver<Option<Arc<Assignment>>>,
    pub(crate) outbox: Arc<Outbox>,
}

/// What is stored of a container, for reading. Operations go through a [`super::Handle`].
pub(crate) enum Found {
    Task(Container),
    Standalone(Arc<Entry>),
}

impl Found {
    /// Returns its run. A task keeps that after its exit.
    pub(crate) fn run(&self) -> Option<Container> {
        match self {
            Self::Task(run) => Some(run.clone()),
            Self::Standalone(entry) => entry.run(),
        }
    }
}

impl Registry {
    pub(super) fn insert(&self, entry: &Arc<Entry>) {
        self.entries.lock().insert(entry.id, Arc::clone(entry));
    }

    /// Forgets a user's container, and frees its name.
    pub(super) fn remove(&self, id: TaskId) {
        self.entries.lock().remove(&id);
        self.release_names(id);
    }

    pub(super) fn release_names(&self, id: TaskId) {
        self.names.lock().retain(|_, holder| *holder != id);
    }

    pub(super) fn of_user(&self, id: TaskId) -> Option<Arc<Entry>> {
        self.entries.lock().get(&id).cloned()
    }

    pub(super) fn of_users(&self) -> Vec<Arc<Entry>> {
        self.entries.lock().values().cloned().collect()
    }

    /// A name counts before an id, and an id before a prefix.
    pub(super) fn find(&self, reference: &str) -> Result<Found, NotFound> {
        let named = self.names.lock().get(reference).copied();
        let task = self.find_task(reference, named);
        // The container of a task keeps answering to the task's id after a user has started it again.
        let named = named.or_else(|| reference.parse().ok().map(TaskId::to_standalone));
        let entries = self.entries.lock();
        if let Some(entry) = named.and_then(|id| entries.get(&id)) {
            return Ok(Found::Standalone(Arc::clone(entry)));
        }
        let prefix = container_id::shorten(reference);
        let mut found = entries
            .values()
            .filter(|entry| !prefix.is_empty() && entry.id.to_string().starts_with(prefix));
        match (found.next(), found.next(), task) {
            (None, _, task) => task.map(Found::Task),
            (Some(only), None, Err(NotFound::None(_))) => Ok(Found::Standalone(Arc::clone(only))),
            _ => Err(NotFound::Several(reference.to_owned())),
        }
    }

    pub(super) fn entry(&self, reference: &str) -> Result<Arc<Entry>, Error> {
        match self.find(reference)? {
            Found::Standalone(entry) => Ok(entry),
            Found::Task(_) => Err(Error::owned_by_task(reference)),
        }
    }

    pub(super) fn reserve_name(&self, name: &str, id: TaskId) -> Result<(), Error> {
        skep_proto::validate::container_name(name)?;
        let task = self
            .task_named(name)
            .filter(|task| task.to_standalone() != id.to_standalone());
        let mut names = self.names.lock();
        if let Some(holder) = names.get(name).copied().or(task) {
            // Clients recognise Docker's words.
            let holder = container_id::for_docker(&holder.to_string());
            return Err(Error::Conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{holder}\"; remove or rename that container"
            )));
        }
        names.insert(name.to_owned(), id);
        Ok(())
    }

    /// Returns the task whose container was created with this name, and still has it.
    fn task_named(&self, name: &str) -> Option<TaskId> {
        let run = self.find_task(name, None).ok()?;
        if run.labels().get(NAME)? != name {
            return None;
        }
        run.id().parse().ok()
    }

    pub(super) fn overrides_of(&self, id: &str) -> Option<Arc<Entry>> {
        let id: TaskId = id.parse().ok()?;
        self.overrides
            .lock()
            .get(&id.to_standalone())
            .filter(|entry| entry.id == id)
            .cloned()
    }

    /// Returns the entries of standalone containers and those of tasks.
    pub(super) fn with_overrides(&self) -> Vec<Arc<Entry>> {
        let mut all = self.of_users();
        all.extend(self.overrides.lock().values().cloned());
        all
    }

    /// Finds a task's container by its id or its current name. `named` is the container that a user has given that name.
    fn find_task(&self, reference: &str, named: Option<TaskId>) -> Result<Container, NotFound> {
        let renamed = named
            .filter(|id| !id.is_standalone())
            .map(|id| id.to_string());
        let run = self
            .tasks
            .lock()
            .find(renamed.as_deref().unwrap_or(reference))?;
        let has_other_name = self.overrides_of(run.id()).is_some_and(|entry| {
            let name = &entry.record().name;
            name != reference && run.labels().get(NAME) != Some(name)
        });
        if has_other_name && !run.id().starts_with(container_id::shorten(reference)) {
            return Err(NotFound::None(reference.to_owned()));
        }
        Ok(run)
    }
}

//! The shared registry of this node's containers; only [`super::container`] creates and removes them.

mod events;
mod oom;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::container_id;
use skep_proto::ids::TaskId;
use tokio::sync::watch;

use skep_runtime::runtime::Container;

use super::log_archive::{self, LogArchive};
use super::request::NAME;
pub(crate) use oom::{OomWatch, has_oom_kills};

/// Docker's label names and the skep labels that they map to.
const DOCKER: [(&str, &str); 4] = [
    ("com.docker.swarm.service.id", "skep.service"),
    ("com.docker.swarm.service.name", "skep.service.name"),
    ("com.docker.swarm.task.id", "skep.task"),
    ("com.docker.swarm.task.name", NAME),
];

/// Returns a container's labels, and Docker's names for those that identify its task and service.
pub(crate) fn with_docker_labels(own: &BTreeMap<String, String>) -> BTreeMap<String, String> {
    let mut all = own.clone();
    for (docker, ours) in DOCKER {
        if let Some(value) = own.get(ours) {
            all.insert(docker.to_owned(), value.clone());
        }
    }
    all
}

/// The containers of this node; clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Containers {
    table: Arc<Mutex<BTreeMap<TaskId, Container>>>,
    events: Arc<events::Events>,
    /// The IDs of the containers that a user has paused, until their task has noticed.
    new_pauses: watch::Sender<BTreeSet<String>>,
    /// The IDs of the runs whose client is attached, until the node stops them.
    attached: watch::Sender<BTreeSet<String>>,
    /// Only the containers of tasks have one.
    archive: Arc<OnceLock<LogArchive>>,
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

/// Why a reference does not identify a container.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotFound {
    /// No container matches.
    #[error(
        "there is no container \"{0}\" on this node; list containers with: skep container ls -a"
    )]
    None(String),
    /// Several containers match.
    #[error("more than one container id on this node begins with \"{0}\"; use a longer prefix")]
    Several(String),
}

impl NotFound {
    /// The message about a container that another one refers to. Scripts recognise Docker's words at its start.
    pub(crate) fn in_option(&self, option: &str) -> String {
        match self {
            Self::None(reference) => format!("No such container: {reference}: {option}: {self}"),
            Self::Several(_) => format!("{option}: {self}"),
        }
    }
}

impl Containers {
    pub(super) fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Container>> {
        self.table.lock()
    }

    /// Keeps the logs of removed containers in `directory` from now on. Blocks.
    pub(crate) fn open_archive(&self, directory: std::path::PathBuf) {
        self.archive.get_or_init(|| LogArchive::open(directory));
    }

    pub(crate) fn archive(&self) -> Option<&LogArchive> {
        self.archive.get()
    }

    /// Call it before a container is deleted.
    pub(crate) async fn keep_log(&self, container: &Container) {
        if self.archive().is_none() {
            return;
        }
        let table = self.clone();
        let container = container.clone();
        let kept = skep_runtime::blocking::run(move || {
            if let Some((archive, directory)) = table.archive().zip(container.log_path().parent()) {
                archive.keep(log_archive::describe(&container), directory);
            }
        });
        // This fails only while the daemon stops.
        drop(kept.await);
    }

    pub(crate) fn set_attached(&self, container: &Container, is_attached: bool) {
        self.attached.send_if_modified(|ids| {
            if is_attached {
                ids.insert(container.id().to_owned())
            } else {
                ids.remove(container.id())
            }
        });
    }

    pub(crate) fn is_attached(&self, container: &Container) -> bool {
        self.attached.borrow().contains(container.id())
    }

    pub(crate) async fn until_attached(&self, container: &Container) {
        let mut attached = self.attached.subscribe();
        // `self` keeps the channel open.
        drop(attached.wait_for(|ids| ids.contains(container.id())).await);
    }

    /// Notes that a user has paused a container.
    pub(crate) fn note_pause(&self, container: &Container) {
        self.new_pauses
            .send_if_modified(|ids| ids.insert(container.id().to_owned()));
    }

    /// Waits until a user has paused a container. Cancel-safe.
    pub(crate) async fn next_pause(&self, container: &Container) {
        let mut pauses = self.new_pauses.subscribe();
        // `self` keeps the channel open.
        drop(pauses.wait_for(|ids| ids.contains(container.id())).await);
        self.new_pauses.send_if_modified(|ids| {
            ids.remove(container.id());
            false
        });
    }

    /// Returns all containers, ordered by task id.
    pub fn all(&self) -> Vec<Container> {
        self.lock()
            .values()
            .filter(|it| self.is_visible(it))
            .cloned()
            .collect()
    }

    /// Like [`Self::all`], with those that users do not see.
    pub(crate) fn all_with_hidden(&self) -> Vec<Container> {
        self.lock().values().cloned().collect()
    }

    /// Counts the containers by state.
    ///
    /// It reads cgroup files, so call it on a blocking thread.
    pub fn counts(&self) -> Counts {
        let mut counts = Counts::default();
        for container in self.all() {
            let of = if container.ended().is_some() {
                &mut counts.stopped
            } else if container.group().is_frozen() {
                &mut counts.paused
            } else {
                &mut counts.running
            };
            *of += 1;
        }
        counts
    }

    /// Finds a container by its name, its task id or its long ID, or by a prefix of an ID.
    ///
    /// # Errors
    /// Fails if none or more than one matches.
    pub fn find(&self, reference: &str) -> Result<Container, NotFound> {
        let all = self.lock();
        let named = |one: &&Container| {
            one.id() == reference || one.labels().get(NAME).is_some_and(|name| name == reference)
        };
        if let Some(found) = all.values().filter(named).find(|it| self.is_visible(it)) {
            return Ok(found.clone());
        }
        let prefix = container_id::shorten(reference);
        // Lists and logs print a task's name with a shortened ID.
        let printed = skep_proto::task::split_name(reference);
        let begins = |one: &&Container| match printed {
            Some((slot, prefix)) => {
                one.id().starts_with(prefix)
                    && one.labels().get(NAME) == Some(&format!("{slot}.{}", one.id()))
            }
            None => !prefix.is_empty() && one.id().starts_with(prefix),
        };
        let mut found = all.values().filter(begins).filter(|it| self.is_visible(it));
        match (found.next(), found.next()) {
            (Some(only), None) => Ok(only.clone()),
            (Some(_), Some(_)) => Err(NotFound::Several(reference.to_owned())),
            (None, _) => Err(NotFound::None(reference.to_owned())),
        }
    }
}

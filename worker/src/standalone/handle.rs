//! The operations on a container of the table. The handle knows the owner, so that its callers need not.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use skep_image::StoredImage;
use skep_proto::endpoint::EndpointConfig;
use skep_proto::spec::ResourceChange;
use skep_proto::standalone::Restart;
use skep_proto::wire;
use skep_runtime::runtime::Container;

use super::files::Change;
use super::tasks::TaskContainer;
use super::{Entry, Error, Owner, Phase, Standalone, StopOptions, to_its_end};

/// A container of this node.
pub(crate) struct Handle {
    node: Standalone,
    entry: Arc<Entry>,
    /// Present if a task owns it.
    task: Option<TaskContainer>,
}

/// Whose containers a caller may use.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Users,
    UsersAndTasks,
}

/// What a client attaches to.
pub(crate) enum AttachTarget {
    /// The only run of a task.
    Run(Container),
    /// The current or the next run of this entry.
    Entry(Arc<Entry>),
}

impl Standalone {
    pub(crate) fn handle(&self, reference: &str, access: Access) -> Result<Handle, Error> {
        let entry = self.shared.table.find(reference, None)?;
        let task = self.task_of(&entry);
        let task = task.filter(|_| access == Access::UsersAndTasks);
        if entry.owner() == Owner::Task && task.is_none() {
            return Err(Error::owned_by_task(reference));
        }
        Ok(Handle {
            node: self.clone(),
            entry,
            task,
        })
    }

    /// Sends a signal to a user's container.
    pub(crate) async fn signal(&self, entry: Arc<Entry>, signal: i32) -> Result<(), Error> {
        let shared = Arc::clone(&self.shared);
        to_its_end(async move { shared.signal(&entry, signal).await }).await
    }
}

impl Handle {
    /// Returns its run. A task keeps that after its exit.
    pub(crate) fn run(&self) -> Option<Container> {
        self.entry.last_run()
    }

    /// Returns false if it was running.
    pub(crate) async fn start(self) -> Result<bool, Error> {
        let Self { node, entry, task } = self;
        match task {
            Some(task) => task.start().await,
            None => {
                node.perform(move |engine| async move { engine.start(&entry).await })
                    .await
            }
        }
    }

    /// Returns false if it was not running.
    pub(crate) async fn stop(self, options: StopOptions) -> Result<bool, Error> {
        to_its_end(async move { self.node.shared.stop(&self.entry, options).await }).await
    }

    /// Stops it, and starts it again unless its service replaces it.
    pub(crate) async fn restart(self, options: StopOptions) -> Result<(), Error> {
        let Self { node, entry, task } = self;
        match task {
            Some(task) => to_its_end(task.restart(options)).await,
            None => {
                node.perform(move |engine| async move { engine.restart(&entry, options).await })
                    .await
            }
        }
    }

    /// A task's anonymous volumes are removed with the task, whatever `volumes` says.
    pub(crate) async fn remove(self, force: bool, volumes: bool) -> Result<(), Error> {
        let Self { node, entry, task } = self;
        match task {
            Some(task) => to_its_end(async move { task.remove(force).await }).await,
            None => {
                node.perform(
                    move |engine| async move { engine.remove(&entry, force, volumes).await },
                )
                .await
            }
        }
    }

    /// Stores its files as an image.
    pub(crate) async fn commit(
        self,
        request: wire::CommitContainerRequest,
    ) -> Result<Arc<StoredImage>, Error> {
        let Self { node, entry, .. } = self;
        to_its_end(async move {
            let _turn = entry.live_turn().await?;
            let record = node.settings(&entry)?;
            node.shared.commit(&entry, &record, request).await
        })
        .await
    }

    /// Compares its writable layer with its image.
    pub(crate) async fn changes(self) -> Result<BTreeMap<PathBuf, Change>, Error> {
        let Self { node, entry, .. } = self;
        to_its_end(async move {
            let _turn = entry.live_turn().await?;
            let record = node.settings(&entry)?;
            node.shared.changes(entry.id, &record).await
        })
        .await
    }

    pub(crate) async fn rename(self, name: String) -> Result<(), Error> {
        let entry = self.entry(None).await?;
        self.node
            .perform(move |engine| async move { engine.rename(&entry, name).await })
            .await
    }

    pub(crate) async fn update(
        self,
        restart: Option<Restart>,
        resources: ResourceChange,
    ) -> Result<(), Error> {
        let entry = self.entry(None).await?;
        self.node
            .perform(move |engine| async move { engine.update(&entry, restart, resources).await })
            .await
    }

    pub(crate) async fn connect(self, used: EndpointConfig) -> Result<(), Error> {
        let entry = self.entry(Some(&used)).await?;
        self.node
            .perform(move |engine| async move { engine.connect_network(&entry, used).await })
            .await
    }

    pub(crate) async fn disconnect(self, used: EndpointConfig) -> Result<(), Error> {
        if matches!(&self.task, Some(task) if task.has_left(&used.network)) {
            return Ok(());
        }
        let entry = self.entry(Some(&used)).await?;
        self.node
            .perform(
                move |engine| async move { engine.disconnect_network(&entry, &used.network).await },
            )
            .await
    }

    /// Returns the entry that records a change of its settings, or of its place on `network`.
    async fn entry(&self, network: Option<&EndpointConfig>) -> Result<Arc<Entry>, Error> {
        match (&self.task, network) {
            (Some(task), Some(used)) => task.entry_for_network(used).await,
            (Some(task), None) => task.recorded().await,
            (None, _) => Ok(Arc::clone(&self.entry)),
        }
    }

    pub(crate) async fn attach_target(self) -> Result<AttachTarget, Error> {
        match self.entry.run().filter(|_| self.task.is_some()) {
            Some(run) => Ok(AttachTarget::Run(run)),
            None => self.entry(None).await.map(AttachTarget::Entry),
        }
    }

    /// Runs blocking work on its mounted files. `work` also gets the tmpfs mounts that the next start discards.
    pub(crate) async fn with_files<T: Send + 'static>(
        self,
        work: impl FnOnce(Container, Vec<PathBuf>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let Self { node, entry, task } = self;
        if let Some(run) = entry.run().filter(|_| task.is_some()) {
            let done = skep_runtime::blocking::spawn(move || work(run, Vec::new())).await;
            return done.map_err(|_| Error::shutting_down());
        }
        node.perform(move |engine| async move {
            match task {
                Some(task) => engine.with_exited_task(&task, Box::new(work)).await,
                None => engine.with_run(&entry, Box::new(work)).await,
            }
        })
        .await
    }

    /// Waits for a condition, and returns the exit code. Nothing that happens after the call is missed.
    pub(crate) fn wait(self, condition: wire::WaitCondition) -> BoxFuture<'static, i32> {
        let Self { entry, task, .. } = self;
        if let Some(task) = task {
            return Box::pin(task.wait(condition));
        }

        let exits = entry.status().exits;
        Box::pin(async move {
            let reached = entry.until(|status| match condition {
                wire::WaitCondition::Unspecified => {
                    status.exits != exits
                        || matches!(status.phase, Phase::Stopped | Phase::Removing)
                }
                wire::WaitCondition::NextExit => status.exits != exits,
                wire::WaitCondition::Removed => false,
            });
            reached.await.record.history.exit_code
        })
    }
}

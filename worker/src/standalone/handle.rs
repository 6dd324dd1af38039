//! The operations on a container of the registry. The handle knows the owner, so that its callers need not.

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
use super::{Entry, Error, Found, Phase, Standalone, StopOptions};

/// A container of this node.
pub(crate) struct Handle {
    node: Standalone,
    owner: Owner,
}

enum Owner {
    Task(TaskContainer),
    User(Arc<Entry>),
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
        let owner = match self.find(reference)? {
            Found::Standalone(entry) => Owner::User(entry),
            Found::Task(run) => {
                let task = self
                    .task_of(run)
                    .filter(|_| access == Access::UsersAndTasks);
                Owner::Task(task.ok_or_else(|| Error::owned_by_task(reference))?)
            }
        };
        Ok(Handle {
            node: self.clone(),
            owner,
        })
    }
}

impl Handle {
    /// Returns its run. A task keeps that after its exit.
    pub(crate) fn run(&self) -> Option<Container> {
        match &self.owner {
            Owner::Task(task) => Some(task.run.clone()),
            Owner::User(entry) => entry.run(),
        }
    }

    /// Returns false if it was running.
    pub(crate) async fn start(self) -> Result<bool, Error> {
        match self.owner {
            Owner::Task(task) => task.start().await,
            Owner::User(entry) => {
                self.node
                    .perform(move |engine| async move { engine.start(&entry).await })
                    .await
            }
        }
    }

    /// Returns false if it was not running.
    pub(crate) async fn stop(self, options: StopOptions) -> Result<bool, Error> {
        match self.owner {
            Owner::Task(task) => task.stop(options).await,
            Owner::User(entry) => {
                self.node
                    .perform(move |engine| async move { engine.stop(&entry, options).await })
                    .await
            }
        }
    }

    /// Stops it, and starts it again unless its service replaces it.
    pub(crate) async fn restart(self, options: StopOptions) -> Result<(), Error> {
        match self.owner {
            Owner::Task(task) => task.restart(options).await,
            Owner::User(entry) => {
                self.node
                    .perform(move |engine| async move { engine.restart(&entry, options).await })
                    .await
            }
        }
    }

    /// A task's anonymous volumes are removed with the task, whatever `volumes` says.
    pub(crate) async fn remove(self, force: bool, volumes: bool) -> Result<(), Error> {
        match self.owner {
            Owner::Task(task) => task.remove(force).await,
            Owner::User(entry) => {
                self.node
                    .perform(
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
        match self.owner {
            Owner::Task(task) => task.commit(request).await,
            Owner::User(entry) => {
                self.node
                    .perform(move |engine| async move { engine.commit(&entry, request).await })
                    .await
            }
        }
    }

    /// Compares its writable layer with its image.
    pub(crate) async fn changes(self) -> Result<BTreeMap<PathBuf, Change>, Error> {
        match self.owner {
            Owner::Task(task) => task.changes().await,
            Owner::User(entry) => {
                self.node
                    .perform(move |engine| async move { engine.changes(&entry).await })
                    .await
            }
        }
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
        if matches!(&self.owner, Owner::Task(task) if task.has_left(&used.network)) {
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
        match (&self.owner, network) {
            (Owner::Task(task), Some(used)) => task.entry_for_network(used).await,
            (Owner::Task(task), None) => task.entry().await,
            (Owner::User(entry), _) => Ok(Arc::clone(entry)),
        }
    }

    pub(crate) async fn attach_target(self) -> Result<AttachTarget, Error> {
        Ok(match self.owner {
            Owner::Task(task) if task.run.ended().is_none() => AttachTarget::Run(task.run),
            Owner::Task(task) => AttachTarget::Entry(task.entry().await?),
            Owner::User(entry) => AttachTarget::Entry(entry),
        })
    }

    /// Runs blocking work on its mounted files. `work` also gets the tmpfs mounts that the next start discards.
    pub(crate) async fn with_files<T: Send + 'static>(
        self,
        work: impl FnOnce(Container, Vec<PathBuf>) -> T + Send + 'static,
    ) -> Result<T, Error> {
        match self.owner {
            Owner::Task(task) if task.run.ended().is_none() => {
                let done = tokio::task::spawn_blocking(move || work(task.run, Vec::new())).await;
                done.map_err(|_| Error::shutting_down())
            }
            Owner::Task(task) => {
                self.node
                    .perform(move |engine| async move {
                        engine.with_exited_task(&task, Box::new(work)).await
                    })
                    .await
            }
            Owner::User(entry) => {
                self.node
                    .perform(
                        move |engine| async move { engine.with_run(&entry, Box::new(work)).await },
                    )
                    .await
            }
        }
    }

    /// Waits for a condition, and returns the exit code. Nothing that happens after the call is missed.
    pub(crate) fn wait(self, condition: wire::WaitCondition) -> BoxFuture<'static, i32> {
        let entry = match self.owner {
            Owner::Task(task) => return Box::pin(task.wait(condition)),
            Owner::User(entry) => entry,
        };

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

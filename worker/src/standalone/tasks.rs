//! The operations that Docker's clients request on the container of a task. The agent only sees the container exit, and
//! the service's restart policy decides what follows.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use skep_image::{ImageConfig, StoredImage};
use skep_proto::assignment::Assignment;
use skep_proto::ids::TaskId;
use skep_proto::spec::TaskSpec;
use skep_proto::standalone::StandaloneSpec;
use skep_proto::wire::v1;
use skep_runtime::runtime::{Container, State};
use tokio::sync::watch;

use super::control::{KILL, end};
use super::events::record_event;
use super::files::{Change, compare};
use super::{Error, Found, Standalone, StopOptions, commit, lock, settings};
use crate::containers::table::Containers;

pub(super) type Assigned = watch::Receiver<Option<Arc<Assignment>>>;

/// The container of a task.
pub(crate) struct TaskContainer {
    pub(crate) run: Container,
    id: TaskId,
    table: Containers,
    node: Standalone,
}

impl Standalone {
    /// Adds the events of the tasks' containers to those of the standalone ones.
    pub(crate) fn observe_tasks(
        &self,
        assignment: Assigned,
        attributes: impl Fn(&Container) -> BTreeMap<String, String> + Send + Sync + 'static,
    ) {
        *lock(&self.shared.assignment) = Some(assignment);
        let log = self.shared.events.clone();
        lock(&self.shared.tasks).observe(Box::new(move |run, action, details| {
            record_event(&log, run.id().to_owned(), action, attributes(run), details);
        }));
    }

    /// Finds a container if it is a task's.
    pub(crate) fn task(&self, reference: &str) -> Option<TaskContainer> {
        let Ok(Found::Task(run)) = self.find(reference) else {
            return None;
        };
        Some(TaskContainer {
            id: run.id().parse().ok()?,
            run,
            table: lock(&self.shared.tasks).clone(),
            node: self.clone(),
        })
    }
}

impl TaskContainer {
    fn conflict(&self, reason: &str) -> Error {
        Error::Conflict(format!("container {} {reason}", self.id))
    }

    async fn is_running(&self) -> Result<bool, Error> {
        Ok(self.run.ended().is_none()
            && matches!(
                self.run.state().await.map_err(Error::failed)?,
                State::Running
            ))
    }

    /// Fails unless it runs: a task is started once, by its node.
    pub(crate) async fn require_running(&self) -> Result<(), Error> {
        if self.is_running().await? {
            return Ok(());
        }
        Err(self.conflict("belongs to a task and is not running; to start new tasks, use: docker service update --force"))
    }

    /// Returns false if it was not running.
    pub(crate) async fn stop(&self, options: StopOptions) -> Result<bool, Error> {
        self.halt(options, true).await
    }

    async fn halt(&self, options: StopOptions, is_stop: bool) -> Result<bool, Error> {
        if !self.is_running().await? {
            return Ok(false);
        }
        let (run, table) = (self.run.clone(), self.table.clone());
        // The kill follows the grace period even if the client has left.
        let ended = tokio::spawn(async move {
            let (run, table) = (&run, &table);
            let send = |signal| async move {
                table
                    .signal(run, signal, is_stop)
                    .await
                    .map_err(Error::failed)
            };
            end(run, options, send).await?;
            table.wait(run).await;
            Ok(true)
        });
        ended.await.map_err(Error::failed)?
    }

    /// Deletes the container and its log. Its files and volumes are released with the task.
    pub(crate) async fn remove(&self, force: bool) -> Result<(), Error> {
        if force {
            self.halt(KILL, false).await?;
        }
        if self.is_running().await? {
            return Err(
                self.conflict("is running; stop the container before removing it, or use --force")
            );
        }
        if self.run.ended().is_none() {
            return Err(self
                .conflict("belongs to a task that is about to start; change its service instead"));
        }
        self.run.delete().await.map_err(Error::failed)?;
        self.table.mark_removed(&self.run);
        Ok(())
    }

    /// Waits for a condition, and returns the exit code.
    pub(crate) async fn wait(&self, condition: v1::WaitCondition) -> i32 {
        let code = self.run.wait().await.code;
        let mut events = self.node.subscribe(None);
        while condition == v1::WaitCondition::Removed && self.table.find(self.run.id()).is_ok() {
            events.next().await;
        }
        code
    }

    fn image(&self) -> Result<Arc<StoredImage>, Error> {
        let store = &self.node.config().store;
        let image = store.used_by(self.run.id()).and_then(|it| store.image(&it));
        image.ok_or_else(|| self.conflict("is being removed"))
    }

    /// Returns its spec, with the digest and the variables that it runs with, and the configuration that results.
    pub(crate) fn settings(&self) -> Result<(TaskSpec, ImageConfig), Error> {
        let assignment = lock(&self.node.shared.assignment)
            .as_ref()
            .and_then(|it| it.borrow().clone());
        let task = assignment.and_then(|it| Some(TaskSpec::clone(&it.tasks.get(&self.id)?.spec)));
        let mut task =
            task.ok_or_else(|| self.conflict("belongs to a task that this node no longer has"))?;
        let image = self.image()?;
        task.container.image.digest = Some(image.digest);
        for template in task.container.env.iter_mut().filter(|it| it.contains("{{")) {
            let name = template.split('=').next();
            if let Some(expanded) = self
                .run
                .env()
                .iter()
                .find(|it| it.split('=').next() == name)
            {
                template.clone_from(expanded);
            }
        }
        let spec = StandaloneSpec {
            task,
            options: Default::default(),
        };
        let config = settings::merge(image.config.clone(), &spec);
        Ok((spec.task, config))
    }

    /// Compares its writable layer with its image.
    pub(crate) async fn changes(&self) -> Result<BTreeMap<PathBuf, Change>, Error> {
        let (id, store, image) = (self.id, self.node.config().store.clone(), self.image()?);
        let compared = tokio::task::spawn_blocking(move || {
            let rootfs = store
                .prepare_rootfs(id, &image.digest)
                .map_err(Error::failed)?;
            compare(&rootfs.upper, &rootfs.lower).map_err(Error::failed)
        });
        compared.await.map_err(Error::failed)?
    }

    pub(crate) async fn commit(
        &self,
        request: v1::CommitContainerRequest,
    ) -> Result<Arc<StoredImage>, Error> {
        let (task, inherited) = self.settings()?;
        let source = commit::Source {
            id: self.id,
            name: self.run.id(),
            image: task.container.image,
            command: self.run.command(),
            inherited,
            run: self.run.ended().is_none().then(|| self.run.clone()),
        };
        let image = source.commit(&self.node.config().store, &request).await?;
        self.table
            .publish(&self.run, "commit", &commit::details(&image, request));
        Ok(image)
    }
}

//! The operations that Docker's clients request on the container of a task. The agent only sees the container exit, and
//! the service's restart policy decides what follows.

mod exited;
mod overrides;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use skep_image::{ImageConfig, StoredImage};
use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::expand::TemplateContext;
use skep_proto::ids::TaskId;
use skep_proto::spec::{RestartCondition, TaskSpec};
use skep_proto::standalone::StandaloneSpec;
use skep_proto::wire::{self, WireId};
use skep_runtime::runtime::{Container, State};

use super::control::{KILL, end};
use super::events::record_event;
use super::files::{Change, compare};
use super::registry::TaskSources;
use super::{Error, Found, Standalone, StopOptions, commit, off_runtime, settings, warn};
use crate::containers::table::Containers;

/// The container of a task.
pub(crate) struct TaskContainer {
    pub(crate) run: Container,
    id: TaskId,
    table: Containers,
    sources: TaskSources,
    node: Standalone,
}

impl Standalone {
    /// Adds the events of the tasks' containers to those of the standalone ones.
    pub(crate) fn observe_tasks(
        &self,
        sources: TaskSources,
        attributes: impl Fn(&Container) -> BTreeMap<String, String> + Send + Sync + 'static,
    ) {
        let assignment = sources.assignment.clone();
        *self.shared.registry.task_sources.lock() = Some(sources);
        let shared = Arc::downgrade(&self.shared);
        self.shared
            .registry
            .tasks
            .lock()
            .observe(Box::new(move |run, action, details| {
                let Some(shared) = shared.upgrade() else {
                    return;
                };
                let mut all = attributes(run);
                all.extend(
                    shared
                        .registry
                        .overrides_of(run.id())
                        .map(|it| ("name".to_owned(), it.record().name.clone())),
                );
                record_event(&shared.events, run.id().to_owned(), action, all, details);
                let action = match action {
                    "start" => "connect",
                    "die" => "disconnect",
                    _ => return,
                };
                let Some((assignment, id)) = assignment.borrow().clone().zip(run.id().parse().ok())
                else {
                    return;
                };
                let own = assignment
                    .tasks
                    .get(&id)
                    .map_or(&[][..], |it| &it.attachments);
                let networks = assignment.view.networks.iter();
                for network in networks.filter(|it| own.iter().any(|own| own.network == it.id)) {
                    shared.publish_network(
                        network.id,
                        ("overlay", network.name.clone()),
                        action,
                        Some(id),
                    );
                }
            }));
    }

    /// Returns what the managers last assigned to this node, unless it has left their cluster.
    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        let assignment = self
            .shared
            .registry
            .task_sources
            .lock()
            .as_ref()?
            .assignment
            .clone();
        assignment.has_changed().ok()?;
        assignment.borrow().clone()
    }

    /// Finds a container if it is a task's.
    pub(crate) fn task(&self, reference: &str) -> Option<TaskContainer> {
        let Ok(Found::Task(run)) = self.find(reference) else {
            return None;
        };
        self.task_of(run)
    }

    pub(super) fn task_of(&self, run: Container) -> Option<TaskContainer> {
        let sources = self.shared.registry.task_sources.lock().clone()?;
        Some(TaskContainer {
            sources,
            id: run.id().parse().ok()?,
            run,
            table: self.shared.registry.tasks.lock().clone(),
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

    fn assigned(&self) -> Result<Arc<AssignedTask>, Error> {
        let assignment = self.sources.assignment.borrow().clone();
        let task = assignment.and_then(|it| it.tasks.get(&self.id).cloned());
        task.ok_or_else(|| self.conflict("belongs to a task that this node no longer has"))
    }

    /// Describes its task.
    pub(crate) fn describe(&self) -> Result<wire::TaskEntry, Error> {
        let assigned = self.assigned()?;
        let addresses = assigned.attachments.iter().map(|it| wire::NetworkAddress {
            network: it.network.to_bytes(),
            address: it.address.octets().to_vec(),
        });
        let task = wire::Task {
            id: self.id.to_bytes(),
            service: assigned.service.to_bytes(),
            slot: Some(assigned.slot.into()),
            node: Some(self.sources.node.to_bytes()),
            desired: wire::TaskState::from(assigned.desired).into(),
            status: self
                .sources
                .outbox
                .status_of(self.id)
                .as_ref()
                .map(Into::into),
            attachments: addresses.collect(),
            ..Default::default()
        };
        Ok(wire::TaskEntry {
            task: Some(task),
            service_name: assigned.service_name.clone(),
            spec: Some((&*assigned.spec).into()),
            ..Default::default()
        })
    }

    /// Returns false if it was running, or its node is about to start it.
    pub(crate) async fn start(self) -> Result<bool, Error> {
        if self.run.ended().is_none() {
            return Ok(false);
        }
        let node = self.node.clone();
        node.perform(
            move |engine| async move { engine.start(&engine.take_over(&self).await?).await },
        )
        .await
    }

    /// Stops it, and starts it again unless its service replaces it. Swarm would run both containers.
    pub(crate) async fn restart(self, options: StopOptions) -> Result<(), Error> {
        let condition = self.assigned()?.spec.restart.condition;
        if condition == RestartCondition::None {
            // A refusal must not leave it stopped.
            self.standalone_spec().await?;
        }
        if condition == RestartCondition::OnFailure && self.is_running().await? {
            self.table.restarted().insert(self.id);
        }
        let is_replaced = self.stop(options).await? && condition != RestartCondition::None;
        if !is_replaced {
            self.start().await?;
        }
        Ok(())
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

    /// Deletes the container and its log, and frees its image. Its files and volumes are released with the task.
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
        self.table.keep_log(&self.run).await;
        self.run.delete().await.map_err(Error::failed)?;
        self.table.mark_removed(&self.run);
        if let Some(entry) = self.node.overrides_of(self.run.id()) {
            self.node
                .perform(move |engine| async move { engine.forget_overrides(&entry).await })
                .await?;
        }

        self.free_image().await;
        Ok(())
    }

    /// Ends the task's use of its image, once it has no container.
    async fn free_image(&self) {
        let (id, store) = (self.id, self.node.config().store.clone());
        let released = off_runtime(move || store.release_image(id).map_err(Error::failed)).await;
        warn(id, "cannot free the image of a removed container", released);
    }

    /// Waits for a condition, and returns the exit code. Nothing that happens after the call is missed.
    pub(crate) fn wait(self, condition: wire::WaitCondition) -> impl Future<Output = i32> {
        let awaits_start = condition == wire::WaitCondition::NextExit && self.run.ended().is_some();
        async move {
            let code = self.run.wait().await.code;
            let mut events = self.node.subscribe(None);
            let removal = condition == wire::WaitCondition::Removed;
            while let Some(found) = self
                .node
                .find(self.run.id())
                .ok()
                .filter(|_| awaits_start || removal)
            {
                if let Found::Standalone(entry) = found {
                    return entry
                        .until(|it| awaits_start && it.exits > 0)
                        .await
                        .record
                        .history
                        .exit_code;
                }
                events.next().await;
            }
            code
        }
    }

    fn image(&self) -> Result<Arc<StoredImage>, Error> {
        let store = &self.node.config().store;
        let image = store.used_by(self.run.id()).and_then(|it| store.image(&it));
        image.ok_or_else(|| self.conflict("is being removed"))
    }

    /// Returns the spec that it runs with.
    fn spec(&self) -> Result<TaskSpec, Error> {
        let assigned = self.assigned()?;
        let mut task = TaskSpec::clone(&assigned.spec);
        if let Some(context) = TemplateContext::of(&assigned) {
            task.container = context.container(&assigned.spec.container)?;
        }
        task.container.image.digest = Some(self.image()?.digest);
        if let Some(entry) = self.node.overrides_of(self.run.id()) {
            overrides::copy_resources(&entry.record().spec.task, &mut task);
        }
        Ok(task)
    }

    /// Returns its spec, and the configuration that results with its image's.
    pub(crate) fn settings(&self) -> Result<(TaskSpec, ImageConfig), Error> {
        let image = self.image()?;
        let spec = StandaloneSpec {
            task: self.spec()?,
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
        request: wire::CommitContainerRequest,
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

//! What differs for the container of a task, on which Docker's clients may request any operation. The agent only sees the
//! container exit, and the service's restart policy decides what follows.

mod exited;
mod overrides;

use std::sync::Arc;

use skep_image::StoredImage;
use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::expand::TemplateContext;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::spec::{RestartCondition, TaskSpec};
use skep_proto::wire::{self, WireId};
use skep_runtime::runtime::Container;
use tokio::sync::watch;

use super::control::is_active;
use super::{Entry, Error, Owner, Shared, Standalone, StopOptions, off_runtime, warn};
use crate::cluster::report::Outbox;
use crate::containers::record::Record;

/// What the node knows of its tasks besides their containers.
#[derive(Clone)]
pub(crate) struct TaskSources {
    pub(crate) node: NodeId,
    pub(crate) assignment: watch::Receiver<Option<Arc<Assignment>>>,
    pub(crate) outbox: Arc<Outbox>,
}

/// The container of a task.
pub(crate) struct TaskContainer {
    id: TaskId,
    entry: Arc<Entry>,
    run: Container,
    sources: TaskSources,
    node: Standalone,
}

impl Shared {
    pub(super) fn task_sources(&self) -> Option<TaskSources> {
        self.task_sources.lock().clone()
    }
}

impl Standalone {
    pub(crate) fn set_task_sources(&self, sources: Option<TaskSources>) {
        *self.shared.task_sources.lock() = sources;
    }

    /// Returns what the managers last assigned to this node, unless it has left their cluster.
    pub(super) fn assignment(&self) -> Option<Arc<Assignment>> {
        let assignment = self.shared.task_sources()?.assignment;
        assignment.has_changed().ok()?;
        assignment.borrow().clone()
    }

    /// Finds a container if it is a task's.
    pub(crate) fn task(&self, reference: &str) -> Option<TaskContainer> {
        self.task_of(&self.shared.table.find(reference, None).ok()?)
    }

    pub(super) fn task_of(&self, entry: &Arc<Entry>) -> Option<TaskContainer> {
        Some(TaskContainer {
            id: entry.id,
            entry: Arc::clone(entry),
            run: entry.held().filter(|_| entry.owner() == Owner::Task)?,
            sources: self.shared.task_sources()?,
            node: self.clone(),
        })
    }

    /// Returns a record with all settings of a container. A task has them from its service.
    pub(crate) fn settings(&self, entry: &Arc<Entry>) -> Result<Arc<Record>, Error> {
        if entry.owner() == Owner::User {
            return Ok(entry.record());
        }
        let name = entry.record().name.clone();
        let removed = || Error::Conflict(format!("container {name} is being removed"));
        let task = self.task_of(entry).ok_or_else(removed)?;
        let mut record = Record::new(name, task.spec()?, Default::default());
        record.history.command = task.run.command().to_vec();
        Ok(record.into())
    }
}

impl TaskContainer {
    fn conflict(&self, reason: &str) -> Error {
        Error::Conflict(format!("container {} {reason}", self.id))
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
        if condition == RestartCondition::OnFailure && is_active(&self.entry).await? {
            self.entry.change(|status| status.is_restarted = true);
        }
        let was_running = self.node.shared.stop(&self.entry, options).await?;
        let is_replaced = was_running && condition != RestartCondition::None;
        if !is_replaced {
            self.start().await?;
        }
        Ok(())
    }

    /// Deletes the container and its log, and frees its image. Its files and volumes are released with the task.
    pub(crate) async fn remove(&self, force: bool) -> Result<(), Error> {
        let _turn = self.node.shared.turn_to_remove(&self.entry, force).await?;
        if self.run.ended().is_none() {
            return Err(self
                .conflict("belongs to a task that is about to start; change its service instead"));
        }
        let table = &self.node.shared.table;
        table.keep_log(self.id, &self.run).await;
        self.run.delete().await.map_err(Error::failed)?;
        table.mark_removed(&self.entry);
        if self.entry.is_recorded() {
            let entry = Arc::clone(&self.entry);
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
                .containers()
                .find(self.run.id(), None)
                .ok()
                .filter(|_| awaits_start || removal)
            {
                if found.owner() == Owner::User {
                    return found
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
        if self.entry.is_recorded() {
            overrides::copy_resources(&self.entry.record().spec.task, &mut task);
        }
        Ok(task)
    }
}

//! Attaches a task to its networks and creates its container, both at once where that is possible.

use std::path::{Path, PathBuf};

use skep_netd::{Kernel, NetError};
use skep_proto::network::Predefined;
use skep_proto::spec::MountSource;

use super::files::secret_variables;
use super::{Driver, TaskAssignment, TaskRuntime};
use crate::agent::step::{Mounts, Stage, creates_while_attaching};
use crate::agent::templates::expand_templates;
use crate::containers::ExecError;

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    pub(super) async fn attach(&mut self, order: &TaskAssignment) {
        if order.task.spec.predefined_network().is_some() {
            return self.reached(Stage::Attached);
        }
        if !creates_while_attaching(&order.task, &self.local) {
            return match self.attach_networks(order).await {
                Ok(()) => self.reached(Stage::Attached),
                Err(error) => self.could_not_begin(&error).await,
            };
        }
        let Some(netns) = self.begin_creation(order).await else {
            return;
        };
        // The creation goes first: it soon moves to another thread, while netlink requests run on this one.
        let (created, attached) = futures_util::future::join(
            self.create_container(order, &netns),
            self.attach_networks(order),
        )
        .await;
        let Err(error) = attached else {
            return self.finish_creation(order, created).await;
        };
        if created.is_ok() {
            let killed = self.tools.exec.kill(self.id).await;
            self.warn("cannot kill a container that will not be started", killed);
        }
        self.could_not_begin(&error).await;
    }

    pub(super) async fn create(&mut self, order: &TaskAssignment) {
        if let Some(netns) = self.begin_creation(order).await {
            let created = self.create_container(order, &netns).await;
            self.finish_creation(order, created).await;
        }
    }

    async fn attach_networks(&self, order: &TaskAssignment) -> Result<(), NetError> {
        let (netd, task) = (&self.tools.netd, &order.task);
        netd.attach_task(
            self.id,
            &task.attachments,
            &order.ports,
            &task.spec.container,
        )
        .await
    }

    /// Returns the container's network namespace, unless the task has ended or its assignment has changed.
    async fn begin_creation(&mut self, order: &TaskAssignment) -> Option<PathBuf> {
        if !self.wait_for_other_writers(order).await {
            return None;
        }

        let netns = match order.task.spec.predefined_network() {
            Some(Predefined::Host) => Ok(self.tools.netd.host_netns()),
            _ => self.tools.netd.prepare_netns(self.id).await,
        };
        match &netns {
            // Also if the creation fails: it may have mounted some of its volumes.
            Ok(_) => self.local.mounts = Mounts::of(&order.task),
            Err(error) => self.could_not_begin(error).await,
        }
        netns.ok()
    }

    async fn create_container(
        &self,
        order: &TaskAssignment,
        netns: &Path,
    ) -> Result<(), ExecError> {
        let task = expand_templates(&order.task).map_err(|error| ExecError::from_chain(&error))?;
        let secrets = secret_variables(&order.task, &order.contents)?;
        self.tools.exec.create(&task, netns, secrets).await
    }

    async fn finish_creation(&mut self, order: &TaskAssignment, created: Result<(), ExecError>) {
        if let Err(error) = created {
            return self.could_not_begin(&error).await;
        }
        self.local.files.clear();
        self.local.note = self.tools.exec.note(self.id);
        let mut mounts = order.task.spec.container.mounts.iter();
        if mounts.any(|mount| matches!(mount.source, MountSource::Volume(_))) {
            self.tools.outbox.volumes(self.tools.exec.volumes());
        }
        self.reached(Stage::Created);
    }
}

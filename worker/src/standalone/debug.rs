//! The containers of `task debug`, which share the processes and the network of a task.

use std::sync::Arc;

use skep_proto::container_id::with_long_id;
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::spec::{ContainerSpec, LogDriver, PidMode, TaskSpec};
use skep_proto::standalone::{NetworkMode, StandaloneOptions, StandaloneSpec};

use super::create::{TaskMounts, request};
use super::{Entry, Error, Standalone, StandaloneRunner, warn};
use crate::containers::ContainerRequest;

/// Holds the ID of the task.
const LABEL: &str = "skep.debugged-task";

/// A container to create beside a task.
pub(crate) struct DebugContainer {
    id: TaskId,
    spec: StandaloneSpec,
}

impl DebugContainer {
    /// Completes the user's `container` for the task with this ID and spec, whose main process is `pid`.
    pub(crate) fn new(
        mut container: ContainerSpec,
        has_input: bool,
        task: &str,
        of: &TaskSpec,
        pid: i32,
    ) -> Self {
        let main_process = if of.container.namespaces.pid == PidMode::Host {
            pid
        } else {
            1
        };
        container
            .env
            .insert(0, format!("TASK_ROOT=/proc/{main_process}/root"));
        // The kernel asks for it before it shows the files of another user's process.
        container.privileges.cap_add.push("SYS_PTRACE".to_owned());
        container.namespaces.pid = PidMode::Container(task.to_owned());
        // Without it, the task would inherit the orphans of the debug command.
        container.init = true;
        container.namespaces.user = of.container.namespaces.user;
        container.labels.insert(LABEL.to_owned(), task.to_owned());

        let mut own = TaskSpec::new(container);
        own.limits = of.limits;
        // What a user reads of the task, such as its secrets, is for that user alone.
        own.log = Some(LogDriver::none());
        let options = StandaloneOptions {
            network: NetworkMode::Container(task.to_owned()),
            auto_remove: true,
            open_stdin: has_input,
            stdin_once: has_input,
            ..StandaloneOptions::default()
        };
        Self {
            id: with_long_id(TaskId::new(rand::random())).to_standalone(),
            spec: StandaloneSpec { task: own, options },
        }
    }

    fn name(&self) -> String {
        format!("debug-{}", self.id)
    }

    /// Returns the request for the pull of its image.
    pub(crate) fn request(&self) -> ContainerRequest {
        request(self.id, &self.name(), &self.spec)
    }

    pub(crate) async fn create(
        self,
        node: &Standalone,
        image: Digest,
    ) -> Result<Arc<Entry>, Error> {
        let stored = node.config().store.image(&image);
        let stored = stored.ok_or_else(|| Error::NoImage(image.to_string()))?;
        let engine = node.engine().await?;
        let id = engine
            .create_as(self.id, self.name(), self.spec, &TaskMounts::new(), &stored)
            .await?;
        node.shared.table.find_of_user(&id.to_string())
    }
}

impl StandaloneRunner {
    /// Removes those of the previous daemon, whose clients have lost their connection.
    pub(super) fn remove_debug_containers(self: &Arc<Self>) {
        for entry in self.shared.of_users() {
            let spec = &entry.record().spec;
            if spec.options.auto_remove && spec.task.container.labels.contains_key(LABEL) {
                let engine = Arc::clone(self);
                self.spawn(Box::pin(async move {
                    let removed = engine.remove(&entry, true, true).await;
                    warn(entry.id, "cannot remove a debug container", removed);
                }));
            }
        }
    }
}

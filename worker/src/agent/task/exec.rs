//! [`TaskRuntime`], the agent's interface to what runs its tasks, and its implementation for the node's containers.

use std::future::Future;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skep_image::Source;
use skep_proto::assignment::{AssignedTask, MountData};
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::run::{CLIENT_TIMEOUT, RunClient};
use skep_proto::task::TaskState;
use skep_runtime::cgroup::Group;
use skep_runtime::runtime::{ExecPlan, RunOutcome};
use tokio::sync::Notify;

use super::request::container_request;
use crate::agent::templates::expand_templates;
use crate::containers::container::ContainerManager;
use crate::containers::health::Check;
use crate::containers::{ExecError, Exit, InjectedFile, RecoveredContainer};

/// The container operations that a task needs from this machine, apart from networking.
pub trait TaskRuntime: Send + Sync + 'static {
    /// Pulls and verifies the task's image, and keeps it until the task is removed. Cancel-safe.
    fn fetch(&self, task: &AssignedTask) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Creates a task's container in the network namespace at `netns`, without starting its program. Leaves nothing
    /// behind on failure. `secrets` are `NAME=value` entries for the environment that are never stored.
    fn create(
        &self,
        task: &AssignedTask,
        netns: &Path,
        secrets: Vec<String>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Mounts files into the task's created or running container, each atomically replacing the previous one at its
    /// path. Their content is never written to disk.
    fn give(
        &self,
        task: TaskId,
        files: Vec<InjectedFile>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Keeps descriptors open until the container exits, also while no daemon runs.
    fn hold(
        &self,
        _task: TaskId,
        _descriptors: Vec<OwnedFd>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Returns the descriptors that a previous daemon passed to [`Self::hold`].
    fn held(&self, _task: TaskId) -> impl Future<Output = Result<Vec<OwnedFd>, ExecError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Has the container killed when `CLOCK_BOOTTIME` reaches `until`, unless this is called again with a later time.
    fn lease(
        &self,
        _task: TaskId,
        _until: Duration,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Err(ExecError::new("this executor cannot fence containers")))
    }

    /// The same for a task whose spec is not fenced, and which may have run without a lease.
    fn lease_late(
        &self,
        task: TaskId,
        until: Duration,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        self.lease(task, until)
    }

    /// Ends such a lease, unless it lasts beyond `until`.
    fn end_lease(
        &self,
        _task: TaskId,
        _until: Duration,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Waits until the client of a run has attached, so that it misses no output. Other tasks do not wait. Cancel-safe.
    fn wait_for_client(&self, _task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Starts the container's program and returns its process id.
    fn start(&self, task: TaskId) -> impl Future<Output = Result<i32, ExecError>> + Send;

    /// Sends a signal to the container's init process; `None` sends the image's stop signal.
    fn signal(
        &self,
        task: TaskId,
        signal: Option<i32>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Returns the number of connections that the container has not accepted yet.
    fn waiting(&self, _task: TaskId) -> impl Future<Output = usize> + Send {
        std::future::ready(0)
    }

    /// Kills all processes of the container.
    fn kill(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Waits until the container exits. Cancel-safe, and may be called again.
    fn wait(&self, task: TaskId) -> impl Future<Output = Exit> + Send;

    /// Runs an exec process, such as a health check, to completion and returns the last `keep` bytes of its output. A
    /// process that takes longer than `within` is killed and has no exit code.
    fn run(
        &self,
        task: TaskId,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> impl Future<Output = Result<RunOutcome, ExecError>> + Send;

    /// Waits until the kernel has killed a process of the container for lack of memory. Cancel-safe.
    fn oom_kill(&self, _task: TaskId) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns whether the program was killed at its memory limit.
    fn ended_at_memory_limit(&self, _task: TaskId) -> bool {
        false
    }

    /// Waits until a user has paused the container. Cancel-safe.
    fn next_pause(&self, _task: TaskId) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }

    /// Returns the TCP ports that the container has open to the outside, with the lengths of their queues.
    fn listening_ports(
        &self,
        _task: TaskId,
    ) -> impl Future<Output = Option<Vec<(u16, u32)>>> + Send {
        std::future::ready(None)
    }

    /// Returns the port of each connection that is still open, although its client has left without a response.
    fn abandoned_connections(
        &self,
        _task: TaskId,
    ) -> impl Future<Output = Option<Vec<u16>>> + Send {
        std::future::ready(None)
    }

    /// Returns how many TCP connections the container has received, accepted or not.
    fn received_connections(&self, _task: TaskId) -> Option<u64> {
        None
    }

    /// Returns whether the container is paused.
    fn is_paused(&self, _task: TaskId) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Returns the cgroups of the task's container, if it has one.
    fn cgroup(&self, _task: TaskId) -> Option<Group> {
        None
    }

    /// Releases the mounts of a task that has ended: volumes that no other task uses are unmounted when this succeeds.
    /// Its files and its claim on its volumes stay until it is removed. May be repeated.
    fn unmount(&self, _task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        std::future::ready(Ok(()))
    }

    /// Removes everything that is left of the container. Missing parts are not an error.
    fn remove(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send;

    /// Finds the containers that a previous daemon left, and removes orphaned resources.
    fn recover(&self) -> impl Future<Output = Result<Vec<RecoveredContainer>, ExecError>> + Send;

    /// Returns a notice for the user of a running task, for example that its volume was newly created; empty if there
    /// is none.
    fn note(&self, _task: TaskId) -> String {
        String::new()
    }

    /// Returns whether a recovered container was ended by its machine's shutdown or power loss.
    fn was_interrupted(&self, _task: TaskId) -> bool {
        false
    }

    /// Returns a task's health check: the service's, or else the image's.
    fn check(&self, _task: &AssignedTask) -> impl Future<Output = Option<Check>> + Send {
        std::future::ready(None)
    }

    /// Learns that a task has become healthy or unhealthy.
    fn health_changed(&self, _task: TaskId, _is_healthy: bool) {}

    /// Says which of its mounts a task has written to. A write to one of the others notifies `wake`.
    fn mount_data(
        &self,
        _task: &AssignedTask,
        _wake: &Arc<Notify>,
    ) -> impl Future<Output = Result<Vec<MountData>, ExecError>> + Send {
        std::future::ready(Ok(Vec::new()))
    }

    /// Lists this node's named volumes in ascending order. Blocks briefly.
    fn volumes(&self) -> Vec<String> {
        Vec::new()
    }

    /// Lists the manifest digests of the complete images in ascending order.
    fn images(&self) -> Vec<Digest>;
}

// Each method calls an inherent method, which takes precedence over a trait method of the same name.
impl<S: Source + 'static> TaskRuntime for ContainerManager<S> {
    async fn fetch(&self, task: &AssignedTask) -> Result<(), ExecError> {
        self.pull(&container_request(task)).await?;
        // The creation of the container reports a template that cannot be expanded.
        let Ok(task) = expand_templates(task) else {
            return Ok(());
        };
        self.prepare_volumes(task.id, &task.spec.container).await?;

        // Its container may be created only once the task that it replaces has stopped.
        if task.desired < TaskState::Running {
            self.preflight(&container_request(&task)).await?;
        }
        Ok(())
    }

    async fn create(
        &self,
        task: &AssignedTask,
        netns: &Path,
        secrets: Vec<String>,
    ) -> Result<(), ExecError> {
        self.create_container(&container_request(task), netns, secrets)
            .await
    }

    async fn hold(&self, task: TaskId, descriptors: Vec<OwnedFd>) -> Result<(), ExecError> {
        let held = self.container(task)?.hold(&descriptors).await;
        held.map_err(|error| ExecError::from_chain(&error))
    }

    async fn lease(&self, task: TaskId, until: Duration) -> Result<(), ExecError> {
        let leased = self.container(task)?.lease(until).await;
        leased.map_err(|error| ExecError::from_chain(&error))
    }

    async fn lease_late(&self, task: TaskId, until: Duration) -> Result<(), ExecError> {
        let leased = self.container(task)?.lease_late(until).await;
        leased.map_err(|error| ExecError::from_chain(&error))
    }

    async fn end_lease(&self, task: TaskId, until: Duration) -> Result<(), ExecError> {
        let ended = self.container(task)?.end_lease(until).await;
        ended.map_err(|error| ExecError::from_chain(&error))
    }

    async fn wait_for_client(&self, task: TaskId) -> Result<(), ExecError> {
        let container = self.container(task)?;
        if RunClient::of(container.labels()).is_none() {
            return Ok(());
        }
        let attached =
            tokio::time::timeout(CLIENT_TIMEOUT, self.table().until_attached(&container)).await;
        attached.map_err(|_| ExecError::new("the client of this run did not attach"))
    }

    async fn held(&self, task: TaskId) -> Result<Vec<OwnedFd>, ExecError> {
        let held = self.container(task)?.held().await;
        held.map_err(|error| ExecError::from_chain(&error))
    }

    async fn check(&self, task: &AssignedTask) -> Option<Check> {
        self.health_check(&container_request(task)).await
    }

    fn give(
        &self,
        task: TaskId,
        files: Vec<InjectedFile>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        Self::give(self, task, files)
    }

    fn start(&self, task: TaskId) -> impl Future<Output = Result<i32, ExecError>> + Send {
        Self::start(self, task)
    }

    fn signal(
        &self,
        task: TaskId,
        signal: Option<i32>,
    ) -> impl Future<Output = Result<(), ExecError>> + Send {
        Self::signal(self, task, signal)
    }

    fn waiting(&self, task: TaskId) -> impl Future<Output = usize> + Send {
        Self::waiting(self, task)
    }

    fn kill(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        Self::kill(self, task)
    }

    fn wait(&self, task: TaskId) -> impl Future<Output = Exit> + Send {
        Self::wait(self, task)
    }

    fn run(
        &self,
        task: TaskId,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> impl Future<Output = Result<RunOutcome, ExecError>> + Send {
        Self::run(self, task, plan, within, keep)
    }

    async fn next_pause(&self, task: TaskId) {
        match self.container(task) {
            Ok(container) => self.table().next_pause(&container).await,
            Err(_) => std::future::pending().await,
        }
    }

    async fn oom_kill(&self, task: TaskId) {
        match self.container(task) {
            Ok(container) => self.table().oom_watch().first_kill(&container).await,
            Err(_) => std::future::pending().await,
        }
    }

    fn ended_at_memory_limit(&self, task: TaskId) -> bool {
        self.container(task)
            .is_ok_and(|container| container.ended_at_memory_limit())
    }

    fn listening_ports(
        &self,
        task: TaskId,
    ) -> impl Future<Output = Option<Vec<(u16, u32)>>> + Send {
        Self::listening_ports(self, task)
    }

    fn abandoned_connections(&self, task: TaskId) -> impl Future<Output = Option<Vec<u16>>> + Send {
        Self::abandoned_connections(self, task)
    }

    fn received_connections(&self, task: TaskId) -> Option<u64> {
        Self::received_connections(self, task)
    }

    fn is_paused(&self, task: TaskId) -> impl Future<Output = bool> + Send {
        Self::is_paused(self, task)
    }

    fn cgroup(&self, task: TaskId) -> Option<Group> {
        Self::cgroup(self, task)
    }

    fn unmount(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        Self::unmount(self, task)
    }

    fn remove(&self, task: TaskId) -> impl Future<Output = Result<(), ExecError>> + Send {
        Self::remove(self, task)
    }

    fn recover(&self) -> impl Future<Output = Result<Vec<RecoveredContainer>, ExecError>> + Send {
        Self::recover(self)
    }

    fn health_changed(&self, task: TaskId, is_healthy: bool) {
        let status = if is_healthy { "healthy" } else { "unhealthy" };
        if let Ok(container) = self.container(task) {
            self.table()
                .publish_run(&container, &format!("health_status: {status}"));
        }
    }

    fn note(&self, task: TaskId) -> String {
        Self::note(self, task)
    }

    fn was_interrupted(&self, task: TaskId) -> bool {
        self.container(task).is_ok_and(|it| it.was_interrupted())
    }

    async fn mount_data(
        &self,
        task: &AssignedTask,
        wake: &Arc<Notify>,
    ) -> Result<Vec<MountData>, ExecError> {
        let keeps_anonymous = task.data.as_ref().is_some_and(|data| data.keeps_anonymous);
        let task = expand_templates(task);
        let task = task.map_err(|error| ExecError::from_chain(&error))?;
        Self::mount_data(self, task.id, &task.spec.container, keeps_anonymous, wake).await
    }

    fn volumes(&self) -> Vec<String> {
        Self::volumes(self)
    }

    fn images(&self) -> Vec<Digest> {
        Self::images(self)
    }
}

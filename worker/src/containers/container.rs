//! The operations on this node's containers: combines image, bundle and runtime.

mod devices;
mod files;
mod isolation;
mod logging;
mod mounts;
mod options;
mod placeholders;
mod plan;
mod preflight;
mod program;
mod queue;
mod recover;
mod runs;
mod targets;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_proto::run::RunClient;
use skep_proto::spec::HealthCheck;
use skep_proto::time::WallTime;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::entry::Owner;
use super::forward::Forwarders;
use super::pull::ImagePuller;
use super::table::Containers;
use super::{
    ContainerRequest, ExecError, Exit, InjectedFile, RecoveredContainer, UserRemap, inject,
};
use crate::containers::health::Check;
use crate::node::metrics::metrics;
use crate::volumes::Volumes;
pub(crate) use files::{node_address, node_resolv_conf, own_names};
use placeholders::Placeholders;
pub(crate) use plan::{arguments as default_arguments, default_environment};
pub(crate) use runs::RunOptions;
use skep_image::registry::Registries;
use skep_image::{Source, Store};
use skep_runtime::blocking;
use skep_runtime::bundle::Bundle;
use skep_runtime::runtime::{Container, Ended, ExecPlan, RunOutcome, Runtime, RuntimeError, State};
use volumes::Acquired;

/// Maximum number of containers created concurrently. The work is in the kernel, where more would only wait for each
/// other.
const MAX_CONCURRENT_CREATES: usize = 4;
/// Timeout for mounting and populating a volume: long enough to copy an image of several GiB.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(300);
/// Timeout for killing a container that must not run.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// Containers of this node.
pub struct ContainerManager<S> {
    store: Store,
    origins: ImagePuller<S>,
    runtime: Runtime,
    /// Below the data root: `TASK/{hostname,hosts,resolv.conf}`.
    files: PathBuf,
    volumes: Volumes,
    placeholders: Placeholders,
    containers: Containers,
    forwarders: Forwarders,
    /// Notices about running tasks, shown to users.
    notes: Mutex<BTreeMap<TaskId, String>>,
    making: Semaphore,
    remap: UserRemap,
}

impl<S: Source + 'static> ContainerManager<S> {
    /// Creates an executor that takes images from `store` and pulls missing ones from `source` or `registries`. Blocks
    /// while it creates the built-in image. Its runs are added to `containers`.
    ///
    /// # Errors
    /// Fails if the directories or the built-in image cannot be created.
    pub fn open(
        store: Store,
        source: S,
        registries: Registries,
        runtime: Runtime,
        files: PathBuf,
        volumes: Volumes,
        containers: Containers,
    ) -> Result<Self, ExecError> {
        let built_in = store
            .built_in()
            .map_err(|error| ExecError::from_chain(&error))?;
        files::open(&files)?;
        Ok(Self {
            origins: ImagePuller::new(store.clone(), source, registries, built_in.digest),
            store,
            runtime,
            placeholders: Placeholders::new(files.clone()),
            files,
            volumes,
            containers,
            forwarders: Forwarders::default(),
            notes: Mutex::default(),
            making: Semaphore::new(MAX_CONCURRENT_CREATES),
            remap: UserRemap::default(),
        })
    }

    /// Returns the table of the node's containers.
    pub fn table(&self) -> &Containers {
        &self.containers
    }

    /// Tasks that use a volume on a block device.
    pub(crate) async fn on_block_devices(&self) -> BTreeSet<TaskId> {
        let volumes = self.volumes.clone();
        let found = blocking::spawn(move || volumes.on_block_devices());
        found.await.unwrap_or_default()
    }

    pub(crate) fn container(&self, task: TaskId) -> Result<Container, ExecError> {
        let found = self.containers.get(task).and_then(|entry| entry.held());
        found.ok_or_else(|| ExecError::new(format!("task {task} has no container")))
    }

    fn notes(&self) -> MutexGuard<'_, BTreeMap<TaskId, String>> {
        self.notes.lock()
    }

    /// Checks a task's bind sources and acquires its volumes. Times out if a file server does not respond.
    async fn acquire(
        &self,
        request: &ContainerRequest,
        image: Digest,
    ) -> Result<Acquired, ExecError> {
        let held = self.store.image(&image);
        let held = held.ok_or_else(|| ExecError::new("the image is not on this node"))?;
        let (owned, known) = (request.clone(), self.volumes.clone());
        let (files, placeholders) = (self.files.clone(), self.placeholders.clone());
        let given_up = CancellationToken::new();
        let _waits = given_up.clone().drop_guard();
        let acquired = off_runtime(move || {
            mounts::check_sources(&owned.spec.mounts, &known)?;
            let acquired = volumes::acquire(&known, &owned, &held, &files);
            let acquired = acquired.map(|mut acquired| {
                placeholders.create(owned.id, &mut acquired.mounts);
                acquired
            });
            // The task was released before it got these resources, so nothing else would release them.
            if given_up.is_cancelled() {
                placeholders.remove(owned.id);
                if let Err(error) = known.release(owned.id) {
                    tracing::warn!(task.id = %owned.id, %error, "cannot release the task's volumes until the next daemon start");
                }
            }
            acquired
        });
        let late = tokio::time::timeout(MOUNT_TIMEOUT, acquired).await;
        let late = late.unwrap_or_else(|_| {
            let seconds = MOUNT_TIMEOUT.as_secs();
            let reason = format!(
                "a volume or mount source was not ready within {seconds} s: check that its server responds"
            );
            Err(ExecError::new(reason))
        });
        late.inspect(|acquired| {
            if !acquired.note.is_empty() {
                // Saved so that it survives a daemon restart.
                files::save_note(&self.files, request.id, &acquired.note);
                self.notes().insert(request.id, acquired.note.clone());
            }
        })
    }

    /// Creates a container without starting its program.
    async fn make(
        &self,
        request: &ContainerRequest,
        image: Digest,
        netns: &Path,
        adjust: impl FnOnce(&mut Bundle) + Send,
    ) -> Result<Container, ExecError> {
        let namespaces = isolation::namespaces(request, self.remap)?;
        // Before taking a permit, so that other containers do not wait for a file server.
        let acquired = self.acquire(request, image).await?;
        let (store, files) = (self.store.clone(), self.files.clone());
        let (owned, netns) = (request.clone(), netns.to_owned());
        let _turn = self.making.acquire().await;
        let bundle = off_runtime(move || {
            let rootfs = store
                .prepare_rootfs(owned.id, &image)
                .map_err(|error| ExecError::from_chain(&error))?;
            let mut plan = plan::plan(&owned, &rootfs, &files, netns, acquired)?;
            plan.namespaces = namespaces;
            plan::bundle(&plan, &owned, image, &files)
        });
        let mut bundle = bundle.await?;
        let layout = self.runtime.cgroups().layout();
        if namespaces.remap.is_none() && isolation::needs_node_cgroups(&request.spec.mounts, layout)
        {
            bundle.share_cgroup_namespace();
        }
        adjust(&mut bundle);
        let begin = Instant::now();
        let container = self.runtime.create(&bundle).await.map_err(chain)?;
        metrics().creations.observe(begin.elapsed().as_secs_f64());
        Ok(container)
    }

    /// Sends a container's log to its collector, if it has one. The container runs either way.
    fn forward_log(&self, task: TaskId, container: &Container) {
        let watched = container.clone();
        let ended = Box::new(move || watched.ended().is_some());
        self.start_forwarder(task, container.log_path(), ended);
    }

    fn start_forwarder(&self, task: TaskId, log: PathBuf, ended: Box<dyn Fn() -> bool + Send>) {
        let directory = self.files.join(task.to_string());
        if let Err(error) = self.forwarders.start(task, &directory, log, ended) {
            tracing::warn!(task.id = %task, %error, "cannot forward a log; it is kept on the node only");
        }
    }

    /// Releases all resources of a task that has no container.
    async fn release(&self, task: TaskId) -> Result<(), ExecError> {
        let (store, files) = (self.store.clone(), self.files.clone());
        let (volumes, placeholders) = (self.volumes.clone(), self.placeholders.clone());
        self.notes().remove(&task);
        off_runtime(move || {
            placeholders.remove(task);
            let released = volumes.release(task);
            released.map_err(|error| ExecError::from_chain(&error))?;
            let released = store.release(task);
            released.map_err(|error| ExecError::from_chain(&error))?;
            files::remove(&files, task)
        })
        .await
    }

    /// Pulls and verifies the image, and keeps it until the container is removed. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the image cannot be pulled or verified.
    pub async fn pull(&self, request: &ContainerRequest) -> Result<(), ExecError> {
        self.origins.obtain(request).await
    }

    /// Pulls the image of a container that another owner creates. Cancel-safe.
    pub(crate) async fn pull_unclaimed(
        &self,
        request: &ContainerRequest,
    ) -> Result<Digest, ExecError> {
        self.origins.bring(request).await
    }

    /// Creates a container in the network namespace at `netns`, without starting its program. Leaves nothing
    /// behind on failure. `secrets` are `NAME=value` entries for the environment that are never stored.
    ///
    /// # Errors
    /// Fails if the image, a mount or the spec cannot be used, or the runtime fails.
    pub(crate) async fn create_container(
        &self,
        request: &ContainerRequest,
        netns: &Path,
        secrets: Vec<String>,
    ) -> Result<(), ExecError> {
        let digest = self.origins.obtained(request).await?;
        let adjust = |bundle: &mut Bundle| {
            bundle.set_secret_variables(secrets);
            bundle.input |= RunClient::of(&request.spec.labels) == Some(RunClient::Interactive);
        };
        match self.make(request, digest, netns, adjust).await {
            Ok(container) => {
                self.forward_log(request.id, &container);
                self.containers.add_run(request.id, &container);
                self.containers.publish_run(&container, "create");
                Ok(())
            }
            Err(error) => {
                if let Err(left) = self.release(request.id).await {
                    tracing::warn!(task.id = %request.id, error = %left, "cannot clean up after a failed container creation");
                }
                Err(error)
            }
        }
    }

    /// Mounts files into the task's created or running container, each atomically replacing the previous one at its
    /// path. Their content is never written to disk.
    ///
    /// # Errors
    /// Fails if the container has no process, or a file cannot be mounted.
    pub async fn give(&self, task: TaskId, given: Vec<InjectedFile>) -> Result<(), ExecError> {
        let container = self.container(task)?;
        let gone = || ExecError::new(format!("task {task} has no process"));
        let inside = inject::open(container.pid().ok_or_else(gone)?)?;
        // The process is still alive, so the PID was not reused when it was opened.
        match container.state().await.map_err(chain)? {
            State::Created | State::Running => {}
            State::Ended(_) => return Err(gone()),
        }
        off_runtime(move || inject::show(&inside, &inject::mapped(given, container.ids())?)).await
    }

    /// Starts the container's program and returns its process id.
    ///
    /// # Errors
    /// Fails if the container does not exist, or its program cannot be started.
    pub async fn start(&self, task: TaskId) -> Result<i32, ExecError> {
        let container = self.container(task)?;
        let begin = Instant::now();
        if let Err(error) = container.start().await {
            // The reply may only have been late, for example on a busy disk. Kill the container, or it could run
            // untracked beside the task that replaces it.
            if let Err(left) = container.group().kill(KILL_TIMEOUT).await {
                tracing::warn!(task.id = %task, error = %left, "cannot kill a container whose start failed; it may still be running");
            }
            return Err(chain(error));
        }
        metrics().starts.observe(begin.elapsed().as_secs_f64());
        // A user's container is shown as running, and reported, only once its owner has noted the start.
        if Owner::of(task) == Owner::Task {
            self.containers.publish_run(&container, "start");
        }
        Ok(container.pid().unwrap_or_default())
    }

    /// Sends a signal to the container's init process; `None` sends the image's stop signal.
    ///
    /// # Errors
    /// Fails if the container does not exist, or the signal cannot be sent.
    pub async fn signal(&self, task: TaskId, signal: Option<i32>) -> Result<(), ExecError> {
        let container = self.container(task)?;
        let signal = signal.unwrap_or_else(|| container.stop_signal());
        let stops = signal == container.stop_signal();
        if container.ended().is_none() {
            // That tells the client of a run that its command did not end by itself.
            self.containers.set_attached(&container, false);
        }
        let sent = self.containers.signal(&container, signal, stops).await;
        sent.map_err(chain)
    }

    /// Returns the number of connections that the container has not accepted yet.
    pub async fn waiting(&self, task: TaskId) -> usize {
        let Some(pid) = self.container(task).ok().and_then(|it| it.pid()) else {
            return 0;
        };
        queue::pending(pid).await
    }

    pub(crate) async fn listening_ports(&self, task: TaskId) -> Option<Vec<(u16, u32)>> {
        let ports = skep_netd::kernel::listening_ports(self.open_netns(task)?).await;
        if let Err(error) = &ports {
            static WARNED: std::sync::Once = std::sync::Once::new();
            WARNED.call_once(|| {
                tracing::warn!(task.id = %task, %error, "cannot check whether tasks listen; load the tcp_diag module");
            });
        }
        ports.ok()
    }

    /// Fails only where [`Self::listening_ports`] does, which logs the error.
    pub(crate) async fn abandoned_connections(&self, task: TaskId) -> Option<Vec<u16>> {
        skep_netd::kernel::abandoned_connections(self.open_netns(task)?)
            .await
            .ok()
    }

    fn open_netns(&self, task: TaskId) -> Option<std::os::fd::OwnedFd> {
        let pid = self.container(task).ok()?.pid()?;
        Some(
            std::fs::File::open(format!("/proc/{pid}/ns/net"))
                .ok()?
                .into(),
        )
    }

    pub(crate) fn received_connections(&self, task: TaskId) -> Option<u64> {
        let pid = self.container(task).ok()?.pid()?;
        let text = std::fs::read_to_string(format!("/proc/{pid}/net/snmp")).ok()?;
        let mut rows = text.lines().filter(|line| line.starts_with("Tcp:"));
        let column = rows
            .next()?
            .split(' ')
            .position(|name| name == "PassiveOpens")?;
        rows.next()?.split(' ').nth(column)?.parse().ok()
    }

    /// Kills all processes of the container.
    ///
    /// # Errors
    /// Fails if the container does not exist, or the signal cannot be sent.
    pub async fn kill(&self, task: TaskId) -> Result<(), ExecError> {
        self.signal(task, Some(libc::SIGKILL)).await
    }

    /// Waits until the container exits. Cancel-safe, and may be called again.
    pub async fn wait(&self, task: TaskId) -> Exit {
        let container = match self.container(task) {
            Ok(container) => container,
            Err(error) => {
                return Exit {
                    code: None,
                    at: WallTime::now(),
                    error: error.to_string(),
                };
            }
        };
        let mut exit = exit(&self.containers.wait(&container).await);

        // A task that a user restarts has not completed its work, and `on-failure` must replace it.
        let entry = self.containers.get(task);
        if exit.code == Some(0) && entry.is_some_and(|entry| entry.status().is_restarted) {
            (exit.code, exit.error) = (None, "stopped by docker restart".to_owned());
        }
        exit
    }

    /// Runs an exec process, such as a health check, to completion and returns the last `keep` bytes of its output. A
    /// process that takes longer than `within` is killed and has no exit code.
    ///
    /// # Errors
    /// Fails if the container is not running, or the process cannot be started.
    pub async fn run(
        &self,
        task: TaskId,
        plan: &ExecPlan,
        within: Duration,
        keep: usize,
    ) -> Result<RunOutcome, ExecError> {
        let container = self.container(task)?;
        container.run(plan, within, keep).await.map_err(chain)
    }

    /// Returns whether the container is paused.
    pub(crate) async fn is_paused(&self, task: TaskId) -> bool {
        let Ok(container) = self.container(task) else {
            return false;
        };
        let looked = blocking::run(move || container.group().is_frozen());
        looked.await.unwrap_or_default()
    }

    /// Returns the cgroups of the task's container, if it has one.
    pub(crate) fn cgroup(&self, task: TaskId) -> Option<skep_runtime::cgroup::Group> {
        Some(self.container(task).ok()?.group().clone())
    }

    /// Releases the mounts of a task that has ended: volumes that no other task uses are unmounted when this succeeds.
    /// Its files and its claim on its volumes stay until it is removed. May be repeated.
    ///
    /// # Errors
    /// Fails if the container cannot be killed, or a volume cannot be unmounted.
    pub async fn unmount(&self, task: TaskId) -> Result<(), ExecError> {
        // One that was cancelled or could not start has been killed, and may not be gone yet.
        if let Ok(container) = self.container(task)
            && container.ended().is_none()
        {
            let killed = container.group().kill(KILL_TIMEOUT).await;
            killed.map_err(|error| ExecError::from_chain(&error))?;
            let _ = tokio::time::timeout(KILL_TIMEOUT, container.wait()).await;
        }
        let (volumes, placeholders) = (self.volumes.clone(), self.placeholders.clone());
        off_runtime(move || {
            placeholders.remove(task);
            let unmounted = volumes.unmount(task);
            unmounted.map_err(|error| ExecError::from_chain(&error))
        })
        .await
    }

    /// Removes everything that is left of the container. Missing parts are not an error.
    ///
    /// # Errors
    /// Fails if the container cannot be deleted, or its resources cannot be released.
    pub async fn remove(&self, task: TaskId) -> Result<(), ExecError> {
        self.forwarders.finish(task).await;
        if let Ok(container) = self.container(task) {
            self.containers.keep_log(task, &container).await;
            container.delete().await.map_err(chain)?;
        }
        self.release(task).await?;
        self.containers.remove_run(task);
        Ok(())
    }

    /// Finds the containers that a previous daemon left, and removes orphaned resources.
    ///
    /// # Errors
    /// Fails if the state of the containers cannot be read.
    pub async fn recover(&self) -> Result<Vec<RecoveredContainer>, ExecError> {
        self.find_containers().await
    }

    /// Returns a notice for the user of a running task, for example that its volume was newly created; empty if there
    /// is none.
    pub fn note(&self, task: TaskId) -> String {
        self.notes().get(&task).cloned().unwrap_or_default()
    }

    /// Returns a container's health check: its spec's, or else the image's.
    pub(crate) async fn health_check(&self, request: &ContainerRequest) -> Option<Check> {
        let digest = self.origins.obtained(request).await.ok();
        let stored = digest.and_then(|digest| self.store.image(&digest));
        let image =
            stored.and_then(|stored| stored.config.healthcheck.as_ref().map(HealthCheck::from));
        Check::of(request.spec.health.as_ref(), image.as_ref())
    }

    /// Lists this node's named volumes in ascending order. Blocks briefly.
    pub fn volumes(&self) -> Vec<String> {
        self.volumes.names().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot list the volumes of this node");
            Vec::new()
        })
    }

    /// Lists the manifest digests of the complete images in ascending order.
    pub fn images(&self) -> Vec<Digest> {
        self.store
            .images()
            .iter()
            .map(|image| image.digest)
            .collect()
    }
}

fn chain(error: RuntimeError) -> ExecError {
    let mut chained = ExecError::from_chain(&error);
    if let RuntimeError::Start { code, .. } = error {
        chained.exit_code = Some(code);
    }
    chained
}

async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, ExecError> + Send + 'static,
) -> Result<T, ExecError> {
    blocking::run(work)
        .await
        .unwrap_or_else(|error| match error.is_panic() {
            true => Err(ExecError::new(format!("internal error: {error}"))),
            false => Err(ExecError::new("the daemon is shutting down")),
        })
}

fn exit(ended: &Ended) -> Exit {
    Exit {
        code: Some(ended.code),
        at: ended.at.into(),
        error: ended.reason.clone().unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests;

//! Containers that users run on this node, with or without a cluster.
//!
//! A container is a record, a root file system, volumes and a log. Each start adds a run, which the container layer
//! supervises like a task's container. One operation at a time changes a container, and it finishes even if its client
//! leaves. The agent never sees these containers.

mod bridge_table;
mod bridges;
mod build_network;
mod commit;
mod connections;
mod control;
mod create;
mod damaged;
mod debug;
mod events;
mod files;
mod handle;
mod health;
mod hosts;
mod namespaces;
mod network;
mod overlays;
mod record;
mod recover;
mod reserve;
mod run;
mod settings;
mod tasks;
mod update;

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use skep_image::Store;
use skep_image::registry::Registries;
use skep_netd::{LinuxKernel, Netd};
use skep_proto::error::with_causes;
use skep_proto::ids::TaskId;
use skep_proto::image::Digest;
use skep_runtime::runtime::Container;
use tokio::sync::OnceCell;
use tokio_util::sync::CancellationToken;

use crate::cluster::network::NodeNetwork;
use crate::cluster::peers::Peers;
use crate::containers::container::ContainerManager;
use crate::containers::entry::{Entry, Owner, Phase, Status};
use crate::containers::error::Error;
use crate::containers::health::log::{HealthLog, HealthRecord};
use crate::containers::table::Containers;
use crate::volumes::Volumes;
pub(crate) use control::StopOptions;
pub(crate) use debug::DebugContainer;
pub(crate) use handle::{Access, AttachTarget, Handle};
pub(crate) use tasks::TaskSources;

/// The directory of standalone containers in the data root and in the exec root.
const DIRECTORY: &str = "standalone";
/// The directory of their logs, below the data root.
pub const LOGS: &str = "standalone/logs";

/// What standalone containers need of the node.
#[derive(Clone)]
pub struct Config {
    /// Persistent state.
    pub data_root: PathBuf,
    /// State that is lost on reboot.
    pub exec_root: PathBuf,
    /// The parent cgroup of all containers.
    pub cgroup_parent: PathBuf,
    /// How the users of containers are remapped.
    pub remap: crate::containers::UserRemap,
    /// The node's images.
    pub store: Store,
    /// The node's volumes.
    pub volumes: Volumes,
    /// The node's network.
    pub network: NodeNetwork,
    /// Finds an image of the store by a reference that a user typed.
    pub find_image: fn(&Store, &str) -> Option<Digest>,
}

/// The standalone containers of this node; clones share the same state.
#[derive(Clone)]
pub struct Standalone {
    shared: Arc<Shared>,
    /// Opened on first use, so that a node without such containers pays nothing for them.
    engine: Arc<OnceCell<Arc<StandaloneRunner>>>,
}

/// What exists before the engine is open.
struct Shared {
    config: Config,
    table: Containers,
    /// Absent while the node has no worker.
    task_sources: Mutex<Option<TaskSources>>,
    bridges: Mutex<bridge_table::BridgeTable>,
    healths: HealthLog,
    events: tokio::sync::watch::Sender<events::EventLog>,
    /// Cancelled once background work may begin.
    resumed: CancellationToken,
    stopping: CancellationToken,
}

/// Performs the operations on standalone containers.
pub(crate) struct StandaloneRunner {
    shared: Arc<Shared>,
    exec: ContainerManager<Peers>,
    netd: Arc<Netd<LinuxKernel>>,
    records: record::Records,
}

async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let done = skep_runtime::blocking::run(work).await;
    done.unwrap_or_else(|_| Err(Error::shutting_down()))
}

impl std::fmt::Debug for Standalone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Standalone").finish_non_exhaustive()
    }
}

impl Standalone {
    /// Takes up the containers of a previous daemon. Call it before a worker starts, and [`Self::resume`] afterwards. A
    /// failure is logged, and the next operation tries again.
    pub fn open(config: Config) -> BoxFuture<'static, Self> {
        Box::pin(async move {
            let was_used = config.data_root.join(DIRECTORY).exists();
            let shared = Shared {
                config,
                table: Containers::default(),
                task_sources: Mutex::default(),
                bridges: Mutex::default(),
                healths: HealthLog::default(),
                events: tokio::sync::watch::Sender::default(),
                resumed: CancellationToken::new(),
                stopping: CancellationToken::new(),
            };
            let standalone = Self {
                shared: Arc::new(shared),
                engine: Arc::default(),
            };
            standalone.observe_table();
            if was_used && let Err(error) = standalone.engine().await {
                tracing::error!(%error, "cannot recover the standalone containers; they keep running");
            }
            standalone
        })
    }

    /// Begins to handle exits and to apply restart policies. This waits for the worker, so that the first container does
    /// not program the node's rules without the cluster's view.
    pub fn resume(&self) {
        self.shared.resumed.cancel();
    }

    /// Ends all background work. The containers keep running, unless `halt` says that the machine shuts down: they are
    /// stopped then, and the next daemon applies their restart policies.
    pub fn shutdown(&self, halt: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.shared.stopping.cancel();
            let interrupt = |run: Container| async move {
                let grace = run.stop_grace().unwrap_or(skep_proto::spec::STOP_GRACE);
                if let Err(error) = run.interrupt(grace).await {
                    let error = with_causes(&error);
                    tracing::warn!(
                        error,
                        "cannot stop a container before the machine shuts down"
                    );
                }
            };
            if halt {
                join_all(self.running().into_iter().map(interrupt)).await;
            }
            if let Some(engine) = self.engine.get() {
                engine.netd.stop_standalone_dns().await;
            }
        })
    }

    /// Returns the runs of the containers that are running.
    pub fn running(&self) -> Vec<Container> {
        self.all().iter().filter_map(|it| it.run()).collect()
    }

    /// Describes each container and bridge whose record is damaged, with the way to repair or remove it.
    pub fn damage(&self) -> Vec<String> {
        let bridges = self.shared.bridges.lock().damage.clone();
        self.all()
            .iter()
            .filter_map(|entry| entry.damage().cloned())
            .chain(bridges)
            .collect()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Entry>> {
        self.shared.of_users()
    }

    /// Returns the table of the node's containers. A worker adds those of its tasks to it.
    pub fn containers(&self) -> &Containers {
        &self.shared.table
    }

    pub(crate) fn config(&self) -> &Config {
        &self.shared.config
    }

    pub(crate) fn health(&self, id: TaskId) -> Option<HealthRecord> {
        self.shared.healths.of(id)
    }

    async fn engine(&self) -> Result<Arc<StandaloneRunner>, Error> {
        let open = || StandaloneRunner::open(Arc::clone(&self.shared));
        self.engine.get_or_try_init(open).await.cloned()
    }

    /// Runs an operation of the engine to its end, even if the caller is dropped.
    pub(crate) async fn perform<T, F>(
        &self,
        operation: impl FnOnce(Arc<StandaloneRunner>) -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let standalone = self.clone();
        to_its_end(async move { operation(standalone.engine().await?).await }).await
    }
}

/// Runs `work` to its end, even if the caller is dropped.
async fn to_its_end<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Result<T, Error> {
    // Boxed, so that operations with the same result share one instance of the task.
    let work: BoxFuture<'static, _> = Box::pin(work);
    let done = tokio::spawn(work).await;
    done.unwrap_or_else(|error| Err(Error::failed(error)))
}

impl Shared {
    fn of_users(&self) -> Vec<Arc<Entry>> {
        self.table.listed(Some(Owner::User))
    }

    /// Returns the container with this standalone ID, unless it is removed.
    fn of_user(&self, id: TaskId) -> Option<Arc<Entry>> {
        self.table.get(id).filter(|entry| entry.is_recorded())
    }
}

impl Config {
    pub(crate) fn log_directory(&self, id: TaskId) -> PathBuf {
        self.data_root.join(LOGS).join(id.to_string())
    }

    pub(crate) fn log_path(&self, id: TaskId) -> PathBuf {
        self.log_directory(id).join("log")
    }

    /// Returns where the records of an owner's containers are.
    fn records(&self, owner: Owner) -> record::Records {
        let directory = match owner {
            Owner::Task => "tasks",
            Owner::User => "records",
        };
        record::Records(self.data_root.join(DIRECTORY).join(directory))
    }

    /// Opens a container layer with directories of its own, which the agent's recovery does not read. Blocks.
    fn open_exec(&self, table: Containers) -> Result<ContainerManager<Peers>, Error> {
        use skep_runtime::runtime::{Runtime, RuntimePaths};
        let root = self.data_root.join(DIRECTORY);
        let runtime = Runtime::open(RuntimePaths {
            exec_root: self.exec_root.join(DIRECTORY),
            state_root: root.join("runs"),
            cgroup_parent: self.cgroup_parent.clone(),
        });
        // It pulls nothing: a client pulls a missing image, with its user's login.
        Ok(ContainerManager::open(
            self.store.clone(),
            Peers::none(),
            Registries::default(),
            runtime.map_err(Error::failed)?,
            root.join("files"),
            self.volumes.clone(),
            table,
        )?
        .with_remap(self.remap))
    }
}

impl StandaloneRunner {
    /// Runs work in the background, from the daemon's start to its shutdown.
    fn spawn(&self, work: BoxFuture<'static, ()>) {
        let resumed = self.shared.resumed.clone();
        let stopping = self.shared.stopping.clone();
        tokio::spawn(stopping.run_until_cancelled_owned(async move {
            resumed.cancelled().await;
            work.await;
        }));
    }
}

/// Logs the failure of a step that must not hold up the next ones.
fn warn<E: std::error::Error>(id: TaskId, what: &str, result: Result<(), E>) {
    if let Err(error) = result {
        tracing::warn!(container.id = %id, error = with_causes(&error), "{what}");
    }
}

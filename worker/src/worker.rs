//! The worker's public interface: assembles its components and shuts them down.

mod backups;
mod disk_maintenance;
mod disk_probe;
mod error;
mod halt;
mod image_pulls;
mod log_retention;
mod problems;
mod standby_copies;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_netd::LinuxKernel;
use skep_proto::channel::Identity;
use skep_proto::ids::{NodeId, RequestId};
use skep_proto::image::Image;
use skep_proto::node::Role;
use skep_proto::wire::node_tasks_server::NodeTasks;
use skep_proto::wire::{self, WireId};
use tokio::sync::watch;
use tokio::task::JoinHandle;

pub use self::error::WorkerError;
use crate::agent::Agent;
use crate::agent::db::{Db, DbError};
use crate::agent::drill::{self, Drills, FaultInjectors, RestartFn};
use crate::agent::session::Session;
use crate::agent::session::address::OwnAddress;
use crate::agent::witnesses;
use crate::cluster::dial::{CurrentRoots, Dial};
use crate::cluster::images::ClusterImages;
use crate::cluster::info::ClusterInfo;
use crate::cluster::members::Members;
use crate::cluster::network::{AgentClaim, NodeNetwork};
use crate::cluster::overlay_client::grants;
use crate::cluster::peers::Peers;
use crate::cluster::report::Outbox;
use crate::containers::container::ContainerManager;
use crate::containers::{log_archive, table};
use crate::rpc::blobs::BlobServer;
use crate::rpc::streams::{Sources, StandaloneService, StreamServer, TaskServer};
use crate::rpc::volume_transfer::TransferServer;
use crate::standalone::Standalone;
use crate::volumes::Volumes;
use skep_image::Store;
use skep_image::registry::Registries;
use skep_runtime::runtime::{Runtime, RuntimePaths};

/// For the tasks of a node that leaves to be removed, on top of their stop grace period.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The directory of per-container files, below the data root.
const FILES: &str = "files";
/// Time allowed for the session to announce that the daemon is stopping.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// What a worker is started with.
#[derive(Clone)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Persistent state, such as `/var/lib/skep`. The worker uses `images`, `volumes`, `containers`, `files` and
    /// `worker.redb` below it.
    pub data_root: PathBuf,
    /// State that is lost on reboot, such as `/run/skep`. The worker uses `exec`, `netns` and `net` below it.
    pub exec_root: PathBuf,
    /// The parent cgroup of all containers, such as `skep`.
    pub cgroup_parent: PathBuf,
    /// How the users of containers are remapped.
    pub remap: crate::containers::UserRemap,
    /// Labels of this node's daemon.
    pub labels: BTreeMap<String, String>,
    /// This node's generic resources that tasks can reserve, by kind.
    pub generic: BTreeMap<String, u64>,
    /// Managers to try in addition to the stored ones.
    pub managers: Vec<SocketAddr>,
    /// How this node is reached.
    pub address: OwnAddress,
    /// Connects to other nodes.
    pub dial: Dial,
    /// Returns the roots that this node's identity chains to.
    pub worn: CurrentRoots,
    /// The registry client.
    pub registries: Registries,
    /// This node's volumes, already open, since they exist without a cluster.
    pub volumes: Volumes,
    /// The table of this node's containers, which also has the standalone ones.
    pub containers: table::Containers,
    /// Restarts the daemon, for a drill.
    pub again: RestartFn,
    /// Managers keep another machine with this node's identity, so no session is requested.
    pub aside: bool,
}

impl std::fmt::Debug for Config {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Config")
            .field("node", &self.node)
            .field("data_root", &self.data_root)
            .field("exec_root", &self.exec_root)
            .field("managers", &self.managers)
            .finish_non_exhaustive()
    }
}

type Containers = ContainerManager<Peers>;

/// A running worker.
pub struct Worker {
    agent: Arc<Agent<Containers, LinuxKernel>>,
    drills: Arc<Drills<Containers, LinuxKernel>>,
    store: Store,
    outbox: Arc<Outbox>,
    db: Db,
    stopping: watch::Sender<bool>,
    connected: watch::Receiver<Option<SocketAddr>>,
    info: watch::Receiver<ClusterInfo>,
    pointing: watch::Sender<Option<SocketAddr>>,
    addressing: watch::Sender<OwnAddress>,
    session: JoinHandle<()>,
    data_root: PathBuf,
    dial: Dial,
    streams: StreamServer,
    transfer: TransferServer,
    network: AgentClaim,
}

impl Worker {
    /// Recovers what a previous daemon left, then runs sessions with managers. `store` is this node's image store,
    /// already open, since images can be loaded without a cluster. The node's standalone containers also use `network`.
    ///
    /// # Errors
    /// Fails if this machine does not meet a requirement; nothing is changed then.
    pub fn start(
        config: Config,
        store: Store,
        network: NodeNetwork,
    ) -> BoxFuture<'static, Result<Self, WorkerError>> {
        // Boxed, so that the agent and the session are compiled here and not in the caller's crate.
        Box::pin(Self::open(config, store, network))
    }

    async fn open(config: Config, store: Store, network: NodeNetwork) -> Result<Self, WorkerError> {
        let (connected, seen) = watch::channel(None);
        let peers = Peers::new(Arc::clone(&config.dial), seen.clone());
        let root = config.data_root.clone();
        let db = off_runtime(move || Ok(Db::open(&root)?)).await?;
        let parts = (config.clone(), store.clone(), peers.clone());
        let exec = Arc::new(off_runtime(move || open_exec(&parts.0, parts.1, parts.2)).await?);
        let claim = network.claim(config.dial.clone(), seen.clone());
        let netd = network.open(&config.exec_root).await?;
        // The stored view may be old.
        netd.expect_views_for(Duration::ZERO);
        let outbox = disk_maintenance::outbox(&config).await;
        outbox.volumes(config.volumes.names()?);
        let agent = Agent::open(config.node, exec.clone(), netd, db.clone(), outbox.clone());
        let agent = agent.await?;
        config.volumes.join(config.node, agent.assignment());
        let drills = Drills::open(&agent, &db, fault_injectors(&config)).await?;
        let managers = known_managers(&db, &config.managers)?;
        let (stopping, stop) = watch::channel(false);
        let (pointing, pointed) = watch::channel(None);
        let addressing = watch::Sender::new(config.address);
        let (info, updates) = watch::channel(initial_info(&config, &managers));
        let disk_maintenance = disk_maintenance::run(&config, &store, &outbox, &seen, &exec);
        let sources = sources(&config, &agent);
        let streams = StreamServer::new(exec.table().clone(), updates.clone(), sources);
        let transfer = TransferServer::new(
            config.volumes,
            Arc::clone(&outbox),
            updates.clone(),
            Arc::clone(&config.dial),
        );
        let session = Session {
            agent: Arc::clone(&agent),
            drills: Arc::clone(&drills),
            exec,
            outbox: Arc::clone(&outbox),
            db: db.clone(),
            dial: Arc::clone(&config.dial),
            worn: config.worn,
            peers,
            labels: config.labels,
            public_addresses: Default::default(),
            generic: config.generic,
            address: addressing.subscribe(),
            managers,
            pointed,
            stopping: stop,
            connected,
            info,
        };
        Ok(Self {
            agent,
            drills,
            store,
            outbox,
            db,
            stopping,
            connected: seen,
            info: updates,
            pointing,
            addressing,
            session: spawn_session(session, disk_maintenance),
            data_root: config.data_root,
            dial: config.dial,
            streams,
            transfer,
            network: claim,
        })
    }

    /// Opens a node's image store below its data root.
    ///
    /// # Errors
    /// Fails if it cannot be opened or another daemon is using it.
    pub fn open_store(data_root: &std::path::Path) -> Result<Store, WorkerError> {
        Ok(Store::open(&data_root.join("images"))?)
    }

    /// Opens a node's volumes below its data root.
    ///
    /// # Errors
    /// Fails if they cannot be opened.
    pub fn open_volumes(data_root: &std::path::Path) -> Result<Volumes, WorkerError> {
        Ok(Volumes::open(&data_root.join("volumes"))?)
    }

    /// Changes how this node is reached, and tells the managers in a new session.
    pub fn set_address(&self, new: OwnAddress) {
        self.addressing.send_if_modified(|own| {
            let old = std::mem::replace(own, new);
            (old.advertise, old.data_path) != (new.advertise, new.data_path)
        });
    }

    /// Tells managers which volumes are here now.
    pub fn volumes_changed(&self, names: Vec<String>) {
        self.outbox.volumes(names);
    }

    /// This node's images. After a load or an import, `images_changed` tells managers.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Tells managers which images are here now.
    pub fn images_changed(&self) {
        self.cluster_images().report();
    }

    /// Returns this node's access to the images of the cluster.
    pub fn cluster_images(&self) -> ClusterImages {
        ClusterImages {
            store: self.store.clone(),
            outbox: Arc::clone(&self.outbox),
            dial: Arc::clone(&self.dial),
            leader: self.connected.clone(),
        }
    }

    /// Registers the name of an image that this node holds with the cluster.
    ///
    /// # Errors
    /// `Unavailable` while there is no leader; retry with the same request id.
    pub async fn name_image(
        &self,
        request: RequestId,
        image: &Image,
    ) -> Result<tonic::Response<()>, tonic::Status> {
        let unreachable = |error| tonic::Status::unavailable(format!("no manager: {error}"));
        let leader = *self.connected.borrow();
        let leader = leader.ok_or_else(|| unreachable("this node has no session".to_owned()))?;
        let channel = (self.dial)(leader, Some(Role::Manager)).await;
        let channel = channel.map_err(|error| unreachable(error.to_string()))?;
        let message = wire::NameImageRequest {
            request: request.to_bytes(),
            image: Some(image.into()),
        };
        let mut client = wire::dispatch_client::DispatchClient::new(channel);
        Ok(client.name_image(message).await?.map(|_| ()))
    }

    /// Returns the service that sends this node's blobs to other nodes, to be served with the node's other services.
    pub fn blobs(&self) -> BlobServer {
        let members = Members::new(Arc::clone(&self.dial), self.connected.clone());
        BlobServer::new(self.store.clone(), members).copying_from(self.cluster_images())
    }

    /// Returns the container service for users and managers, to be served with the node's other services.
    pub fn streams(&self) -> StreamServer {
        self.streams.clone()
    }

    /// Returns the service for work in and beside this node's tasks, to be served with the node's other services.
    pub fn task_service(&self, standalone: Standalone) -> impl NodeTasks + Clone + use<> {
        TaskServer {
            streams: self.streams(),
            standalone: StandaloneService(standalone),
            puller: Arc::downgrade(self.agent.exec()),
        }
    }

    /// Returns the service that moves volumes from and to this node, to be served with the node's other services.
    pub fn volume_transfer(&self) -> TransferServer {
        self.transfer.clone()
    }

    /// Returns the service that says whether this node has a leader, to be served with the node's other services.
    pub fn witness(&self) -> impl wire::witness_server::Witness + Clone + use<> {
        witnesses::WitnessService {
            manager: self.connected.clone(),
            dial: Arc::clone(&self.dial),
        }
    }

    /// Keeps a process ready that renews leases while this daemon does not. Never returns.
    pub fn keep_leases(&self, identity: Identity, exec_root: PathBuf) -> BoxFuture<'static, ()> {
        Box::pin(crate::standby::lease_keeper::keep_running(
            self.agent.assignment(),
            identity,
            exec_root,
        ))
    }

    /// Returns this node's containers, for inspection.
    pub fn containers(&self) -> table::Containers {
        self.streams.containers().clone()
    }

    /// Watches the manager of the current session.
    pub fn connected(&self) -> watch::Receiver<Option<SocketAddr>> {
        self.connected.clone()
    }

    /// Makes one session attempt with a manager that is not in the known list.
    pub fn point_at(&self, manager: SocketAddr) {
        self.pointing.send_replace(Some(manager));
    }

    /// Watches the managers' addresses and this node's membership, as last reported.
    pub fn cluster_info(&self) -> watch::Receiver<ClusterInfo> {
        self.info.clone()
    }

    /// Leaves the cluster: every task is stopped with its signal and grace period, and what was remembered of the cluster goes.
    ///
    /// # Errors
    /// When something cannot be removed.
    pub async fn leave(self) -> Result<(), WorkerError> {
        let netd = self.agent.netd().upgrade();
        let view = netd.and_then(|it| it.assigned_view());
        let held = view.map_or_else(Vec::new, |(me, view)| grants(me, &view));
        let managers = self.network.0.pinned(!held.is_empty()).await;
        self.session.abort();
        self.drills.stop().await;
        let containers = self.containers().tasks();
        let longest = containers.iter().map(|it| self.grace_of(it)).max();
        let timeout = LEAVE_TIMEOUT.saturating_add(longest.unwrap_or_default());
        if !self.agent.give_up(timeout).await {
            tracing::warn!("some tasks did not end in {timeout:?}");
        }
        managers.release(held).await;
        self.agent.stop().await;
        self.containers().forget_tasks();
        let Self {
            agent,
            drills,
            db,
            data_root,
            ..
        } = self;
        drop((agent, drills));
        db.close().await;
        // The next cluster must not read the logs of this one. A node that has removed no task has none.
        drop(tokio::fs::remove_dir_all(data_root.join(log_archive::DIRECTORY)).await);
        Ok(Db::forget(&data_root)?)
    }

    /// Announces that the daemon is stopping in order to restart, and shuts down. Containers keep running, and another
    /// worker may then be started with the same directories.
    pub async fn shutdown(mut self) {
        self.stopping.send_replace(true);
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, &mut self.session)
            .await
            .is_err()
        {
            self.session.abort();
            let _ = (&mut self.session).await;
        }
        self.drills.stop().await;
        self.agent.stop().await;
        let Self {
            agent, drills, db, ..
        } = self;
        drop((agent, drills));
        db.close().await;
    }
}

fn spawn_session(
    session: Session<Containers, LinuxKernel>,
    disk_maintenance: BoxFuture<'static, ()>,
) -> JoinHandle<()> {
    let witnesses = witnesses::run(session.agent.clone(), session.dial.clone());
    tokio::spawn(async move {
        tokio::select! {
            () = session.run() => {}
            () = witnesses => {}
            () = disk_maintenance => {}
        }
    })
}

/// Returns what is known of the cluster before the first session.
fn initial_info(config: &Config, managers: &[SocketAddr]) -> ClusterInfo {
    ClusterInfo {
        managers: managers.to_vec(),
        rival: config.aside,
        ..ClusterInfo::default()
    }
}

/// Returns the stored managers plus the additional ones.
fn known_managers(db: &Db, further: &[SocketAddr]) -> Result<Vec<SocketAddr>, DbError> {
    let mut managers = db.managers()?;
    for one in further {
        if !managers.contains(one) {
            managers.push(*one);
        }
    }
    Ok(managers)
}

fn fault_injectors(config: &Config) -> FaultInjectors {
    FaultInjectors {
        again: Arc::clone(&config.again),
        cutter: drill::cutter(),
        data_root: config.data_root.clone(),
    }
}

/// Returns the sources of container details.
fn sources(config: &Config, agent: &Agent<Containers, LinuxKernel>) -> Sources {
    Sources {
        node: config.node,
        assignment: agent.assignment(),
        healths: agent.healths(),
        outbox: agent.outbox(),
        diagnosis: crate::rpc::streams::Diagnosis(agent.netd()),
        volumes: config.volumes.clone(),
        files: files(config),
    }
}

fn open_exec(config: &Config, store: Store, peers: Peers) -> Result<Containers, WorkerError> {
    let runtime = Runtime::open(RuntimePaths {
        exec_root: config.exec_root.join("exec"),
        state_root: config.data_root.join("containers"),
        cgroup_parent: config.cgroup_parent.clone(),
    })?;
    let (registries, volumes) = (config.registries.clone(), config.volumes.clone());
    let table = config.containers.clone();
    // Those of an earlier worker of this daemon may be gone. Recovery finds the others again.
    table.forget_tasks();
    table.open_archive(config.data_root.join(log_archive::DIRECTORY));
    let exec = ContainerManager::open(
        store,
        peers,
        registries,
        runtime,
        files(config),
        volumes,
        table,
    )?;
    Ok(exec.with_remap(config.remap))
}

/// Returns the directory of per-container files. It is not below the exec root: containers can write to some of these
/// files without limit and could fill /run, which the whole machine needs, and the init among them must be executable,
/// which /run often forbids.
fn files(config: &Config) -> PathBuf {
    config.data_root.join(FILES)
}

async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, WorkerError> + Send + 'static,
) -> Result<T, WorkerError> {
    // Boxed, so that callers with the same result share one instance of the task.
    let work: Box<dyn FnOnce() -> Result<T, WorkerError> + Send> = Box::new(work);
    skep_runtime::blocking::spawn(work)
        .await
        .unwrap_or(Err(WorkerError::Ending))
}

#[cfg(test)]
mod tests;

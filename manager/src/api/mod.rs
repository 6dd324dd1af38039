//! The control API for users: reads committed state and proposes the requested changes. It has only handlers:
//! whatever goes on after a response is decided by `leader`.
//!
//! The leader handles all calls (`forward`). A command carries a request id, and a repeat gets the first response. A
//! command that changes nothing returns immediately, without a log entry.

mod backups;
mod conceal;
mod drain;
mod drill_checks;
mod drills;
mod drills_rpc;
mod encryption;
mod event_filter;
mod events;
mod files;
mod files_rpc;
mod firewall;
mod history;
mod image_copies;
mod image_ports;
mod images;
mod labels;
mod maintenance;
mod monitoring;
mod networks;
mod nodes;
mod noop_revisions;
mod notifications;
mod pre_update;
mod rebalance;
mod roles;
mod rollout;
mod root;
mod routes;
mod rpc;
mod run_mode;
mod runs;
mod scheduling;
mod service_list;
mod services;
mod settings;
mod show;
mod stacks;
mod submission;
mod task_access;
mod tasks;
mod tokens;
mod volume_moves;
pub(crate) mod volumes;
mod warnings;
mod watch;

use std::future::Future;
use std::sync::Arc;

use skep_proto::ids::{NodeId, RequestId};
use skep_proto::level::{Feature, UpgradeNeeded};
use skep_proto::wire;
use tokio::sync::Mutex;
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic::{Code, Status};

use crate::decision::LeaderView;
use crate::leader::monitor::ProblemMonitor;
use crate::leader::{self, LiveState};
use crate::peers::Peers;
use crate::raft::Consensus;
use crate::raft_store::RaftStore;
use crate::rpc::errors;
use crate::state::{Answer, Change, State};
use crate::streams::NodeChannels;

pub use crate::rpc::forward::Forward;
pub use images::{ImageResolver, NoRegistry, ResolvedImage, SharedResolver, Unresolved};
pub use settings::validate_init_spec;

/// Maximum number of attempts for a change that conflicts with another.
const MAX_ATTEMPTS: usize = 10;

/// Serves the user services in front of a manager, for example to authenticate or forward their calls.
pub trait Front {
    /// Adds a service with the name of `N`.
    fn add<N: NamedService + 'static>(&self, routes: Routes) -> Routes;
}

macro_rules! user_services {
    ($($($server:ident)::+),+ $(,)?) => {
        /// Adds every user service to `routes`, as `front` serves it.
        pub fn add_user_services(mut routes: Routes, front: &impl Front) -> Routes {
            $(routes = front.add::<$($server)::+<Control>>(routes);)+
            routes
        }

        /// Returns the user services themselves.
        pub(crate) fn user_services(control: &Control) -> Routes {
            Routes::default()$(.add_service($($server)::+::new(control.clone())))+
        }
    };
}

user_services! {
    wire::control_server::ControlServer,
    wire::drills_server::DrillsServer,
    wire::tokens_server::TokensServer,
    wire::volume_moves_server::VolumeMovesServer,
    wire::backups_server::BackupsServer,
    wire::cluster_volumes_server::ClusterVolumesServer,
    wire::encryption_server::EncryptionServer,
    wire::history_server::HistoryServer,
    wire::runs_server::RunsServer,
    wire::task_access_server::TaskAccessServer,
    wire::maintenance_server::MaintenanceServer,
    wire::monitoring_server::MonitoringServer,
    wire::notifications_server::NotificationsServer,
    wire::routing_server::RoutingServer,
    wire::scheduling_server::SchedulingServer,
    wire::stacks_server::StacksServer,
}

/// The roles that may make a call remotely. Admins may make every listed call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permission {
    /// Admins only.
    Admin,
    /// Readers.
    Read,
    /// Readers, and deploy tokens for their own services.
    ReadOrDeploy,
    /// Deploy tokens, for their own services and within their bounds.
    Deploy,
}

/// All calls that are available remotely. One that is not listed is denied to all remote users, and a test flags it.
pub const CALLS: &[(&str, Permission)] = &[
    ("/skep.v1.Control/CreateService", Permission::Admin),
    ("/skep.v1.Control/UpdateService", Permission::Deploy),
    ("/skep.v1.Control/RollbackService", Permission::Deploy),
    ("/skep.v1.Control/ChangeRollout", Permission::Deploy),
    ("/skep.v1.Control/RemoveService", Permission::Admin),
    ("/skep.v1.Control/RebalanceServices", Permission::Admin),
    ("/skep.v1.Control/CheckChanges", Permission::Deploy),
    ("/skep.v1.Control/ListServices", Permission::Read),
    ("/skep.v1.Control/GetService", Permission::ReadOrDeploy),
    ("/skep.v1.Control/WatchService", Permission::ReadOrDeploy),
    ("/skep.v1.Control/ListTasks", Permission::ReadOrDeploy),
    ("/skep.v1.Control/GetTask", Permission::ReadOrDeploy),
    // The response names nodes and what else runs on them.
    ("/skep.v1.Control/WhyTask", Permission::Read),
    ("/skep.v1.Control/ListNodes", Permission::Read),
    ("/skep.v1.Control/GetNode", Permission::Read),
    ("/skep.v1.Control/UpdateNode", Permission::Admin),
    ("/skep.v1.Control/DrainNode", Permission::Admin),
    ("/skep.v1.Control/RemoveNode", Permission::Admin),
    ("/skep.v1.Control/RemoveManager", Permission::Admin),
    ("/skep.v1.Control/CreateNetwork", Permission::Admin),
    ("/skep.v1.Control/ListNetworks", Permission::Read),
    ("/skep.v1.Control/GetNetwork", Permission::ReadOrDeploy),
    ("/skep.v1.Control/RemoveNetwork", Permission::Admin),
    ("/skep.v1.Control/CreateFile", Permission::Admin),
    ("/skep.v1.Control/ListFiles", Permission::Read),
    // The content of a secret is never returned.
    ("/skep.v1.Control/GetFile", Permission::Read),
    ("/skep.v1.Control/RemoveFile", Permission::Admin),
    ("/skep.v1.Control/RotateFile", Permission::Admin),
    ("/skep.v1.Control/PutImage", Permission::Admin),
    ("/skep.v1.Control/ListImages", Permission::Read),
    ("/skep.v1.Control/ForgetImage", Permission::Admin),
    ("/skep.v1.Control/ReplicateImage", Permission::Admin),
    ("/skep.v1.Control/GetCluster", Permission::Read),
    ("/skep.v1.Control/UpdateCluster", Permission::Admin),
    // A join token lets its holder become a manager.
    ("/skep.v1.Control/JoinTokens", Permission::Admin),
    // The key decrypts the data on a manager's disk.
    ("/skep.v1.Control/UnlockKey", Permission::Admin),
    ("/skep.v1.Control/SwarmRoot", Permission::Admin),
    ("/skep.v1.Control/Events", Permission::Read),
    // A drill stops containers and disconnects nodes.
    ("/skep.v1.Drills/PlanDrill", Permission::Admin),
    ("/skep.v1.Drills/BeginDrill", Permission::Admin),
    ("/skep.v1.Drills/WatchDrill", Permission::Admin),
    ("/skep.v1.Drills/EndDrill", Permission::Admin),
    ("/skep.v1.Drills/ListDrills", Permission::Admin),
    ("/skep.v1.VolumeMoves/MoveVolume", Permission::Admin),
    ("/skep.v1.VolumeMoves/GetVolumeMove", Permission::Read),
    ("/skep.v1.VolumeMoves/CancelVolumeMove", Permission::Admin),
    ("/skep.v2.Backups/ConfigureBackups", Permission::Admin),
    ("/skep.v2.Backups/StartBackup", Permission::Admin),
    ("/skep.v2.Backups/GetBackupRun", Permission::Read),
    ("/skep.v2.Backups/ListBackups", Permission::Read),
    ("/skep.v2.Backups/RemoveBackups", Permission::Admin),
    ("/skep.v2.Backups/StartRestore", Permission::Admin),
    ("/skep.v2.Backups/GetRestore", Permission::Read),
    ("/skep.v2.Backups/CancelRestore", Permission::Admin),
    ("/skep.v2.Backups/CancelBackup", Permission::Admin),
    ("/skep.v2.Backups/StartRepositoryCheck", Permission::Admin),
    ("/skep.v2.Backups/GetRepositoryCheck", Permission::Read),
    ("/skep.v2.ClusterVolumes/ListCopies", Permission::Read),
    ("/skep.v2.ClusterVolumes/UseCopy", Permission::Admin),
    ("/skep.v2.ClusterVolumes/PromoteStandby", Permission::Admin),
    ("/skep.v2.ClusterVolumes/RemoveCopy", Permission::Admin),
    ("/skep.v2.ClusterVolumes/SetVolumeLoss", Permission::Admin),
    ("/skep.v2.Encryption/GetEncryption", Permission::Read),
    ("/skep.v2.Encryption/SetEncryption", Permission::Admin),
    ("/skep.v2.History/GetUsageHistory", Permission::Read),
    ("/skep.v2.History/ListAuditEntries", Permission::Admin),
    ("/skep.v2.Runs/StartRun", Permission::Admin),
    ("/skep.v2.TaskAccess/AttachRun", Permission::Admin),
    // A task's files include its secrets.
    ("/skep.v2.TaskAccess/CopyFromTask", Permission::Admin),
    ("/skep.v2.TaskAccess/CopyToTask", Permission::Admin),
    ("/skep.v2.TaskAccess/DebugTask", Permission::Admin),
    ("/skep.v2.TaskAccess/FindTask", Permission::Admin),
    ("/skep.v2.TaskAccess/ForwardPort", Permission::Admin),
    ("/skep.v2.TaskAccess/GetTaskStats", Permission::Read),
    ("/skep.v2.TaskAccess/ListLogGaps", Permission::Read),
    ("/skep.v2.TaskAccess/StatTaskPath", Permission::Admin),
    ("/skep.v2.Maintenance/ListTurns", Permission::Read),
    ("/skep.v2.Maintenance/PlanStop", Permission::Read),
    ("/skep.v2.Maintenance/RequestTurn", Permission::Admin),
    ("/skep.v2.Maintenance/AdvanceTurn", Permission::Admin),
    ("/skep.v2.Monitoring/GetStatus", Permission::Read),
    ("/skep.v2.Monitoring/GetLocalStatus", Permission::Read),
    ("/skep.v2.Monitoring/GetUsage", Permission::Read),
    // A webhook makes the leader send requests to any address, and even its host name may be a secret.
    ("/skep.v2.Notifications/AddWebhook", Permission::Admin),
    ("/skep.v2.Notifications/ListWebhooks", Permission::Admin),
    ("/skep.v2.Notifications/TestWebhook", Permission::Admin),
    ("/skep.v2.Notifications/RemoveWebhook", Permission::Admin),
    ("/skep.v2.Routing/ListRoutes", Permission::Read),
    ("/skep.v2.Routing/PlanMigration", Permission::Read),
    ("/skep.v2.Routing/ReadAccessLogs", Permission::Read),
    ("/skep.v2.Routing/RenewCertificate", Permission::Admin),
    ("/skep.v2.Routing/UpdateRouteSettings", Permission::Admin),
    ("/skep.v2.Scheduling/ListJobs", Permission::Read),
    ("/skep.v2.Scheduling/ListUnreachableTasks", Permission::Read),
    ("/skep.v2.Scheduling/PredictLosses", Permission::Read),
    ("/skep.v2.Scheduling/RunJob", Permission::Admin),
    ("/skep.v2.Scheduling/SuspendJob", Permission::Admin),
    ("/skep.v2.Stacks/BeginRelease", Permission::Deploy),
    ("/skep.v2.Stacks/SubmitRelease", Permission::Deploy),
    ("/skep.v2.Stacks/AdvanceRelease", Permission::Deploy),
    ("/skep.v2.Stacks/ListReleases", Permission::ReadOrDeploy),
    ("/skep.v1.Builds/Build", Permission::Admin),
    ("/skep.v1.Tokens/CreateToken", Permission::Admin),
    ("/skep.v1.Tokens/ListTokens", Permission::Read),
    ("/skep.v1.Tokens/GetToken", Permission::Read),
    ("/skep.v1.Tokens/RemoveToken", Permission::Admin),
    ("/skep.v1.Tokens/ReadmitToken", Permission::Admin),
    ("/skep.v1.Tokens/UpdateToken", Permission::Admin),
    // A deploy token needs a right of its own for this.
    ("/skep.v1.Streams/Logs", Permission::ReadOrDeploy),
    ("/skep.v1.Streams/Usage", Permission::Read),
    ("/skep.v1.Streams/Exec", Permission::Admin),
    ("/skep.v1.Streams/Probe", Permission::Admin),
    ("/skep.v1.Streams/DiagnoseNetwork", Permission::Admin),
    (
        "/skep.v1.Streams/AnonymousVolumes",
        Permission::ReadOrDeploy,
    ),
];

/// The control API service.
#[derive(Clone)]
pub struct Control {
    store: RaftStore,
    consensus: Consensus<State>,
    live: LiveState,
    me: NodeId,
    resolver: SharedResolver,
    /// Serializes manager removals: the quorum check must hold until the manager has left.
    departures: Arc<Mutex<()>>,
    /// Serializes network creation: concurrent calls would pick the same free subnet and network number.
    networks: Arc<Mutex<()>>,
    nodes: NodeChannels,
    pub(crate) monitor: ProblemMonitor,
    peers: Peers,
}

impl Control {
    /// Creates the service beside the leader's tasks of `scope`. It queries registries through `resolver`.
    pub(crate) fn new(scope: &leader::Scope, resolver: SharedResolver, peers: Peers) -> Self {
        Self {
            store: scope.store.clone(),
            consensus: scope.consensus.clone(),
            live: scope.live.clone(),
            me: scope.node,
            resolver,
            departures: Arc::default(),
            networks: Arc::default(),
            nodes: scope.nodes.clone(),
            monitor: scope.monitor.clone(),
            peers,
        }
    }

    /// Returns what the stop guard needs to know of this leader.
    fn view(&self) -> LeaderView {
        self.live.view(self.store.now())
    }

    /// Linearizable read: includes every write acknowledged before this call.
    async fn read(&self) -> Result<State, Status> {
        self.store
            .read()
            .await
            .map_err(|error| errors::not_read(&error))
    }

    /// Returns the committed state, or the local state if the user allowed a stale read.
    async fn read_as(&self, stale: bool) -> Result<State, Status> {
        if stale {
            Ok(self.store.stale())
        } else {
            self.read().await
        }
    }

    /// Commits all of `changes` or none. Returns the log index.
    async fn commit(
        &self,
        request: RequestId,
        response: Answer,
        changes: Vec<Change>,
    ) -> Result<u64, Status> {
        let outcome = self
            .store
            .command(request, response, changes)
            .await
            .map_err(|error| errors::not_committed(&error))?;
        errors::check(&outcome)?;
        Ok(outcome.index)
    }

    fn cluster(&self, state: &State) -> Result<Arc<skep_proto::cluster::Cluster>, Status> {
        state
            .cluster()
            .cloned()
            .ok_or_else(|| Status::unavailable("the cluster is still being initialized; try again"))
    }
}

/// Refuses a request that needs `feature` while a manager runs the previous release.
fn require(state: &State, feature: Feature) -> Result<(), Status> {
    if state.has(feature) {
        return Ok(());
    }
    let error = UpgradeNeeded(feature);
    Err(Status::failed_precondition(error.to_string()))
}

/// Retries a command that conflicted with another change. The user gave no version, and the planner may modify services
/// and nodes at any time, so the conflict is not the user's concern.
async fn retry_on_conflict<T, F>(attempt: impl Fn() -> F) -> Result<T, Status>
where
    F: Future<Output = Result<T, Status>>,
{
    for _ in 1..MAX_ATTEMPTS {
        match attempt().await {
            Err(status) if status.code() == Code::Aborted => {}
            ended => return ended,
        }
    }
    attempt().await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tonic::{Code, Status};

    use super::{MAX_ATTEMPTS, retry_on_conflict};

    /// How often a command was tried that meets another change so many times, and whether it got through.
    async fn tried(meets: usize) -> (usize, Result<usize, Code>) {
        let tries = Cell::new(0);
        let ended = retry_on_conflict(|| async {
            tries.set(tries.get() + 1);
            if tries.get() > meets {
                return Ok(meets);
            }
            Err(Status::aborted("it has changed meanwhile"))
        });
        let ended = ended.await.map_err(|status| status.code());
        (tries.get(), ended)
    }

    #[tokio::test]
    async fn conflicts_are_retried_a_limited_number_of_times() {
        assert_eq!(tried(0).await, (1, Ok(0)));
        assert_eq!(
            tried(MAX_ATTEMPTS - 1).await,
            (MAX_ATTEMPTS, Ok(MAX_ATTEMPTS - 1))
        );
        assert_eq!(
            tried(MAX_ATTEMPTS).await,
            (MAX_ATTEMPTS, Err(Code::Aborted))
        );
        let tries = Cell::new(0);
        let refused: Result<(), Status> = retry_on_conflict(|| async {
            tries.set(tries.get() + 1);
            Err(Status::not_found("there is none"))
        })
        .await;
        assert_eq!(refused.map_err(|status| status.code()), Err(Code::NotFound));
        assert_eq!(tries.get(), 1);
    }
}

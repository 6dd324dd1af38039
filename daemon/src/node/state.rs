//! The node's state in each phase of its life cycle, and the results of changing the phase.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use parking_lot::RwLock;
use skep_image::Store;
use skep_image::registry::Registries;
use skep_manager::remote::CertificateAuth;
use skep_manager::{Manager, UserService};
use skep_proto::channel::Identity;
use skep_proto::host_problem::HostProblems;
use skep_proto::ids::{ClusterId, NodeId};
use skep_proto::node::Role;
use skep_proto::unlock::UnlockKey;
use skep_worker::identity::IdentityStore;
use skep_worker::standalone::Standalone;
use skep_worker::volumes::Volumes;
use skep_worker::{Backups, NodeNetwork, Worker};
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::audit::AuditLog;
use crate::audit_layer::audited;
use crate::config::Settings;
use crate::listener::NodeListener;
use crate::membership::Membership;
use crate::streams::Streams;

/// The manager's directory in the data root.
pub(super) const MANAGER: &str = "manager";
/// The error for a node that has a membership record but no identity file.
pub(super) const IDENTITY_MISSING: &str = "the file \"identity\" with this node's key and certificate is gone from the data root: restore it. If there is no \
    copy: move membership.json and membership.json.bak out of the data root, start the daemon, run skep swarm leave --force, \
    and join the cluster again";
/// The error shown to users of a locked manager.
pub(super) const LOCKED: &str =
    "this manager is locked after a daemon restart; unlock it with: skep swarm unlock";

/// The state of this daemon's node, in or out of a cluster.
pub struct Node {
    pub(super) config: Settings,
    pub(super) home: IdentityStore,
    pub(super) store: Store,
    pub(super) registries: Registries,
    pub(super) volumes: Volumes,
    /// Removals of volumes that the managers are still to be told of.
    pub(super) unreported_removals: std::sync::atomic::AtomicUsize,
    pub(super) network: NodeNetwork,
    pub(super) standalone: Standalone,
    pub(crate) backups: Backups,
    /// Set before the daemon is ready.
    pub(crate) builder: std::sync::OnceLock<skep_builder::Builder>,
    pub(crate) audit: AuditLog,
    pub(super) phase: Mutex<Phase>,
    /// The client API of this node's manager; readable while `phase` is locked.
    pub(super) user_service: RwLock<Option<UserService>>,
    pub(super) streams: Streams,
    pub(super) fatal: watch::Sender<Option<String>>,
    /// The duration of a reboot drill that is due.
    pub(super) reboot_drill: watch::Sender<Option<std::time::Duration>>,
    /// What is wrong with this machine.
    pub(super) problems: watch::Sender<HostProblems>,
}

impl Node {
    /// Keeps the standby process running. Never returns.
    pub(crate) fn keep_standby(&self) -> futures_util::future::BoxFuture<'static, ()> {
        let absolute = |path| std::path::absolute(path).unwrap_or_default();
        let (exec_root, socket) = (&self.config.exec_root, &self.config.socket);
        skep_worker::keep_standby(self.network.clone(), absolute(exec_root), absolute(socket))
    }

    /// Returns the check of client certificates, if this node's manager runs.
    pub async fn certificate_auth(&self) -> Option<CertificateAuth> {
        self.phase.lock().await.manager().map(CertificateAuth::new)
    }

    /// Returns the cluster's state, if this node's manager runs.
    pub(crate) async fn cluster_state(&self) -> Option<skep_manager::state::State> {
        self.phase
            .lock()
            .await
            .manager()
            .map(skep_manager::Manager::state)
    }

    /// Returns the metrics of the routes, if this node runs a proxy.
    pub(crate) async fn route_metrics(&self) -> Option<String> {
        crate::proxy::metrics(&self.config.exec_root).await
    }

    /// Returns `routes` with the calls of users recorded in the audit log.
    pub(crate) fn audited(&self, routes: Routes) -> Routes {
        audited(routes, self.audit.clone(), self.streams())
    }

    /// Returns this node's standalone containers.
    pub fn standalone(&self) -> Standalone {
        self.standalone.clone()
    }

    /// Returns the log, exec and container services for the Unix socket.
    pub fn streams(&self) -> Streams {
        self.streams.clone()
    }
}

pub(super) enum Phase {
    /// Not in a cluster.
    Inactive,
    /// In a cluster, as a manager that waits for the unlock key.
    Locked(Box<Locked>),
    /// In a cluster.
    Active(Box<Active>),
}

impl Phase {
    /// Returns the worker, if the node is in a cluster.
    pub(super) fn worker(&self) -> Option<&Worker> {
        match self {
            Self::Inactive => None,
            Self::Locked(locked) => Some(&locked.worker),
            Self::Active(active) => Some(&active.worker),
        }
    }

    /// Returns this node's manager, if it is running.
    pub(super) fn manager(&self) -> Option<&Manager> {
        match self {
            Self::Inactive | Self::Locked(_) => None,
            Self::Active(active) => active.manager.as_ref(),
        }
    }
}

/// The components that run while the node is in a cluster.
pub(super) struct Active {
    pub(super) membership: Membership,
    pub(super) identity: Identity,
    pub(super) manager: Option<Manager>,
    pub(super) worker: Worker,
    pub(super) proxy: crate::proxy::ProxyService,
    pub(super) history: crate::history::HistoryService,
    pub(super) listener: NodeListener,
    pub(super) stop: CancellationToken,
}

/// The parts that run on a locked manager.
pub(super) struct Locked {
    pub(super) membership: Membership,
    pub(super) worker: Worker,
    /// The identity that the worker connects with, set on unlock.
    pub(super) identity: Arc<OnceLock<Identity>>,
    /// Ends the listener that tells other nodes of the lock.
    pub(super) witness: Option<tokio_util::sync::DropGuard>,
}

/// The result of `swarm init`.
pub struct InitOutcome {
    /// This node.
    pub node: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// The worker join token.
    pub worker_token: String,
    /// The manager join token.
    pub manager_token: String,
    /// This node's advertise address.
    pub advertise: SocketAddr,
    /// The unlock key, if autolock is enabled.
    pub unlock: Option<UnlockKey>,
}

/// The result of `swarm join`.
pub struct Joined {
    /// This node.
    pub node: NodeId,
    /// The cluster.
    pub cluster: ClusterId,
    /// This node's role.
    pub role: Role,
}

/// Returns the managers to try first. A manager's worker starts with the local manager, which knows the leader.
pub(super) fn known_managers(membership: &Membership) -> Vec<SocketAddr> {
    let own = membership.raft.map(|_| membership.advertise);
    own.into_iter()
        .chain(membership.managers.iter().copied())
        .collect()
}

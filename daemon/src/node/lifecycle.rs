//! Opens the node, creates or joins a cluster, and starts the components of a member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, bail};
use parking_lot::RwLock;
use skep_image::registry::{CredentialHelper, Registries};
use skep_manager::{Manager, UserService, Vault};
use skep_proto::channel::{Credentials, Identity};
use skep_proto::host_problem::HostProblem;
use skep_proto::ids::RaftId;
use skep_proto::image::{BUILT_IN, Image};
use skep_proto::node::Availability;
use skep_proto::unlock::Autolock;
use skep_worker::identity::IdentityStore;
use skep_worker::standalone::{self, Standalone};
use skep_worker::{CurrentRoots, Dial, NodeNetwork, Worker, dial, identity};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, watch};
use tokio_util::sync::CancellationToken;

use super::locked::Keys;
use super::state::{
    Active, IDENTITY_MISSING, InitOutcome, Joined, LOCKED, MANAGER, Node, Phase, known_managers,
};
use super::{local_images, machine, reconnect};
use crate::audit::AuditLog;
use crate::config::{CGROUP, Settings};
use crate::history::HistoryService;
use crate::listener::{self, NodeListener};
use crate::membership::Membership;
use crate::proxy::ProxyService;
use crate::streams::Streams;
use crate::{address, bootstrap, joining, reexec};

impl Node {
    /// Opens the stored state, and resumes cluster membership if there is one.
    ///
    /// # Errors
    /// Fails if any state cannot be opened; nothing is deleted.
    pub async fn open(config: Settings) -> anyhow::Result<Arc<Self>> {
        let helpers = config
            .credential_helpers
            .iter()
            .map(|(registry, name)| (registry.clone(), CredentialHelper::new(name)));
        let registries = Registries::new(config.registries.clone(), helpers.collect());
        let store = Worker::open_store(&config.data_root).context("cannot open the image store")?;
        store.set_threshold(config.image_gc_threshold);
        let volumes = Worker::open_volumes(&config.data_root)?;
        volumes.offer_engine_api(&config.exec_root);
        volumes.enable_plugins(&config.labels);
        let network = NodeNetwork::default();
        let standalone = Standalone::open(standalone::Config {
            data_root: config.data_root.clone(),
            exec_root: config.exec_root.clone(),
            cgroup_parent: CGROUP.into(),
            remap: config.remap,
            store: store.clone(),
            volumes: volumes.clone(),
            network: network.clone(),
            find_image: |store, name| local_images::find(store, name).ok().map(|it| it.digest),
        });
        let standalone = standalone.await;
        let node = Arc::new(Self {
            home: IdentityStore::new(&config.data_root),
            audit: AuditLog::open(&config.data_root),
            store,
            registries,
            volumes,
            unreported_removals: Default::default(),
            phase: Mutex::new(Phase::Inactive),
            builder: std::sync::OnceLock::new(),
            user_service: RwLock::new(None),
            streams: Streams::new(standalone.clone()),
            network,
            backups: skep_worker::Backups::new(standalone.clone()),
            standalone,
            fatal: watch::Sender::new(None),
            reboot_drill: watch::Sender::new(None),
            problems: watch::Sender::default(),
            config,
        });
        // Both formats can be read, so a full disk need not keep the daemon from starting.
        if let Err(error) = node.home.migrate() {
            tracing::warn!(%error, "cannot migrate this node's identity file");
        }
        node.check_containers().await;
        match Membership::recover(&node.config.data_root, node.has_cluster_state())? {
            Some(membership) => node.begin(membership).await?,
            None => node.finish_leaving().await?,
        }
        node.standalone.resume();
        Ok(node)
    }

    /// Resumes cluster membership, or waits for the unlock key on a locked manager.
    async fn begin(self: &Arc<Self>, membership: Membership) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let number = self.may_manage(&membership)?;
        if number.is_some() {
            // Clean up after a daemon that was killed during disaster recovery.
            skep_manager::recovery::remove_staging(&self.config.data_root.join(MANAGER))?;
        }
        let vault = match self.keys(number, &Autolock::default())? {
            Keys::Open(vault) => vault,
            Keys::Locked(why) => {
                *phase = Phase::Locked(Box::new(self.wait_locked(membership, why).await?));
                return Ok(());
            }
        };
        self.seal_with(vault.as_ref());
        let held = self.home.load()?;
        let held = held.context(IDENTITY_MISSING)?;
        let listener = listener::listen_again(membership.listen)?;
        // A node that must not be a manager may need the vault only for its own key.
        let vault = vault.filter(|_| number.is_some());
        let active = self.clone().take_part(membership, &held, vault, listener);
        *phase = Phase::Active(Box::new(active.await?));
        Ok(())
    }

    /// Starts the components of a cluster member.
    pub(super) async fn take_part(
        self: Arc<Self>,
        membership: Membership,
        credentials: &Credentials,
        vault: Option<Vault>,
        listener: TcpListener,
    ) -> anyhow::Result<Active> {
        let identity = membership.identity(credentials)?;
        let manager = match (membership.raft, vault) {
            (Some(raft), Some(vault)) => {
                let number = (&membership, raft);
                Some(self.manage(number, &identity, vault).await?)
            }
            _ => None,
        };
        let reach = (
            dial::by_identity(identity.clone()),
            dial::current_roots(identity.clone()),
        );
        let worker = self.work(&membership, reach).await?;
        self.complete(membership, identity, manager, (worker, listener))
    }

    /// Starts this node's manager.
    pub(super) async fn manage(
        &self,
        (membership, raft): (&Membership, RaftId),
        identity: &Identity,
        vault: Vault,
    ) -> anyhow::Result<Manager> {
        let config = skep_manager::Config {
            directory: self.config.data_root.join(MANAGER),
            node: membership.node,
            home: membership.home(),
            raft,
            vault,
            identity: identity.clone(),
            election_timeout: self.config.election_timeout,
            resolver: self.resolver(),
        };
        Ok(Manager::start(config).await?)
    }

    /// Starts this node's worker.
    pub(super) async fn work(
        &self,
        membership: &Membership,
        reach: (Dial, CurrentRoots),
    ) -> anyhow::Result<Worker> {
        let config = self.worker_config(membership, known_managers(membership), reach);
        let worker = Worker::start(config, self.store.clone(), self.network.clone()).await?;
        let (mut drills, due) = (worker.reboot_drills(), self.reboot_drill.clone());
        // It ends with the worker.
        tokio::spawn(async move {
            if let Ok(duration) = drills.wait_for(Option::is_some).await {
                due.send_replace(*duration);
            }
        });
        Ok(worker)
    }

    /// Starts the listeners and background tasks for a running worker and an optional manager.
    pub(super) fn complete(
        self: Arc<Self>,
        membership: Membership,
        identity: Identity,
        manager: Option<Manager>,
        (worker, listener): (Worker, TcpListener),
    ) -> anyhow::Result<Active> {
        let stop = CancellationToken::new();
        let dial = dial::by_identity(identity.clone());
        let mut active = Active {
            listener: NodeListener::new(listener)?,
            history: HistoryService::new(
                self.audit.clone(),
                worker.cluster_info(),
                &self.config.data_root,
            ),
            proxy: ProxyService::new(membership.node, self.config.exec_root.clone()),
            membership,
            identity,
            manager,
            worker,
            stop,
        };
        self.update_listeners(&mut active)?;
        let renewed = identity::keep_renewed(
            active.identity.clone(),
            (dial, self.itself()),
            active.worker.cluster_info(),
            self.home.clone(),
        );
        let placed = self.clone().keep_place(active.worker.cluster_info());
        tokio::spawn(active.stop.clone().run_until_cancelled_owned(renewed));
        tokio::spawn(active.stop.clone().run_until_cancelled_owned(placed));
        let info = active.worker.cluster_info();
        let supervised = active
            .proxy
            .clone()
            .supervise(move || info.borrow().removed);
        tokio::spawn(active.stop.clone().run_until_cancelled_owned(supervised));
        let sampled = active
            .history
            .clone()
            .sample(active.worker.streams(), self.config.exec_root.clone());
        tokio::spawn(active.stop.clone().run_until_cancelled_owned(sampled));
        let exec_root = std::path::absolute(&self.config.exec_root)?;
        let leased = (active.worker).keep_leases(active.identity.clone(), exec_root);
        tokio::spawn(active.stop.clone().run_until_cancelled_owned(leased));
        Ok(active)
    }

    fn worker_config(
        &self,
        membership: &Membership,
        managers: Vec<SocketAddr>,
        (dial, roots): (Dial, CurrentRoots),
    ) -> skep_worker::Config {
        skep_worker::Config {
            node: membership.node,
            data_root: self.config.data_root.clone(),
            exec_root: self.config.exec_root.clone(),
            cgroup_parent: CGROUP.into(),
            remap: self.config.remap,
            labels: HostProblem::written(&self.config.labels, &self.problems.borrow()),
            generic: self.config.generic.clone(),
            managers,
            address: membership.own_address(),
            dial,
            worn: roots,
            registries: self.registries.clone(),
            volumes: self.volumes.clone(),
            containers: self.standalone.containers().clone(),
            again: Arc::new(reexec::reexec),
            aside: self.is_aside(),
        }
    }

    pub(super) async fn watch_manager(
        self: Arc<Self>,
        mut fatal: watch::Receiver<Option<Arc<str>>>,
        stop: CancellationToken,
    ) {
        let reason = tokio::select! {
            reason = fatal.wait_for(Option::is_some) => reason.ok().and_then(|reason| reason.clone()),
            () = stop.cancelled() => None,
        };
        if let Some(reason) = reason {
            self.fatal.send_replace(Some(reason.to_string()));
        }
    }

    /// Waits until a reboot drill is due, and returns its duration.
    pub(crate) async fn reboot_drill(&self) -> std::time::Duration {
        let mut due = self.reboot_drill.subscribe();
        let duration = due.wait_for(Option::is_some).await;
        duration.ok().and_then(|it| *it).unwrap_or_default()
    }

    /// Waits for a fatal error, and returns its message.
    pub async fn fatal(&self) -> String {
        let mut fatal = self.fatal.subscribe();
        let reason = fatal.wait_for(Option::is_some).await;
        reason
            .ok()
            .and_then(|reason| reason.clone())
            .unwrap_or_default()
    }

    /// Returns the client API of this node's manager.
    ///
    /// # Errors
    /// Fails with a message for the user if no manager is running.
    pub async fn user_service(&self) -> Result<UserService, String> {
        let user_service = || self.user_service.read().clone();
        if let Some(user_service) = user_service() {
            return Ok(user_service);
        }
        match &*self.phase.lock().await {
            Phase::Inactive => Err(self.orphaned().unwrap_or_else(|| {
                "this node is not in a cluster; create one with: skep swarm init, or join one with: skep swarm join"
                    .into()
            })),
            Phase::Locked(_) => Err(LOCKED.into()),
            Phase::Active(active) => match user_service() {
                Some(user_service) => Ok(user_service),
                None => Err(machine::why_no_manager(active)),
            },
        }
    }

    /// Creates a cluster with this node as its first manager.
    ///
    /// # Errors
    /// Fails with the cause, and leaves no cluster behind.
    pub async fn init(
        self: &Arc<Self>,
        advertise: Option<SocketAddr>,
        listen: SocketAddr,
        wanted: bootstrap::InitOptions,
    ) -> anyhow::Result<InitOutcome> {
        let mut phase = self.phase.lock().await;
        self.must_be_inactive(&phase)?;
        self.prepare_for_cluster()?;
        let advertise = address::choose(advertise, listen.port())?;
        let listener = listener::listen(listen).await?;
        let built_in = self.on_store(|store| store.built_in()).await?;
        let built_in = Image {
            name: BUILT_IN.into(),
            digest: built_in.digest,
            size: built_in.size,
            named_by: None,
        };
        let plan = bootstrap::prepare(advertise, wanted, vec![built_in])?;
        let (node, cluster) = (plan.founding.node.id, plan.founding.cluster.id);
        let membership = Membership::new(cluster, node, advertise, listen).alone(plan.raft);
        let identity = membership.identity(&plan.credentials)?;
        let vault = self.vault(&Autolock::from(&plan.founding.cluster))?;
        self.seal_with(Some(&vault));
        let number = (&membership, plan.raft);
        let manager = self.manage(number, &identity, vault).await?;
        let (worker_token, manager_token) = plan.tokens();
        let unlock = plan.founding.cluster.unlock.clone();
        let plan_credentials = plan.credentials;
        manager.bootstrap(plan.founding).await?;
        self.home.store(&plan_credentials)?;
        membership.save(&self.config.data_root)?;
        let reach = (
            dial::by_identity(identity.clone()),
            dial::current_roots(identity.clone()),
        );
        let worker = self.work(&membership, reach).await?;
        let parts = (worker, listener);
        let active = self.clone();
        let active = active.complete(membership, identity, Some(manager), parts)?;
        *phase = Phase::Active(Box::new(active));
        Ok(InitOutcome {
            node,
            cluster,
            worker_token,
            manager_token,
            advertise,
            unlock,
        })
    }

    /// Joins the cluster of `token`. A member whose certificate has expired, or whose managers have moved, rejoins its
    /// cluster with the same ID.
    ///
    /// # Errors
    /// Fails with the cause and leaves no membership behind, unless a new manager has joined but the leader cannot
    /// reach it.
    pub async fn join(
        self: &Arc<Self>,
        token: &str,
        managers: Vec<SocketAddr>,
        (advertise, listen): (Option<SocketAddr>, SocketAddr),
        wanted: (std::collections::BTreeMap<String, String>, Availability),
    ) -> anyhow::Result<Joined> {
        let mut phase = self.phase.lock().await;
        if let Phase::Active(active) = &mut *phase {
            if !active.identity.holds(SystemTime::now()) {
                return self.come_back(active, token, &managers).await;
            }
            if let Some(found) = reconnect::reconnect_to_cluster(active, &managers).await? {
                return Ok(found);
            }
        }
        self.must_be_inactive(&phase)?;
        self.prepare_for_cluster()?;
        if let Some(requested) = advertise {
            address::choose(Some(requested), listen.port())?;
        }
        let listener = listener::listen(listen).await?;
        let granted =
            joining::request_join(token, &managers, advertise, listen.port(), wanted).await?;
        let membership = joining::membership(&granted, advertise, listen)?;
        let vault = granted.raft.map(|_| self.vault(&granted.lock));
        let vault = vault.transpose()?;
        self.seal_with(vault.as_ref());
        self.home.store(&granted.credentials)?;
        // Once other managers reach this one, it becomes a voter and counts toward the quorum, so the membership must
        // be durable first.
        membership.save(&self.config.data_root)?;
        let active = self.clone();
        let active = active.take_part(membership.clone(), &granted.credentials, vault, listener);
        match active.await {
            Ok(active) => *phase = Phase::Active(Box::new(active)),
            Err(error) => {
                Membership::forget(&self.config.data_root)?;
                return Err(error);
            }
        }
        if let Some(manager) = phase.manager() {
            joining::until_member(manager).await?;
        }
        if let Phase::Active(active) = &*phase {
            reconnect::await_first_session(active).await;
        }
        Ok(Joined {
            node: membership.node,
            cluster: membership.cluster,
            role: granted.role,
        })
    }

    fn must_be_inactive(&self, phase: &Phase) -> anyhow::Result<()> {
        match phase {
            Phase::Inactive => Ok(()),
            Phase::Locked(_) => bail!("{LOCKED}"),
            Phase::Active(active) => bail!(
                "this node is in cluster {} already; to leave it: skep swarm leave{}",
                active.membership.cluster,
                if active.manager.is_some() {
                    " --force"
                } else {
                    ""
                }
            ),
        }
    }
}

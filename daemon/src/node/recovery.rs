//! Disaster recovery: makes this node the only manager, from a backup or from its own state.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::SystemTime;

use anyhow::{Context, bail};
use skep_manager::recovery::{self, Backup, Survivor};
use skep_manager::{Manager, Vault, ca};
use skep_proto::channel::{Credentials, JoinToken, Peer, Stamp, csr};
use skep_proto::cluster::Cluster;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::image::{BUILT_IN, Image};
use skep_proto::node::Role;
use skep_proto::time::WallTime;

use super::state::{Active, IDENTITY_MISSING, InitOutcome, LOCKED, MANAGER, Node, Phase};
use crate::membership::Membership;
use crate::{address, bootstrap, listener};

impl Node {
    /// Returns a backup of all committed cluster state.
    ///
    /// # Errors
    /// Fails if this node is not a manager, or there is no quorum.
    pub async fn backup(&self) -> anyhow::Result<Backup> {
        let phase = self.phase.lock().await;
        let active = match &*phase {
            Phase::Inactive => {
                bail!("this node is not part of a cluster: there is nothing to back up")
            }
            Phase::Locked(_) => bail!("{LOCKED}"),
            Phase::Active(active) => active,
        };
        let manager = active.manager.as_ref();
        let manager = manager.context("this node is a worker; create the backup on a manager")?;
        Ok(manager.backup().await?)
    }

    /// Restores the cluster in `backup`, with this node as a new member and its only manager, and without the nodes
    /// `removed`.
    ///
    /// # Errors
    /// Fails with the reason; no partial state is left behind.
    pub async fn restore(
        self: &Arc<Self>,
        backup: Backup,
        removed: Vec<NodeId>,
        advertise: Option<SocketAddr>,
        listen: SocketAddr,
    ) -> anyhow::Result<InitOutcome> {
        let cluster = backup.cluster().cloned();
        let cluster = cluster.context("the backup contains no cluster")?;
        let mut phase = self.phase.lock().await;
        if let Some(membership) = phase.membership() {
            bail!(
                "this node is in cluster {} and the backup is of cluster {}: restore it on a node that is not part \
                 of a cluster, or leave first with: skep swarm leave --force",
                membership.cluster,
                cluster.id
            );
        }
        self.prepare_for_cluster()?;
        let advertise = address::choose(advertise, listen.port())?;
        let listener = listener::listen(listen).await?;
        let raft = RaftId(rand::random());
        let (node, credentials) = new_node(&cluster, raft)?;
        let built_in = self.on_store(|store| store.built_in()).await?;
        let built_in = Image {
            name: BUILT_IN.into(),
            digest: built_in.digest,
            size: built_in.size,
            named_by: None,
        };
        let membership = Membership::new(cluster.id, node, advertise, listen).alone(raft);
        let mut first = bootstrap::first_node(node, WallTime::now(), advertise);
        // Its first session reports the rest. The level decides whether the restore starts the records of volumes.
        first.description.level = skep_proto::level::KNOWN;
        let survivor = Survivor {
            node: Arc::new(first),
            raft,
            address: advertise,
            images: vec![built_in],
            removed,
            asked: "swarm restore",
        };
        let directory = self.config.data_root.join(MANAGER);
        let vault = recovery::restore(&directory, backup, survivor).await?;
        self.seal_with(Some(&vault));
        self.home.store(&credentials)?;
        let active = self.clone();
        let active = active.take_part(membership.clone(), &credentials, Some(vault), listener);
        let active = wait_until_leader(active.await?).await?;
        membership.save(&self.config.data_root)?;
        let outcome = made(&active, &membership);
        *phase = Phase::Active(Box::new(active));
        outcome
    }

    /// Makes this manager the only one, keeping its state and containers. If given, `advertise` becomes its address, on
    /// its current port; a different `port` is rejected.
    ///
    /// # Errors
    /// Fails with the reason. A failure after the manager was stopped is fatal: the daemon reports it and exits, and
    /// its next start finds either the old state or the new one.
    pub async fn force_new_cluster(
        self: &Arc<Self>,
        advertise: Option<SocketAddr>,
        port: Option<u16>,
    ) -> anyhow::Result<InitOutcome> {
        let mut phase = self.phase.lock().await;
        let mut membership = match &*phase {
            Phase::Inactive => bail!(
                "this node is not part of a cluster, so there is no state to recover; create a cluster with: skep \
                 swarm init"
            ),
            Phase::Locked(_) => bail!("{LOCKED}"),
            Phase::Active(active) if active.manager.is_none() => bail!(
                "this node is a worker and does not have the cluster state; run this command on a manager, or \
                 restore a backup"
            ),
            Phase::Active(active) => active.membership.clone(),
        };
        let own = membership.listen.port();
        if let Some(requested) = port.filter(|requested| *requested != own) {
            bail!(
                "--advertise-addr: cannot use port {requested}: with --force-new-cluster a manager keeps its current \
                 port, {own}; omit the port"
            );
        }
        if let Some(requested) = advertise {
            let requested = SocketAddr::new(requested.ip(), own);
            membership.advertise_at(address::choose(Some(requested), own)?);
        }
        *self.user_service.write() = None;
        self.streams.close();
        let mut vault = None;
        if let Phase::Active(active) = std::mem::replace(&mut *phase, Phase::Inactive) {
            active.worker.shutdown().await;
            active.stop.cancel();
            if let Some(manager) = active.manager {
                vault = Some(manager.vault());
                manager.stop().await;
            }
        }
        match self.clone().go_on(membership, vault).await {
            Ok((active, made)) => {
                *phase = Phase::Active(Box::new(active));
                Ok(made)
            }
            Err(error) => {
                self.fatal.send_replace(Some(format!(
                    "this manager was stopped for --force-new-cluster and failed to restart: {error:#}"
                )));
                Err(error)
            }
        }
    }

    async fn go_on(
        self: Arc<Self>,
        mut membership: Membership,
        vault: Option<Vault>,
    ) -> anyhow::Result<(Active, InitOutcome)> {
        let root = self.config.data_root.clone();
        let directory = root.join(MANAGER);
        membership.managers = vec![membership.advertise];
        let vault = vault.context("the manager is not running on this node")?;
        let reached = (membership.node, membership.advertise);
        recovery::force(&directory, &vault, reached).await?;
        membership.save(&root)?;
        let held = self.home.load()?.context(IDENTITY_MISSING)?;
        let listener = listener::listen_soon(membership.listen).await?;
        let active = self.take_part(membership.clone(), &held, Some(vault), listener);
        let active = active.await?;
        let active = wait_until_leader(active).await?;
        recovery::remove_staging(&directory)?;
        let made = made(&active, &membership)?;
        Ok((active, made))
    }
}

/// Returns `active` once its manager is the leader.
async fn wait_until_leader(active: Active) -> anyhow::Result<Active> {
    if let Some(manager) = &active.manager {
        manager.until_leading().await?;
    }
    Ok(active)
}

fn new_node(cluster: &Cluster, raft: RaftId) -> anyhow::Result<(NodeId, Credentials)> {
    let node = NodeId::new(rand::random());
    let request = csr::request()?;
    let peer = Peer {
        node,
        role: Role::Manager,
        cluster: cluster.id,
    };
    // Newer than the stamp of any former manager. Managers that join recognize this one from the cluster state.
    let stamp = Stamp {
        incarnation: cluster.incarnation.saturating_add(1),
        index: 0,
        raft: Some(raft),
    };
    let expiry = cluster.spec.certificate_expiry;
    let now = SystemTime::now();
    let certificate = ca::sign(
        cluster.issuer(),
        &request.csr,
        (&peer, Some(stamp)),
        expiry,
        now,
    )?;
    let mut chain = vec![certificate];
    chain.extend(cluster.bridge());
    let credentials = Credentials {
        chain,
        key: request.key,
        root: cluster.authority.certificate.clone(),
    };
    Ok((node, credentials))
}

/// Reads the join tokens from the running manager, because a recovery may have replaced them.
fn made(active: &Active, membership: &Membership) -> anyhow::Result<InitOutcome> {
    let state = active.manager.as_ref().map(Manager::state);
    let cluster = state.as_ref().and_then(|state| state.cluster());
    let cluster = cluster.context("the manager's state contains no cluster")?;
    let token = |secret| JoinToken::new(&cluster.authority.certificate, secret).to_string();
    Ok(InitOutcome {
        node: membership.node,
        cluster: membership.cluster,
        worker_token: token(cluster.tokens.worker),
        manager_token: token(cluster.tokens.manager),
        advertise: membership.advertise,
        unlock: cluster.unlock.clone(),
    })
}

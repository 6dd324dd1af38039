//! How a node goes on as the only manager: from a backup, or with what it has.

use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::SystemTime;

use anyhow::{Context, bail};
use skep_manager::revival::{self, Backup, Survivor};
use skep_manager::{Manager, Vault, ca};
use skep_proto::channel::{Credentials, JoinToken, Peer, Stamp, csr};
use skep_proto::cluster::Cluster;
use skep_proto::ids::{NodeId, RaftId};
use skep_proto::image::{BUILT_IN, Image};
use skep_proto::node::Role;

use super::locked::LOCKED;
use super::{Active, GONE, MANAGER, Made, Node, Phase};
use crate::daemon::membership::Membership;
use crate::daemon::{address, founding, serve};

impl Node {
    /// All that the cluster has acknowledged.
    ///
    /// # Errors
    /// When this node is no manager, or no majority answers.
    pub async fn backup(&self) -> anyhow::Result<Backup> {
        let phase = self.phase.lock().await;
        let active = match &*phase {
            Phase::Inactive => bail!("this node is in no cluster: there is nothing to keep"),
            Phase::Locked(_) => bail!("{LOCKED}"),
            Phase::Active(active) => active,
        };
        let manager = active.manager.as_ref();
        let manager = manager
            .context("this node is a worker; make the backup on a manager of the cluster")?;
        Ok(manager.backup().await?)
    }

    /// Goes on with the cluster of `backup`, with this node, new in it, as its only manager.
    ///
    /// # Errors
    /// What is in the way; nothing is left of it then.
    pub async fn restore(
        self: &Arc<Self>,
        backup: Backup,
        advertise: Option<SocketAddr>,
        listen: SocketAddr,
    ) -> anyhow::Result<Made> {
        let cluster = backup.cluster().cloned();
        let cluster = cluster.context("there is no cluster in the backup")?;
        let mut phase = self.phase.lock().await;
        if let Some(membership) = phase.membership() {
            bail!(
                "this node is in cluster {} and the backup is of cluster {}: restore it on a node that is in no \
                 cluster, or leave first with: skep swarm leave --force",
                membership.cluster,
                cluster.id
            );
        }
        self.prepare_for_cluster()?;
        let advertise = address::choose(advertise, listen.port())?;
        let listener = serve::listen(listen).await?;
        let raft = RaftId(rand::random());
        let (node, credentials) = new_node(&cluster, raft)?;
        let built_in = self.on_store(|store| store.built_in()).await?;
        let built_in = Image {
            name: BUILT_IN.into(),
            digest: built_in.digest,
            size: built_in.size,
            named_by: None,
        };
        let membership = Membership {
            cluster: cluster.id,
            node,
            raft: Some(raft),
            begun: true,
            at_home: true,
            advertise,
            listen,
            managers: vec![advertise],
        };
        let survivor = Survivor {
            node: Arc::new(founding::first_node(
                node,
                skep_manager::wall_time(),
                advertise,
            )),
            raft,
            address: advertise,
            images: vec![built_in],
            asked: "swarm restore",
        };
        let directory = self.config.data_root.join(MANAGER);
        let vault = revival::restore(&directory, backup, survivor).await?;
        self.seal_with(Some(&vault));
        self.home.store(&credentials)?;
        let active = self.clone();
        let active = active.take_part(membership.clone(), &credentials, Some(vault), listener);
        let active = alone(active.await?).await?;
        membership.save(&self.config.data_root)?;
        *phase = Phase::Active(Box::new(active));
        Ok(made(&cluster, &membership))
    }

    /// Goes on alone with what this manager has; its containers stay. It is called at `advertise` from then on, if that
    /// is given, at the port that it has: another `port` is refused.
    ///
    /// # Errors
    /// What is in the way. Where it fails after the manager was stopped, the daemon cannot go on: it says so, ends,
    /// and finds at its next start either what was before or what was to be.
    pub async fn force_new_cluster(
        self: &Arc<Self>,
        advertise: Option<SocketAddr>,
        port: Option<u16>,
    ) -> anyhow::Result<Made> {
        let mut phase = self.phase.lock().await;
        let mut membership = match &*phase {
            Phase::Inactive => bail!(
                "this node is in no cluster: there is nothing to go on with; make one with: skep swarm init"
            ),
            Phase::Locked(_) => bail!("{LOCKED}"),
            Phase::Active(active) if active.manager.is_none() => bail!(
                "this node is a worker: only a manager knows the cluster; run it on one, or restore a backup"
            ),
            Phase::Active(active) => active.membership.clone(),
        };
        let own = membership.listen.port();
        if let Some(asked) = port.filter(|asked| *asked != own) {
            bail!(
                "--advertise-addr: port {asked} cannot be had: a manager that goes on alone keeps its own, which is \
                 {own}; leave the port out"
            );
        }
        if let Some(asked) = advertise {
            let asked = SocketAddr::new(asked.ip(), own);
            membership.advertise = address::choose(Some(asked), own)?;
            membership.listen = address::heard(membership.listen, asked.ip());
        }
        *self.door.write().unwrap_or_else(PoisonError::into_inner) = None;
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
                    "this manager was stopped to go on alone, and could not: {error:#}"
                )));
                Err(error)
            }
        }
    }

    async fn go_on(
        self: Arc<Self>,
        mut membership: Membership,
        vault: Option<Vault>,
    ) -> anyhow::Result<(Active, Made)> {
        let root = self.config.data_root.clone();
        let directory = root.join(MANAGER);
        membership.managers = vec![membership.advertise];
        let vault = vault.context("this node's manager is not there")?;
        let reached = (membership.node, membership.advertise);
        revival::force(&directory, &vault, reached).await?;
        membership.save(&root)?;
        let held = self.home.load()?.context(GONE)?;
        let listener = serve::listen_soon(membership.listen).await?;
        let active = self.take_part(membership.clone(), &held, Some(vault), listener);
        let active = active.await?;
        let active = alone(active).await?;
        revival::forget(&directory)?;
        let state = active.manager.as_ref().map(Manager::state);
        let cluster = state.as_ref().and_then(|state| state.cluster());
        let made = made(cluster.context("there is no cluster in it")?, &membership);
        Ok((active, made))
    }
}

/// A node that takes part, once its manager leads.
async fn alone(active: Active) -> anyhow::Result<Active> {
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
    // Later than what any manager of before has. Those that join know this one by its state.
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

fn made(cluster: &Cluster, membership: &Membership) -> Made {
    let token = |secret| JoinToken::new(&cluster.authority.certificate, secret).to_string();
    Made {
        node: membership.node,
        cluster: membership.cluster,
        worker_token: token(cluster.tokens.worker),
        manager_token: token(cluster.tokens.manager),
        advertise: membership.advertise,
        unlock: cluster.unlock.clone(),
    }
}

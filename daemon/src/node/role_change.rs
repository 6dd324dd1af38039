//! Promotion and demotion of this node, without disturbing its containers.
//!
//! The role reported in a session may be stale, so it only triggers a certificate renewal. The CA's response, read from
//! a quorum, is authoritative. A node without a Raft id cannot vote, and a node never discards its log before it learns
//! that its Raft id was removed. Each step is on disk before the next starts, so a daemon that is killed in between
//! resumes there.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skep_manager::Manager;
use skep_proto::ids::RaftId;
use skep_proto::node::{NodeMembership, Role};
use skep_worker::identity::{self, Renewed};
use skep_worker::{ClusterInfo, dial};
use tokio::sync::watch;

use super::manager_state;
use super::state::{Active, MANAGER, Node, Phase};
use crate::streams;

/// Delay before retrying a failed role change.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time allowed for requests that this node forwarded as a manager to complete.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns whether the reported role requires no action from a node whose Raft id is `held`.
fn is_settled(place: NodeMembership, held: Option<RaftId>) -> bool {
    match place.role {
        Role::Manager => place.raft.is_some() && place.raft == held,
        // While it has its Raft id, the demotion is still in progress and it must keep voting.
        Role::Worker => held.is_none() || place.raft == held,
    }
}

/// Returns this node's Raft id. A running manager's id takes precedence, since `--force-new-cluster` changes it.
fn held(active: &Active) -> Option<RaftId> {
    let own = active.manager.as_ref().map(Manager::raft);
    own.or(active.membership.raft)
}

/// Returns whether the cluster was restored or forced without this manager, which may hold the only copy of some
/// changes.
fn missed_recovery(active: &Active, incarnation: u64) -> bool {
    let state = active.manager.as_ref().map(Manager::state);
    let cluster = state.as_ref().and_then(|state| state.cluster());
    cluster.is_some_and(|cluster| cluster.incarnation < incarnation)
}

impl Node {
    /// Applies the role changes that managers report, for as long as the worker runs.
    pub(super) async fn keep_place(self: Arc<Self>, mut info: watch::Receiver<ClusterInfo>) {
        loop {
            let (place, rival) = {
                let info = info.borrow_and_update();
                (info.place, info.rival)
            };
            let followed = match rival {
                true => self.step_aside().await,
                false => self.follow(place).await,
            };
            let again = match followed.and(self.save_managers().await) {
                Ok(()) => None,
                Err(error) => {
                    let error = format!("{error:#}");
                    tracing::warn!(error, "cannot apply this node's role; retrying");
                    Some(RETRY_INTERVAL)
                }
            };
            tokio::select! {
                changed = info.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(again.unwrap_or_default()), if again.is_some() => {}
            }
        }
    }

    /// Saves the current managers beside the worker database, which is only a cache.
    async fn save_managers(&self) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let Phase::Active(active) = &mut *phase else {
            return Ok(());
        };
        let info = active.worker.cluster_info().borrow().clone();
        // Without nodes, the list is only what the worker was started with.
        if !info.nodes.is_empty() && info.managers != active.membership.managers {
            let root = &self.config.data_root;
            active
                .membership
                .change(root, |it| it.managers = info.managers)?;
        }
        Ok(())
    }

    async fn follow(self: &Arc<Self>, place: Option<NodeMembership>) -> anyhow::Result<()> {
        let (identity, mut managers, user_service) = {
            let mut phase = self.phase.lock().await;
            let Phase::Active(active) = &mut *phase else {
                return Ok(());
            };
            // Not done before the node serves, because a full disk would then prevent it from serving.
            active.mark_started(&self.config.data_root)?;
            // A manager that has created a log but is not running stays out under its Raft id (see `fencing`).
            let there = active.membership.begun
                || active.manager.is_some() == active.membership.raft.is_some();
            if place.is_none_or(|place| is_settled(place, held(active))) && there {
                return Ok(());
            }
            // Try the leader first: it has just reported the role.
            let leader = *active.worker.connected().borrow();
            let mut managers: Vec<_> = leader.into_iter().collect();
            managers.extend(
                active
                    .worker
                    .cluster_info()
                    .borrow()
                    .managers
                    .iter()
                    .copied(),
            );
            (
                active.identity.clone(),
                managers,
                active.membership.advertise,
            )
        };
        managers.dedup();
        let dial = dial::by_identity(identity.clone());
        let renewed = identity::renew(&identity, &dial, &managers, Some(user_service), &self.home);
        let renewed = renewed.await.context("cannot get a new certificate")?;
        let mut phase = self.phase.lock().await;
        match &mut *phase {
            Phase::Active(active) => self.settle(active, renewed).await,
            Phase::Inactive | Phase::Locked(_) => Ok(()),
        }
    }

    async fn settle(self: &Arc<Self>, active: &mut Active, renewed: Renewed) -> anyhow::Result<()> {
        let held = held(active);
        if held != renewed.raft && (held.is_some() || active.manager.is_some()) {
            self.stop_managing(active, &renewed).await?;
        }
        match renewed.raft {
            Some(raft) if active.manager.is_none() && !active.membership.begun => {
                self.begin_managing(active, raft, &renewed).await
            }
            _ => Ok(()),
        }
    }

    /// Sets the address at which this member receives overlay traffic.
    ///
    /// # Errors
    /// Fails if the node is in no cluster, or the address cannot be used or saved.
    pub async fn set_data_path(&self, address: IpAddr) -> anyhow::Result<()> {
        crate::address::check_unicast(address).context("--data-path-addr")?;
        let mut phase = self.phase.lock().await;
        let Phase::Active(active) = &mut *phase else {
            anyhow::bail!("this node is not an active member of a cluster");
        };
        let own = Some(address).filter(|it| *it != active.membership.advertise.ip());
        let root = &self.config.data_root;
        active.membership.change(root, |it| it.data_path = own)?;
        active.worker.set_address(active.membership.own_address());
        Ok(())
    }

    /// Updates this node's listeners to serve its current worker and manager.
    pub(super) fn update_listeners(self: &Arc<Self>, active: &mut Active) -> anyhow::Result<()> {
        let manager = active.manager.as_ref();
        let mut routes = streams::node_routes(
            &active.worker,
            active.proxy.clone(),
            &self.backups,
            self.standalone(),
            active.history.clone(),
            manager,
        );
        self.streams.open(active.worker.streams(), manager);
        *self.user_service.write() = manager.map(Manager::user_service);
        if let Some(manager) = manager {
            routes = routes.add_service(manager.for_tokens(crate::node::builds::server(self)));
            let watched = self
                .clone()
                .watch_manager(manager.fatal(), active.stop.clone());
            tokio::spawn(watched);
            let sealed = self.clone().keep_sealed(manager.vault());
            tokio::spawn(active.stop.clone().run_until_cancelled_owned(sealed));
        }
        active
            .listener
            .serve(&active.identity, self.audited(routes), &active.stop)
    }

    async fn begin_managing(
        self: &Arc<Self>,
        active: &mut Active,
        raft: RaftId,
        renewed: &Renewed,
    ) -> anyhow::Result<()> {
        if active.membership.raft.is_none() {
            // A log of another number is none of this one. A demotion removes it, so one that is still here is kept.
            let directory = self.config.data_root.join(MANAGER);
            if manager_state::has_state(&directory) {
                manager_state::keep(&directory)?;
            }
            manager_state::clear(&directory)?;
        }
        let root = &self.config.data_root;
        active.follow_address(root, &renewed.managers).await?;
        let vault = self.vault(&renewed.lock)?;
        if active.membership.raft.is_none() {
            active.membership.change(&self.config.data_root, |it| {
                it.raft = Some(raft);
                it.managers.clone_from(&renewed.managers);
            })?;
        }
        self.reseal(Some(&vault))?;
        let number = (&active.membership, raft);
        active.manager = Some(self.manage(number, &active.identity, vault).await?);
        if let Err(error) = self.update_listeners(active) {
            // The next attempt starts it again.
            if let Some(manager) = active.manager.take() {
                manager.stop().await;
            }
            return Err(error);
        }
        tracing::info!(%raft, "this node is a manager now");
        active.mark_started(&self.config.data_root)
    }

    async fn stop_managing(
        self: &Arc<Self>,
        active: &mut Active,
        renewed: &Renewed,
    ) -> anyhow::Result<()> {
        let directory = self.config.data_root.join(MANAGER);
        if missed_recovery(active, renewed.incarnation) {
            manager_state::keep(&directory)?;
        }
        // The keys that unseal the node's key are removed with the log.
        self.reseal(None)?;
        active.membership.change(&self.config.data_root, |it| {
            (it.raft, it.begun, it.at_home) = (None, false, false);
            it.managers.clone_from(&renewed.managers);
        })?;
        if let Some(manager) = active.manager.take() {
            self.update_listeners(active)?;
            tokio::time::sleep(DRAIN_TIMEOUT).await;
            manager.stop().await;
        }
        manager_state::clear(&directory)?;
        tracing::info!("this node is a worker now");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_requests_a_role_change_when_its_role_differs() {
        let (one, two) = (Some(RaftId(1)), Some(RaftId(2)));
        let cases = [
            (Role::Worker, None, None, true),
            (Role::Worker, None, one, false),
            (Role::Manager, None, None, false),
            (Role::Manager, one, None, false),
            (Role::Manager, one, one, true),
            (Role::Manager, two, one, false),
            // It is being taken out and has to go on voting; or it never began.
            (Role::Worker, one, one, true),
            (Role::Worker, one, None, true),
        ];
        for (role, raft, held, settled) in cases {
            let place = NodeMembership { role, raft };
            assert_eq!(is_settled(place, held), settled, "{place:?} {held:?}");
        }
    }
}

//! Leaving the cluster, and daemon shutdown.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use skep_proto::channel::has_address;
use skep_proto::ids::RequestId;
use skep_proto::wire::control_client::ControlClient;
use skep_proto::wire::{self, WireId};
use skep_worker::Worker;

use super::locked;
use super::state::{Active, Node, Phase};
use crate::membership::Membership;
use crate::notify::Notifier;
use crate::shutdown::ShutdownScope;

/// A reachable leader accepts or rejects a node's session within this time.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether this machine is known to be a clone of another node. Just after daemon start, waits for the leader's
/// verdict.
async fn is_copy(active: &Active) -> bool {
    let (mut connected, mut info) = (active.worker.connected(), active.worker.cluster_info());
    let known = async {
        tokio::select! {
            _ = connected.wait_for(Option::is_some) => {}
            _ = info.wait_for(|info| info.rival) => {}
        }
    };
    // Without a leader there is no verdict.
    let _ = tokio::time::timeout(SESSION_TIMEOUT, known).await;
    active.worker.cluster_info().borrow().rival
}

/// Stops the worker. Containers keep running if only the daemon stops, and are stopped if the machine shuts down.
async fn end(worker: Worker, stops: ShutdownScope) {
    match stops {
        ShutdownScope::Daemon => worker.shutdown().await,
        ShutdownScope::Machine => tokio::select! {
            () = worker.halt() => {}
            () = Notifier::from_environment().extend_stop() => {}
        },
    }
}

impl Node {
    /// Leaves the cluster. A manager first leaves the Raft group; with `force` it continues even if that fails.
    ///
    /// # Errors
    /// Fails if the node cannot leave, with the reason.
    pub async fn leave(self: &Arc<Self>, force: bool) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let active = match &*phase {
            Phase::Inactive => return self.leave_inactive(force).await,
            Phase::Locked(_) if force => return self.leave_locked(&mut phase).await,
            Phase::Locked(_) => bail!("{}", locked::LOCKED_ON_LEAVE),
            Phase::Active(active) => active,
        };
        // A clone of a manager would remove the original from the Raft group.
        if active.manager.is_some() && !is_copy(active).await {
            let removed = self.leave_group(&active.membership, force).await;
            match removed {
                Err(error) if force => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "left the cluster without being removed from the Raft group"
                    );
                }
                other => other?,
            }
        }
        // After a crash from here on, the node restarts outside any cluster.
        Membership::forget(&self.config.data_root)?;
        *self.user_service.write() = None;
        self.streams.close();
        if let Phase::Active(active) = std::mem::replace(&mut *phase, Phase::Inactive) {
            // The successor of a task that writes to a share waits until the managers know that it has ended.
            if active.manager.is_none() && active.worker.connected().borrow().is_some() {
                active.worker.stop_tasks().await;
            }
            active.stop.cancel();
            active.proxy.close().await;
            active.worker.leave().await?;
            if let Some(manager) = active.manager {
                // After a forced leave it may still be the leader.
                manager.hand_over().await;
                manager.stop().await;
            }
            self.backups.clear().await;
        }
        self.sweep()
    }

    async fn leave_group(&self, membership: &Membership, force: bool) -> anyhow::Result<()> {
        if let Some(home) = membership.home().filter(|it| !has_address(*it)) {
            bail!(
                "this machine does not have the address {home} and may be a copy of the manager that does: leave \
                 with --force; if it is the original manager, run on another manager: skep node demote, then skep \
                 node rm --force"
            );
        }
        let user_service = self.user_service.read().clone();
        let control =
            ControlClient::new(user_service.context("the manager is not running on this node")?);
        let message = wire::RemoveManagerRequest {
            request: RequestId::new(rand::random()).to_bytes(),
            reference: membership.node.to_string(),
            force,
        };
        crate::call::on_leader(|| {
            let (mut control, message) = (control.clone(), message.clone());
            async move { control.remove_manager(message).await }
        })
        .await?;
        Ok(())
    }

    /// Transfers leadership to another manager if this node is the leader. Call it while the listeners are still open,
    /// so that requests arriving meanwhile are forwarded to the new leader.
    pub async fn hand_over(&self) {
        if let Phase::Active(active) = &*self.phase.lock().await
            && let Some(manager) = &active.manager
        {
            let mut connected = active.worker.connected();
            let before = *connected.borrow_and_update();
            if manager.hand_over().await {
                // The new leader must learn that this daemon is only restarting. Otherwise it would mark the node down
                // after a few seconds and replace all of its tasks.
                let heard = connected.wait_for(|now| now.is_some() && *now != before);
                let _ = tokio::time::timeout(SESSION_TIMEOUT, heard).await;
            }
        }
    }

    /// Stops this node's tasks because the machine shuts down. Call it while the listeners, the manager and the standalone
    /// containers still run, since tasks may use them until they exit.
    pub(crate) async fn stop_tasks_for_shutdown(&self) {
        let stopped = match &*self.phase.lock().await {
            Phase::Inactive => return,
            Phase::Locked(locked) => locked.worker.stop_tasks(),
            Phase::Active(active) => active.worker.stop_tasks(),
        };
        stopped.await;
    }

    /// Stops the worker and manager, after [`Node::hand_over`]. Containers keep running if only the daemon stops, since
    /// it is expected to restart.
    pub async fn stop(&self, stops: ShutdownScope) {
        let standalone = async {
            match stops {
                ShutdownScope::Daemon => self.standalone.shutdown(false).await,
                ShutdownScope::Machine => tokio::select! {
                    () = self.standalone.shutdown(true) => {}
                    () = Notifier::from_environment().extend_stop() => {}
                },
            }
        };
        tokio::join!(standalone, self.stop_member(stops));
    }

    /// Like [`Node::stop`] in a shutdown. Standalone containers keep running: no guard of the drill knows of them.
    pub(crate) async fn stop_for_reboot_drill(&self) {
        tokio::join!(
            self.standalone.shutdown(false),
            self.stop_member(ShutdownScope::Machine)
        );
    }

    async fn stop_member(&self, stops: ShutdownScope) {
        match std::mem::replace(&mut *self.phase.lock().await, Phase::Inactive) {
            Phase::Inactive => {}
            Phase::Locked(locked) => end(locked.worker, stops).await,
            Phase::Active(active) => {
                end(active.worker, stops).await;
                if stops == ShutdownScope::Machine {
                    active.proxy.close().await;
                }
                active.stop.cancel();
                if let Some(manager) = active.manager {
                    manager.stop().await;
                }
            }
        }
    }
}

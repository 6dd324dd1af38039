//! How a node leaves its cluster, and how its daemon stops.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Context, bail};
use skep_proto::channel::has_address;
use skep_proto::ids::RequestId;
use skep_proto::wire::v1::control_client::ControlClient;
use skep_proto::wire::{WireId, v1};
use skep_worker::Worker;

use super::{Active, Node, Phase, locked};
use crate::daemon::halt::Stops;
use crate::daemon::membership::Membership;
use crate::daemon::notify::Notifier;

/// A leader that is there takes or refuses a node's session within this.
const KNOWN: Duration = Duration::from_secs(5);

/// Whether this machine is known to be a copy of another. After its daemon's start it takes a moment until anybody says so.
async fn is_copy(active: &Active) -> bool {
    let (mut connected, mut told) = (active.worker.connected(), active.worker.told());
    let known = async {
        tokio::select! {
            _ = connected.wait_for(Option::is_some) => {}
            _ = told.wait_for(|told| told.rival) => {}
        }
    };
    // Without a leader nobody knows.
    let _ = tokio::time::timeout(KNOWN, known).await;
    active.worker.told().borrow().rival
}

/// Containers go on without their daemon, and not without their machine.
async fn end(worker: Worker, stops: Stops) {
    match stops {
        Stops::Daemon => worker.shutdown().await,
        Stops::Machine => tokio::select! {
            () = worker.halt() => {}
            () = Notifier::from_environment().extend_stop() => {}
        },
    }
}

impl Node {
    /// Leaves the cluster. A manager goes out of the Raft group first; with `force` also where that cannot be.
    ///
    /// # Errors
    /// What is in the way.
    pub async fn leave(self: &Arc<Self>, force: bool) -> anyhow::Result<()> {
        let mut phase = self.phase.lock().await;
        let active = match &*phase {
            Phase::Inactive => return self.leave_inactive(force).await,
            Phase::Locked(_) if force => return self.leave_locked(&mut phase).await,
            Phase::Locked(_) => bail!("{}", locked::LEAVE),
            Phase::Active(active) => active,
        };
        // A copy of a manager would take out the one it was copied from.
        if active.manager.is_some() && !is_copy(active).await {
            let removed = self.leave_group(&active.membership, force).await;
            match removed {
                Err(error) if force => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "left without the others' consent"
                    );
                }
                other => other?,
            }
        }
        // From here on a crash leads to a node that is in no cluster.
        Membership::forget(&self.config.data_root)?;
        *self.door.write().unwrap_or_else(PoisonError::into_inner) = None;
        self.streams.close();
        if let Phase::Active(active) = std::mem::replace(&mut *phase, Phase::Inactive) {
            active.stop.cancel();
            active.worker.leave().await?;
            if let Some(manager) = active.manager {
                // It still leads where it left without the others' consent.
                manager.hand_over().await;
                manager.stop().await;
            }
        }
        self.sweep()
    }

    async fn leave_group(&self, membership: &Membership, force: bool) -> anyhow::Result<()> {
        if let Some(home) = membership.home().filter(|it| !has_address(*it)) {
            bail!(
                "this machine is not at {home}, and may be a copy of the manager that is: leave with --force; where it is that \
                 manager itself, type on another one: skep node demote, then skep node rm --force"
            );
        }
        let door = self
            .door
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let control = ControlClient::new(door.context("this node's manager is not there")?);
        let message = v1::RemoveManagerRequest {
            request: RequestId::new(rand::random()).to_bytes(),
            reference: membership.node.to_string(),
            force,
        };
        crate::commands::client::persist(|| {
            let (mut control, message) = (control.clone(), message.clone());
            async move { control.remove_manager(message).await }
        })
        .await?;
        Ok(())
    }

    /// Gives leadership to another manager, if this node's leads. To be called while its doors are open: whoever asks
    /// here meanwhile is answered by the next leader.
    pub async fn hand_over(&self) {
        if let Phase::Active(active) = &*self.phase.lock().await
            && let Some(manager) = &active.manager
        {
            let mut connected = active.worker.connected();
            let before = *connected.borrow_and_update();
            if manager.hand_over().await {
                // Who leads now has to hear that this daemon only stops in order to start again: it would take the node for
                // lost after a few seconds, and replace all of its tasks.
                let heard = connected.wait_for(|now| now.is_some() && *now != before);
                let _ = tokio::time::timeout(KNOWN, heard).await;
            }
        }
    }

    /// Stops taking part, after [`Node::hand_over`]. Containers stay where the daemon alone stops: it is to start again.
    pub async fn stop(&self, stops: Stops) {
        match std::mem::replace(&mut *self.phase.lock().await, Phase::Inactive) {
            Phase::Inactive => {}
            Phase::Locked(locked) => end(locked.worker, stops).await,
            Phase::Active(active) => {
                end(active.worker, stops).await;
                active.stop.cancel();
                if let Some(manager) = active.manager {
                    manager.stop().await;
                }
            }
        }
    }
}

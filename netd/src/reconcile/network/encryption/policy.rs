//! Follows the cluster's setting that encrypts all traffic between nodes, and reports how far this node is.
//!
//! The policy is stored beside the task records, so that a restarted daemon keeps both tunnels during a change. After a
//! reboot the view alone decides, until the leader sends the policy again.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_proto::encryption::{EncryptionPolicy, EncryptionReport, EncryptionStage};
use skep_proto::error::with_causes;
use skep_proto::ids::{NetworkId, NodeId};
use skep_proto::view::{NetworkView, View};

use crate::error::NetError;
use crate::kernel::{Kernel, KernelError};
use crate::names::network_ns;
use crate::plan::{self, NetworkGoal};
use crate::reconcile::{Acks, Inner, Netd};

const FILE: &str = "encryption.policy";

#[derive(Serialize, Deserialize, Default)]
struct StoredPolicy {
    version: u64,
    sends_encrypted: bool,
    accepts_both: bool,
    changing: Vec<String>,
}

/// Returns the stored policy, or the default if there is none.
pub(super) fn load(dir: &Path) -> EncryptionPolicy {
    let bytes = fs::read(dir.join(FILE)).unwrap_or_default();
    let stored: StoredPolicy = serde_json::from_slice(&bytes).unwrap_or_default();
    let changing = stored.changing.iter().filter_map(|id| id.parse().ok());
    EncryptionPolicy {
        version: stored.version,
        stage: EncryptionStage::new(stored.sends_encrypted, stored.accepts_both),
        changing: changing.collect(),
    }
}

fn store(dir: &Path, policy: &EncryptionPolicy) -> io::Result<()> {
    let stored = StoredPolicy {
        version: policy.version,
        sends_encrypted: policy.stage.sends_encrypted(),
        accepts_both: policy.stage.accepts_both(),
        changing: policy.changing.iter().map(ToString::to_string).collect(),
    };
    let (path, fresh) = (dir.join(FILE), dir.join(format!("{FILE}.new")));
    fs::write(&fresh, serde_json::to_vec(&stored)?)?;
    fs::rename(fresh, path)
}

/// The policy with which the last view was programmed.
#[derive(Default)]
pub(crate) struct AppliedPolicy {
    pub(crate) policy: EncryptionPolicy,
    /// Why WireGuard or a network could not be programmed.
    pub(crate) error: Option<String>,
}

impl Inner {
    /// Returns the desired state of a network on this node, or `None` if the node is not in the view.
    pub(crate) fn network_goal(
        &self,
        view: &View,
        network: &NetworkView,
        me: NodeId,
    ) -> Option<NetworkGoal> {
        let mut goal = plan::network_goal(view, network, me)?;
        // Without WireGuard the cleartext tunnel goes on working, and the cluster waits for this node.
        let has_wireguard = self.encryption.failure().is_none() && self.encryption.mesh().is_some();
        if has_wireguard && self.applied.policy.changing.contains(&network.id) {
            goal = goal.with_standby(view.data_path_port);
        }
        Some(goal.over(&self.underlay))
    }

    /// Returns the confirmation of a stage that accepts both kinds of traffic, once the view belongs to that stage too.
    fn encryption_report(&self, view: &View, me: NodeId) -> Option<EncryptionReport> {
        let AppliedPolicy { policy, error } = &self.applied;
        let own = plan::own_node(view, me).filter(|_| policy.stage.accepts_both())?;
        let is_current = |network: &NetworkView| {
            !policy.changing.contains(&network.id)
                || network.encrypted == policy.stage.sends_encrypted()
        };
        // A view from before the change may lack some nodes. The node's key came after the change.
        let has_all_nodes = !own.keys.is_empty() || error.is_some();
        if !has_all_nodes || !view.networks.iter().all(is_current) {
            return None;
        }

        let others = view.nodes.iter().filter(|node| node.id != me);
        let awaited = others.filter(|node| !self.encryption.has_handshake(node));
        Some(EncryptionReport {
            version: policy.version,
            awaited: awaited.map(|node| node.id).collect(),
            error: error.clone().unwrap_or_default(),
        })
    }
}

impl<K: Kernel> Netd<K> {
    /// Sets the stage of the encryption of all traffic. Returns whether it has changed; if so, apply the view again.
    pub fn set_encryption_policy(&self, policy: EncryptionPolicy) -> bool {
        let mut current = self.encryption.policy.lock();
        if *current == policy {
            return false;
        }
        if let Err(error) = store(&self.config.records, &policy) {
            tracing::warn!(
                error = with_causes(&error),
                "cannot save the stage of the cluster's encryption"
            );
        }
        *current = policy;
        true
    }

    /// Returns this node's confirmation of a stage that accepts both kinds of traffic.
    pub fn encryption_report(&self) -> Option<EncryptionReport> {
        self.encryption.report.lock().clone()
    }

    pub(crate) fn encryption_policy(&self) -> EncryptionPolicy {
        self.encryption.policy.lock().clone()
    }

    pub(crate) fn update_encryption_report(&self, inner: &Inner, view: &View, me: NodeId) {
        *self.encryption.report.lock() = inner.encryption_report(view, me);
    }

    /// Deletes the cleartext tunnels of the networks that could not be programmed, or that only a leftover task holds.
    pub(crate) async fn close_cleartext_tunnels(
        &self,
        inner: &mut Inner,
        failed: &BTreeSet<NetworkId>,
        acks: &mut Acks,
    ) {
        if inner.applied.policy.stage != EncryptionStage::On {
            return;
        }
        for &network in failed.iter().chain(&acks.held) {
            if inner.pinned.contains(&network)
                && let Err(source) = self.close_cleartext_tunnel(inner, network).await
            {
                let network = network.to_string();
                acks.failures.push(NetError::Network { network, source });
            }
        }
    }

    async fn close_cleartext_tunnel(
        &self,
        inner: &mut Inner,
        network: NetworkId,
    ) -> Result<(), KernelError> {
        // A repair pass would create it again.
        let goal = inner.networks.get(&network);
        if goal.is_some_and(NetworkGoal::accepts_cleartext) {
            inner.networks.remove(&network);
        }
        let ns = network_ns(&network.to_string());
        let steps = plan::without_cleartext(&self.kernel.look(&ns).await?);
        self.kernel.run(&ns, steps).await
    }
}

#[cfg(test)]
mod tests;

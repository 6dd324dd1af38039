//! Keeps the list of managers and the cluster's feature level, as a session reports them.

use std::net::SocketAddr;

use skep_netd::Kernel;
use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::wire;

use super::{ClusterInfo, Session, SessionError};
use crate::agent::task::TaskRuntime;

impl<E: TaskRuntime, K: Kernel> Session<E, K> {
    /// Remembers who and where the managers are. An empty list is ignored.
    pub(super) async fn learn(
        &mut self,
        managers: Option<wire::Managers>,
    ) -> Result<(), SessionError> {
        let managers = managers.unwrap_or_default();
        self.learn_level(managers.feature_level).await;
        let nodes = managers.nodes.iter().map(|node| wire::id(node, "nodes"));
        let nodes: Vec<NodeId> = nodes.collect::<Result<_, _>>()?;
        if !nodes.is_empty() {
            self.info.send_modify(|info| info.nodes = nodes);
        }
        let addresses = managers.addresses.into_iter().map(SocketAddr::try_from);
        let addresses: Vec<SocketAddr> = addresses.collect::<Result<_, _>>()?;
        if addresses.is_empty() || addresses == self.managers {
            return Ok(());
        }
        self.managers.clone_from(&addresses);
        self.info
            .send_modify(|info| info.managers.clone_from(&addresses));
        self.peers.set(addresses);
        if let Err(error) = self.db.keep_managers(&self.managers).await {
            tracing::warn!(error = %error, "cannot save the list of managers");
        }
        Ok(())
    }

    /// The database keeps the previous release's format until the level has risen, so that a downgrade works until then.
    async fn learn_level(&self, level: u32) {
        self.db.set_level(level);
        if level >= Feature::TaggedRecords.level()
            && let Err(error) = self.db.migrate().await
        {
            tracing::warn!(%error, "the worker database keeps its old format until the next session");
        }
        if level < Feature::DataPathAddress.level() && self.address.borrow().data_path.is_some() {
            tracing::warn!(
                "overlay traffic uses the advertise address, not --data-path-addr: upgrade all managers, then restart \
                 this daemon"
            );
        }
        let is_new =
            |info: &mut ClusterInfo| std::mem::replace(&mut info.feature_level, level) != level;
        if self.info.send_if_modified(is_new) {
            self.outbox.resend_network_health();
        }
    }
}

//! Keeps the list of managers, as a session reports it.

use std::net::SocketAddr;

use skep_netd::Kernel;
use skep_proto::ids::NodeId;
use skep_proto::wire;

use super::{Session, SessionError};
use crate::agent::task::TaskRuntime;

impl<E: TaskRuntime, K: Kernel> Session<E, K> {
    /// Remembers who and where the managers are. An empty list is ignored.
    pub(super) async fn learn(
        &mut self,
        managers: Option<wire::Managers>,
    ) -> Result<(), SessionError> {
        let managers = managers.unwrap_or_default();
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
}

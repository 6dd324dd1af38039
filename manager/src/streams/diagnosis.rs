//! Relays the phases of `skep network doctor` to nodes.

use skep_proto::network::{OVERLAY_MTU, WIREGUARD_OVERHEAD};
use skep_proto::wire;
use tonic::Status;

use super::Relay;
use crate::plan::node_view;

impl Relay {
    pub(super) async fn diagnose(
        &self,
        mut request: wire::DiagnoseNetworkRequest,
    ) -> Result<wire::DiagnoseNetworkAnswer, Status> {
        let state = self.state().await;
        let id = wire::id(&request.node, "node")
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let node = state
            .node(id)
            .ok_or_else(|| Status::not_found(format!("there is no node {id}")))?;
        if request.phase() == wire::DiagnosisPhase::Listen {
            // The size of a cleartext probe. A node that encrypts all traffic subtracts what encryption adds.
            let mtus =
                state
                    .networks()
                    .map(|network| match state.has_wireguard_overhead(network) {
                        true => state.mtu_of(network).saturating_add(WIREGUARD_OVERHEAD),
                        false => state.mtu_of(network),
                    });
            request.mtu = mtus.max().unwrap_or(OVERLAY_MTU).into();
            request.nodes = state
                .nodes()
                .map(|node| (&node_view(&state, node)).into())
                .collect();
            request.data_path_port = state
                .cluster()
                .map_or(0, |it| it.spec.data_path_port.into());
        }
        let reached = self.reach_node(node).await;
        let mut reached =
            reached.map_err(|why| Status::unavailable(format!("cannot reach {why}")))?;
        Ok(reached.client.diagnose_network(request).await?.into_inner())
    }
}

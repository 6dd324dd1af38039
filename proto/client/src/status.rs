//! Reads the cluster's problems, also without a leader.

use std::time::Duration;

use skep_proto::wire;
use tokio::time::timeout;
use tonic::Code;

use crate::client::{Call, Client};
use crate::error::RpcError;
use crate::rpc;

/// Longer than an election, and shorter than the usual timeout of a monitoring check.
const LEADER_WAIT: Duration = Duration::from_secs(4);
/// A manager takes up to 3 s to find that it has no quorum, and as long to call the others.
const LOCAL_STATUS_TIMEOUT: Duration = Duration::from_secs(15);

impl Client {
    /// Fetches the cluster's problems from the leader. If there is none, fetches what the connected manager knows.
    pub fn cluster_status(&self, service_statuses: bool) -> Call<wire::GetStatusResponse> {
        let client = self.clone();
        let request = wire::GetStatusRequest { service_statuses };
        Box::pin(async move {
            match timeout(LEADER_WAIT, client.call(rpc::GET_CLUSTER_STATUS, &request)).await {
                Ok(Err(error)) if error.code == Code::Unavailable => {}
                Ok(response) => return response,
                Err(_) => {}
            }

            let local = client.once().call(rpc::GET_LOCAL_STATUS, &request);
            let response = timeout(LOCAL_STATUS_TIMEOUT, local).await;
            response
                .map_err(|_| RpcError::new(Code::Unavailable, "the manager does not respond"))?
        })
    }
}

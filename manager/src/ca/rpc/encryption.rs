//! Keeps a node from joining while its traffic would cross public addresses in cleartext.

use std::net::IpAddr;
use std::time::Duration;

use tonic::Status;

use super::CaService;
use crate::plan::encryption::{self, CannotEncrypt};
use crate::state::{Entry, State};

/// How long one attempt to join waits for the nodes to change over. The joining node then tries again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);

fn refusal(obstacle: &str) -> Status {
    Status::failed_precondition(format!(
        "the traffic between nodes with public addresses has to be encrypted, but {obstacle}\nTo allow cleartext \
         instead, run on a manager: skep swarm update --encrypt=false"
    ))
}

impl CaService {
    /// Returns once a node at `address` may join. It turns encryption on if that node needs it.
    pub(super) async fn protect_traffic(
        &self,
        state: &State,
        address: IpAddr,
        has_wireguard: bool,
    ) -> Result<(), Status> {
        let reason = CannotEncrypt::Kernel;
        if state.encryption().is_required() && !has_wireguard {
            return Err(Status::failed_precondition(format!(
                "the cluster encrypts all traffic between nodes, and this machine cannot: {reason}"
            )));
        }
        if !encryption::is_needed(state, Some(address)) {
            return Ok(());
        }
        if !has_wireguard {
            return Err(refusal(&format!("this machine cannot: {reason}")));
        }

        let change =
            encryption::request(state, true).map_err(|error| refusal(&format!("skep {error}")))?;
        if let Some(change) = change {
            let proposed = self.store.propose(Entry::new(vec![change]));
            proposed
                .await
                .map_err(|error| Status::unavailable(error.to_string()))?;
        }

        // A node that joined earlier would get cleartext for as long as any handshake fails.
        let mut changes = self.store.watch();
        let is_on = async {
            let on = changes.wait_for(|now| now.state.encryption().stage.sends_encrypted());
            on.await.is_ok()
        };
        if tokio::time::timeout(CHANGE_TIMEOUT, is_on).await == Ok(true) {
            return Ok(());
        }
        Err(Status::aborted(
            "this node can join once the other nodes encrypt their traffic; for what they wait for, run on a manager: \
             skep swarm update --encrypt",
        ))
    }
}

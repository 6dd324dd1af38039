//! Reconnects a node to its cluster after a restore or `--force-new-cluster` at an address that the node does not know.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::bail;
use skep_proto::node::Role;
use skep_worker::dial;

use super::state::{Active, Joined};

/// How long to wait for a session with the managers that this node already knows.
const KNOWN_MANAGER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a session with a manager at a new address.
const NEW_MANAGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between attempts to open that session.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Connects a node that reaches none of its managers to the first of `managers` that belongs to its cluster. The node
/// keeps its identity. Returns `None` if it already has a session, is a clone, or no address belongs to its cluster.
///
/// # Errors
/// Fails if that manager does not accept the node's session.
pub(super) async fn reconnect_to_cluster(
    active: &Active,
    managers: &[SocketAddr],
) -> anyhow::Result<Option<Joined>> {
    let is_copy = active.worker.cluster_info().borrow().rival;
    if is_copy || is_connected(active, KNOWN_MANAGER_TIMEOUT).await {
        return Ok(None);
    }
    let dial = dial::by_identity(active.identity.clone());
    for manager in managers {
        if dial(*manager, Some(Role::Manager)).await.is_err() {
            continue;
        }
        let begin = Instant::now();
        while begin.elapsed() < NEW_MANAGER_TIMEOUT {
            active.worker.point_at(*manager);
            if is_connected(active, RETRY_INTERVAL).await {
                return Ok(Some(Joined {
                    node: active.membership.node,
                    cluster: active.membership.cluster,
                    role: active.identity.peer().role,
                }));
            }
        }
        bail!(
            "the manager at {manager} belongs to this node's cluster but does not accept its session: run skep \
             node ls there to check that the cluster has a leader and lists this node; if the node is not listed, \
             run skep swarm leave --force, then join again"
        );
    }
    Ok(None)
}

/// Gives a node that has joined time to connect, so that a global service that is created next waits for its task there.
/// The node is a member either way.
pub(super) async fn await_first_session(active: &Active) {
    if !is_connected(active, NEW_MANAGER_TIMEOUT).await {
        tracing::warn!("this node has joined, but has no session with the leader yet");
    }
}

/// Returns whether the node has a session, waiting up to `within` for one.
async fn is_connected(active: &Active, within: Duration) -> bool {
    let mut connected = active.worker.connected();
    let session = connected.wait_for(Option::is_some);
    matches!(tokio::time::timeout(within, session).await, Ok(Ok(_)))
}

//! Obtains the leases of fenced tasks from the managers, and passes them to the containers' supervisors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::Kernel;
use skep_proto::ids::TaskId;
use skep_proto::task::LEASE;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::{self, WireId};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::agent::Agent;
use crate::agent::task::TaskRuntime;
use crate::agent::witnesses;
use crate::node::clock::since_boot;

/// Interval between renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for another request within the same lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Renews the leases of this node's fenced tasks through the manager of a session. Never returns.
pub(super) async fn renew<E: TaskRuntime, K: Kernel>(agent: Arc<Agent<E, K>>, channel: Channel) {
    let (mut client, mut passing) = (DispatchClient::new(channel), JoinSet::new());
    let assignment = agent.assignment();
    loop {
        let current = assignment.borrow().clone();
        let tasks = current.iter().flat_map(|it| it.tasks.values());
        let leased = tasks.filter(|task| task.spec.fenced || task.lease().is_some());
        let tasks = Vec::from_iter(leased.map(|task| task.id.to_bytes()));
        if !tasks.is_empty() {
            // The managers count from a later moment, so the lease ends here before it does there.
            let until = since_boot().saturating_add(LEASE);
            let request = client.renew_leases(wire::LeasedTasks { tasks });
            match tokio::time::timeout(REQUEST_TIMEOUT, request).await {
                Ok(Ok(response)) => {
                    let tasks = response.into_inner().tasks;
                    let tasks = tasks
                        .iter()
                        .filter_map(|id| wire::id::<TaskId>(id, "tasks").ok());
                    let granted: BTreeMap<_, _> = tasks.map(|task| (task, until)).collect();
                    while passing.try_join_next().is_some() {}
                    for task in granted.keys().copied() {
                        let agent = Arc::clone(&agent);
                        // One slow supervisor delays no other.
                        passing
                            .spawn(async move { witnesses::pass_lease(&agent, task, until).await });
                    }
                    agent.leases().grant(granted);
                }
                Ok(Err(status)) => tracing::warn!(
                    error = status.message(),
                    "cannot renew the leases of fenced tasks"
                ),
                Err(_) => tracing::warn!("timed out renewing the leases of fenced tasks"),
            }
        }
        let _ = tokio::time::timeout(RENEW_INTERVAL, agent.leases().requested()).await;
    }
}

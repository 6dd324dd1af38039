//! Obtains the leases of fenced tasks from the managers, and passes them to the containers' supervisors.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use skep_netd::Kernel;
use skep_proto::ids::TaskId;
use skep_proto::task::LEASE;
use skep_proto::wire::v1::dispatch_client::DispatchClient;
use skep_proto::wire::{self, WireId, v1};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use crate::agent::Agent;
use crate::task::Exec;

/// Interval between renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for another request within the same lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A task starts only with a lease that outlasts a slow renewal.
const MIN_REMAINING: Duration = Duration::from_secs(8);

/// The time on the clock that the supervisors use.
fn since_boot() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// The leases of the last renewal.
#[derive(Default)]
pub(crate) struct Leases {
    /// The end of each, as time since boot.
    granted: watch::Sender<BTreeMap<TaskId, Duration>>,
    requested: Notify,
}

impl Leases {
    /// Waits until a task has a lease, and returns its end.
    pub(crate) async fn acquire(&self, task: TaskId) -> Duration {
        let mut granted = self.granted.subscribe();
        self.requested.notify_one();
        loop {
            let until = granted.borrow_and_update().get(&task).copied();
            if let Some(until) = until.filter(|it| it.saturating_sub(since_boot()) >= MIN_REMAINING)
            {
                return until;
            }
            // `self` holds the sender, so this cannot fail.
            let _ = granted.changed().await;
        }
    }
}

/// Renews the leases of this node's fenced tasks through the manager of a session. Never returns.
pub(crate) async fn renew<E: Exec, K: Kernel>(agent: Arc<Agent<E, K>>, channel: Channel) {
    let (mut client, mut passing) = (DispatchClient::new(channel), JoinSet::new());
    let assignment = agent.assignment();
    loop {
        let current = assignment.borrow().clone();
        let tasks = current.iter().flat_map(|it| it.tasks.values());
        let tasks: Vec<Vec<u8>> = tasks
            .filter(|it| it.spec.fenced)
            .map(|it| it.id.to_bytes())
            .collect();
        if !tasks.is_empty() {
            // The managers count from a later moment, so the lease ends here before it does there.
            let until = since_boot().saturating_add(LEASE);
            let request = client.renew_leases(v1::LeasedTasks { tasks });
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
                        // It fails for a task that has no container yet. One slow supervisor delays no other.
                        passing.spawn(async move { drop(agent.exec().lease(task, until).await) });
                    }
                    agent.leases().granted.send_replace(granted);
                }
                Ok(Err(status)) => tracing::warn!(
                    error = status.message(),
                    "cannot renew the leases of fenced tasks"
                ),
                Err(_) => tracing::warn!("timed out renewing the leases of fenced tasks"),
            }
        }
        let _ = tokio::time::timeout(RENEW_INTERVAL, agent.leases().requested.notified()).await;
    }
}

//! Keeps the only writer of a share running while its node has lost only the managers.
//!
//! Such a task runs under a lease. When the leader stops renewing it, the node asks the other nodes, and renews it itself if at
//! least half of all have no leader. A leader replaces the task only after it has had sessions with more than half of the
//! nodes for a whole lease, so both never happen at once.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_netd::Kernel;
use skep_proto::assignment::AssignedTask;
use skep_proto::ids::TaskId;
use skep_proto::task::LEASE;
use skep_proto::wire;
use skep_proto::wire::witness_client::WitnessClient;
use skep_proto::wire::witness_server::Witness;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::Agent;
use super::task::TaskRuntime;
use crate::cluster::dial::Dial;
use crate::node::clock::since_boot;

/// From one round of requests to the next.
const INTERVAL: Duration = Duration::from_secs(2);
/// Leaves time for several rounds within one lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader renews a lease each second.
const OVERDUE: Duration = Duration::from_secs(3);

/// Tells other nodes whether this one has a session with the leader.
#[derive(Clone, Debug)]
pub(crate) struct WitnessService(pub(crate) watch::Receiver<Option<SocketAddr>>);

#[tonic::async_trait]
impl Witness for WitnessService {
    async fn get_leader_contact(
        &self,
        _request: Request<wire::GetLeaderContactRequest>,
    ) -> Result<Response<wire::GetLeaderContactResponse>, Status> {
        let lost = self.0.borrow().is_none();
        Ok(Response::new(wire::GetLeaderContactResponse { lost }))
    }
}

fn assigned<E: TaskRuntime, K: Kernel>(
    agent: &Agent<E, K>,
    task: TaskId,
) -> Option<Arc<AssignedTask>> {
    agent
        .assignment
        .borrow()
        .as_ref()?
        .tasks
        .get(&task)
        .cloned()
}

/// Gives a task's supervisor a lease. The managers rely on that of a share's writer only once they have heard of it.
pub(super) async fn pass_lease<E: TaskRuntime, K: Kernel>(
    agent: &Agent<E, K>,
    task: TaskId,
    until: Duration,
) {
    // It fails for a task that has no container yet.
    if assigned(agent, task).is_none_or(|task| task.spec.fenced) {
        drop(agent.exec().lease(task, until).await);
    } else if agent.exec().lease_late(task, until).await.is_ok() {
        agent
            .tools
            .outbox
            .edit_data(task, |data| data.is_leased = true);
    }
}

/// Renews the leases that the leader does not. Never returns.
pub(crate) async fn run<E: TaskRuntime, K: Kernel>(agent: Arc<Agent<E, K>>, dial: Dial) {
    let mut assignment = agent.assignment();
    loop {
        let current = assignment.borrow_and_update().clone();
        let tasks = current.iter().flat_map(|current| current.tasks.values());
        let mut writers =
            Vec::from_iter(tasks.filter_map(|task| Some((task.id, task.witnesses()?))));
        if writers.is_empty() {
            // The agent holds the sender.
            drop(assignment.changed().await);
            continue;
        }

        let until = since_boot().saturating_add(LEASE);
        writers.retain(|(task, _)| {
            let end = agent.leases().end_of(*task);
            end.is_none_or(|end| end.saturating_add(OVERDUE) < until)
        });
        if let Some((_, witnesses)) = writers.first()
            && have_lost_leader(&dial, witnesses).await
        {
            let passed = writers
                .iter()
                .map(|(task, _)| pass_lease(&agent, *task, until));
            futures_util::future::join_all(Vec::from_iter(passed)).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Whether at least half of all nodes have no leader. This node counts as one of them.
async fn have_lost_leader(dial: &Dial, others: &[SocketAddr]) -> bool {
    let ask = |address: SocketAddr| async move {
        let mut client = WitnessClient::new(dial(address, None).await.ok()?);
        let response = client
            .get_leader_contact(wire::GetLeaderContactRequest {})
            .await;
        Some(response.ok()?.get_ref().lost)
    };
    let requests = others
        .iter()
        .map(|address| tokio::time::timeout(REQUEST_TIMEOUT, ask(*address)));
    let mut responses = FuturesUnordered::from_iter(requests);

    let mut without_leader = 1;
    while without_leader * 2 < others.len() + 1 {
        match responses.next().await {
            Some(response) => without_leader += usize::from(response == Ok(Some(true))),
            None => return false,
        }
    }
    true
}

//! Keeps a task that runs under a lease without asking alive while its node has lost only the managers.
//!
//! When the leader stops renewing the lease, the node asks the other nodes. One that has a leader asks that for the lease. If at least
//! half of all have no leader, the node renews the lease itself. A leader takes the task for stopped only after it has had sessions
//! with more than half of the nodes for a whole lease, so both never happen at once.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skep_netd::Kernel;
use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::ids::TaskId;
use skep_proto::node::Role;
use skep_proto::task::LEASE;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::witness_client::WitnessClient;
use skep_proto::wire::witness_server::Witness;
use skep_proto::wire::{self, WireId};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::Agent;
use super::task::TaskRuntime;
use crate::cluster::dial::Dial;
use crate::node::clock::since_boot;

/// From one round of requests to the next.
pub(crate) const INTERVAL: Duration = Duration::from_secs(2);
/// Leaves time for several rounds within one lease.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader renews a lease each second.
const OVERDUE: Duration = Duration::from_secs(3);

const LOCKED_REQUEST: &[u8] = b"skep: locked?\n";
const LOCKED_RESPONSE: &[u8] = b"skep: locked\n";

/// Tells other nodes whether this one has a session with the leader, and passes their requests for leases on.
#[derive(Clone)]
pub(crate) struct WitnessService {
    pub(crate) manager: watch::Receiver<Option<SocketAddr>>,
    pub(crate) dial: Dial,
}

impl WitnessService {
    async fn renew(&self, manager: SocketAddr, tasks: Vec<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
        let mut client = DispatchClient::new((self.dial)(manager, Some(Role::Manager)).await.ok()?);
        let granted = client.renew_leases(wire::LeasedTasks { tasks }).await;
        Some(granted.ok()?.into_inner().tasks)
    }
}

#[tonic::async_trait]
impl Witness for WitnessService {
    async fn get_leader_contact(
        &self,
        request: Request<wire::GetLeaderContactRequest>,
    ) -> Result<Response<wire::GetLeaderContactResponse>, Status> {
        let manager = *self.manager.borrow();
        let granted = match manager {
            Some(manager) => self.renew(manager, request.into_inner().tasks).await,
            None => None,
        };
        Ok(Response::new(wire::GetLeaderContactResponse {
            lost: manager.is_none(),
            granted: granted.unwrap_or_default(),
        }))
    }
}

/// Tells other nodes that this one is locked, and so has no leader. It has no key for TLS. Never returns.
pub async fn witness_while_locked(listener: TcpListener) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(INTERVAL).await;
            continue;
        };
        tokio::spawn(tokio::time::timeout(REQUEST_TIMEOUT, async move {
            if receives(&mut stream, LOCKED_REQUEST).await? {
                stream.write_all(LOCKED_RESPONSE).await?;
            }
            io::Result::Ok(())
        }));
    }
}

/// A refused connection would prove nothing: a firewall may refuse it for a node that has a leader.
async fn is_locked(address: SocketAddr) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(LOCKED_REQUEST).await?;
    receives(&mut stream, LOCKED_RESPONSE).await
}

async fn receives(stream: &mut TcpStream, expected: &[u8]) -> io::Result<bool> {
    let mut bytes = vec![0; expected.len()];
    stream.read_exact(&mut bytes).await?;
    Ok(bytes == expected)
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

/// Gives a task's supervisor a lease. Unless its spec is fenced, the managers rely on that only once they have heard of it.
pub(super) async fn pass_lease<E: TaskRuntime, K: Kernel>(
    agent: &Agent<E, K>,
    task: TaskId,
    until: Duration,
) {
    // It fails for a task that has no container yet.
    if assigned(agent, task).is_none_or(|task| task.spec.fenced) {
        drop(agent.exec().lease(task, until).await);
    } else if agent.exec().lease_late(task, until).await.is_ok() {
        let report = assigned(agent, task).and_then(|task| Some(task.lease()?.report.clone()));
        (agent.tools.outbox).edit_data(task, |data| data.lease = report);
    }
}

/// The tasks of a node whose leases other nodes can prolong.
#[derive(Default)]
pub(crate) struct LeasedTasks {
    pub(crate) tasks: Vec<TaskId>,
    pub(crate) witnesses: Vec<SocketAddr>,
    /// Half of this many nodes must have no leader.
    pub(crate) voters: u32,
}

impl LeasedTasks {
    /// Waits until the node has such tasks.
    pub(crate) async fn next(assignment: &mut watch::Receiver<Option<Arc<Assignment>>>) -> Self {
        loop {
            let leased = Self::of(assignment.borrow_and_update().as_deref());
            if !leased.tasks.is_empty() {
                return leased;
            }
            if assignment.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub(crate) fn of(assignment: Option<&Assignment>) -> Self {
        let mut leased = Self::default();
        let tasks = assignment
            .iter()
            .flat_map(|assignment| assignment.tasks.values());
        for (task, lease) in tasks.filter_map(|task| Some((task.id, task.lease()?))) {
            // The lists differ only until the managers have heard of a new one. One round must then satisfy all.
            if leased.tasks.is_empty() {
                leased.witnesses.clone_from(&lease.witnesses);
            } else if leased.witnesses != lease.witnesses {
                leased
                    .witnesses
                    .retain(|address| lease.witnesses.contains(address));
            }
            leased.voters = leased.voters.max(lease.voters);
            leased.tasks.push(task);
        }
        leased
    }

    /// Returns those that may run for a [`LEASE`] from the start of this call.
    pub(crate) async fn prolong(&self, dial: &Dial) -> Vec<TaskId> {
        let tasks = Vec::from_iter(self.tasks.iter().map(|task| task.to_bytes()));
        let ask = async |address: SocketAddr| {
            let Ok(channel) = dial(address, None).await else {
                return Some(wire::GetLeaderContactResponse {
                    lost: is_locked(address).await.ok()?,
                    granted: Vec::new(),
                });
            };
            let mut client = WitnessClient::new(channel);
            let request = wire::GetLeaderContactRequest {
                tasks: tasks.clone(),
            };
            Some(client.get_leader_contact(request).await.ok()?.into_inner())
        };
        let mut responses = FuturesUnordered::new();
        for address in &self.witnesses {
            responses.push(tokio::time::timeout(REQUEST_TIMEOUT, ask(*address)));
        }

        // This node counts as one of them.
        let mut without_leader = 1;
        while without_leader * 2 < self.voters {
            let Some(response) = responses.next().await else {
                return Vec::new();
            };
            let response = response.ok().flatten().unwrap_or_default();
            if !response.granted.is_empty() {
                let tasks = self.tasks.iter().copied();
                return tasks
                    .filter(|task| response.granted.contains(&task.to_bytes()))
                    .collect();
            }
            without_leader += u32::from(response.lost);
        }
        self.tasks.clone()
    }
}

/// Renews the leases that the leader does not, and ends those that are no longer needed. Never returns.
pub(crate) async fn run<E: TaskRuntime, K: Kernel>(agent: Arc<Agent<E, K>>, dial: Dial) {
    tokio::join!(prolong_overdue(&agent, dial), end_unneeded(&agent));
}

async fn end_unneeded<E: TaskRuntime, K: Kernel>(agent: &Agent<E, K>) {
    let mut assignment = agent.assignment();
    // An earlier daemon may have stopped before it had ended a lease.
    let mut leased: BTreeSet<TaskId> = (assignment.borrow().iter())
        .flat_map(|assignment| assignment.tasks.values())
        .filter(|task| task.data.is_some() && !task.spec.fenced)
        .map(|task| task.id)
        .collect();
    // With the time at which each expires anyway.
    let mut ending: BTreeMap<TaskId, Duration> = BTreeMap::new();
    loop {
        let now = since_boot();
        let needed = LeasedTasks::of(assignment.borrow_and_update().as_deref()).tasks;
        // A renewal that is under way must not begin the lease again.
        let until = since_boot().saturating_add(LEASE + INTERVAL);
        ending.extend(leased.iter().map(|task| (*task, until)));
        leased = BTreeSet::from_iter(needed);
        ending.retain(|task, end| *end > now && !leased.contains(task));

        let end = |task: TaskId| async move { (task, agent.exec().end_lease(task, until).await) };
        let requests = Vec::from_iter(ending.keys().copied().map(end));
        for (task, result) in futures_util::future::join_all(requests).await {
            match result {
                Ok(()) => drop(ending.remove(&task)),
                Err(error) => tracing::debug!(task.id = %task, %error, "cannot end a lease"),
            }
        }
        if !ending.is_empty() {
            tokio::time::sleep(INTERVAL).await;
        } else if assignment.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

async fn prolong_overdue<E: TaskRuntime, K: Kernel>(agent: &Agent<E, K>, dial: Dial) {
    let mut assignment = agent.assignment();
    loop {
        let mut overdue = LeasedTasks::next(&mut assignment).await;
        let until = since_boot().saturating_add(LEASE);
        overdue.tasks.retain(|task| {
            let end = agent.leases().end_of(*task);
            end.is_none_or(|end| end.saturating_add(OVERDUE) < until)
        });
        if !overdue.tasks.is_empty() {
            let prolonged = overdue.prolong(&dial).await.into_iter();
            let passed = prolonged.map(|task| pass_lease(agent, task, until));
            futures_util::future::join_all(Vec::from_iter(passed)).await;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

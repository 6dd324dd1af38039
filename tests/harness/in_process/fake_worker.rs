//! Fake workers that follow their assignments without running containers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use skep_proto::assignment::{AssignedTask, Assignment};
use skep_proto::channel::{self, Credentials, Identity, JoinToken, csr};
use skep_proto::difference::{Difference, apply_difference};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::level;
use skep_proto::node::{NodeDescription, NodeMembership, Role, Roots};
use skep_proto::resources::Resources;
use skep_proto::task::{TaskState, TaskStatus};
use skep_proto::time::WallTime;
use skep_proto::wire;
use skep_proto::wire::ca_client::CaClient;
use skep_proto::wire::dispatch_client::DispatchClient;
use skep_proto::wire::manager_message::Message as ToWorker;
use skep_proto::wire::worker_message::Message as ToManager;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// A worker that reports every task in its desired state and runs nothing.
pub struct FakeWorker {
    /// Its node.
    pub node: NodeId,
    /// Its latest assignment.
    pub assignment: Arc<Mutex<Assignment>>,
    /// Its membership, as the manager reported it.
    pub place: Arc<Mutex<Option<NodeMembership>>>,
    /// Its identity.
    pub identity: Identity,
    running: tokio::task::JoinHandle<()>,
}

impl Drop for FakeWorker {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl FakeWorker {
    /// Joins through `manager`, which must be the leader, and follows its assignments. Sends a heartbeat every `heartbeat`.
    ///
    /// # Panics
    /// Panics if it is rejected.
    pub async fn join(
        manager: SocketAddr,
        token: &JoinToken,
        hostname: &str,
        heartbeat: Duration,
    ) -> Self {
        let request = csr::request().expect("a request");
        let channel = channel::connect_pinned(manager, token)
            .await
            .expect("a connection");
        let message = wire::JoinRequest {
            secret: token.secret.to_vec(),
            csr: request.csr,
            hostname: hostname.into(),
            address: None,
            port: 2377,
            level: level::KNOWN,
            request: super::request(),
            ..Default::default()
        };
        let response = CaClient::new(channel)
            .join(message)
            .await
            .expect("a join response")
            .into_inner();
        let credentials = Credentials {
            chain: response.chain,
            key: request.key,
            root: response.root,
        };
        let identity = Identity::new(&credentials).expect("an identity");
        let node = wire::id(&response.node, "node").expect("an id");
        Self::start(manager, identity, (node, hostname), heartbeat).await
    }

    /// Whether its session is still open. It does not reconnect by itself.
    pub fn is_connected(&self) -> bool {
        !self.running.is_finished()
    }

    /// Starts a worker for a node that has already joined.
    ///
    /// # Panics
    /// Panics if it is rejected.
    pub async fn start(
        manager: SocketAddr,
        identity: Identity,
        (node, hostname): (NodeId, &str),
        heartbeat: Duration,
    ) -> Self {
        let channel = channel::connect(manager, Some(Role::Manager), &identity)
            .await
            .expect("a connection");
        let (sender, receiver) = mpsc::channel(64);
        let description = NodeDescription {
            hostname: hostname.into(),
            os: "linux".into(),
            arch: "x86_64".into(),
            resources: Resources {
                nano_cpus: 4_000_000_000,
                memory: 8 << 30,
            },
            engine: "test".into(),
            level: level::KNOWN,
            roots: Some(identity.roots()),
            ..NodeDescription::default()
        };
        let hello = wire::Hello {
            version: 1,
            description: Some(wire::NodeDescription::from(&description)),
            held: None,
            images: None,
            moved: false,
            ..Default::default()
        };
        sender
            .send(worker_message(ToManager::Hello(hello)))
            .await
            .expect("a session");
        let mut client = DispatchClient::new(channel);
        let stream = client
            .session(ReceiverStream::new(receiver))
            .await
            .expect("a session")
            .into_inner();
        let (assignment, place) = (Arc::default(), Arc::default());
        let held = (Arc::clone(&assignment), Arc::clone(&place));
        let reach = (manager, identity.clone());
        let running = tokio::spawn(run_worker(stream, sender, held, (heartbeat, reach)));
        Self {
            node,
            assignment,
            place,
            identity,
            running,
        }
    }
}

fn worker_message(message: ToManager) -> wire::WorkerMessage {
    wire::WorkerMessage {
        message: Some(message),
        conditions: None,
    }
}

async fn run_worker(
    mut inbound: tonic::Streaming<wire::ManagerMessage>,
    sender: mpsc::Sender<wire::WorkerMessage>,
    (held, place): (Arc<Mutex<Assignment>>, Arc<Mutex<Option<NodeMembership>>>),
    (ticker, (manager, identity)): (Duration, (SocketAddr, Identity)),
) {
    let mut ticker = tokio::time::interval(ticker);
    let mut reports = 0;
    loop {
        let message = tokio::select! {
            _ = ticker.tick() => {
                if sender.send(worker_message(ToManager::Beat(wire::Beat::default()))).await.is_err() { return }
                continue;
            }
            message = inbound.message() => message,
        };
        let Ok(Some(message)) = message else { return };
        let (sequence, changed) = match message.message {
            Some(ToWorker::Whole(whole)) => {
                let new: Assignment =
                    wire::message(whole.assignment, "assignment").expect("an assignment");
                let all = new.tasks.values().cloned().collect();
                *held.lock().expect("not poisoned") = new;
                (whole.sequence, all)
            }
            Some(ToWorker::Difference(step)) => {
                let new: Difference =
                    wire::message(step.difference, "difference").expect("a difference");
                let changed = new.put_tasks.clone();
                apply_difference(&mut held.lock().expect("not poisoned"), new).expect("it fits");
                (step.sequence, changed)
            }
            Some(ToWorker::Place(membership)) => {
                let membership = NodeMembership::try_from(membership).expect("a node membership");
                *place.lock().expect("not poisoned") = Some(membership);
                continue;
            }
            Some(ToWorker::Roots(wanted)) => {
                let wanted = Roots::try_from(wanted).expect("digests");
                if wanted != identity.roots() && renew(manager, &identity).await.is_ok() {
                    let news = worker_message(ToManager::Roots(identity.roots().into()));
                    if sender.send(news).await.is_err() {
                        return;
                    }
                }
                continue;
            }
            _ => continue,
        };
        let refused = String::new();
        let stored = ToManager::Acknowledgement(wire::Acknowledgement { sequence, refused });
        reports += 1;
        let report = report(&held.lock().expect("not poisoned"), &changed);
        let news = ToManager::Report(wire::NumberedReport {
            number: reports,
            report: Some(report),
        });
        for message in [stored, news] {
            if sender.send(worker_message(message)).await.is_err() {
                return;
            }
        }
    }
}

/// Asks for a new certificate and uses it from then on.
async fn renew(manager: SocketAddr, identity: &Identity) -> Result<(), tonic::Status> {
    let request = csr::request().expect("a request");
    let channel = channel::connect(manager, Some(Role::Manager), identity).await;
    let channel = channel.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let (csr, addr) = (request.csr, None);
    let req = wire::RenewRequest { csr, door: addr };
    let response = CaClient::new(channel).renew(req).await?.into_inner();
    let credentials = Credentials {
        chain: response.chain,
        key: request.key,
        root: response.root,
    };
    identity.replace(&credentials).expect("it fits");
    Ok(())
}

/// Every task got to where it is to be. As a real worker, it says so of those that have changed.
fn report(assignment: &Assignment, changed: &[Arc<AssignedTask>]) -> wire::Report {
    let reached = |desired: TaskState| match desired {
        TaskState::Ready | TaskState::Running => desired,
        _ => TaskState::Shutdown,
    };
    let tasks: Vec<(TaskId, TaskStatus)> = changed
        .iter()
        .map(|task| {
            (
                task.id,
                TaskStatus::of(reached(task.desired), WallTime::default()),
            )
        })
        .collect();
    let networks = assignment
        .view
        .networks
        .iter()
        .map(|it| (it.id, it.revision))
        .collect();
    wire::Report::from(&skep_proto::assignment::Report {
        data: Vec::new(),
        tasks,
        networks,
        images: None,
        taken_ports: None,
        firewall: None,
        network: None,
        volumes: None,
    })
}

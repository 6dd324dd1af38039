//! Tests of sessions with a fake manager, over real connections on loopback.

use std::collections::VecDeque;
use std::sync::Mutex;

use futures_util::future::FutureExt;
use skep_netd::FakeKernel;
use skep_proto::ids::NodeId;
use skep_proto::node::Role;
use skep_proto::task::TaskState;
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::codegen::BoxStream;
use tonic::transport::{Endpoint, Server};
use tonic::{Request, Response};
use wire::manager_message::Message as ToWorker;
use wire::worker_message::Message as ToManager;

use super::*;
use crate::agent::tests::{FakeExec, Node, TASK, assignment, task};

mod routes;

const SOON: Duration = Duration::from_secs(10);

/// One end of a session, in the test's hands.
pub(crate) struct Manager {
    pub(crate) address: SocketAddr,
    sessions: mpsc::Receiver<FakeSession>,
}

pub(crate) struct FakeSession {
    outbound: mpsc::Sender<Result<wire::ManagerMessage, Status>>,
    inbound: Streaming<wire::WorkerMessage>,
    /// Reports that came while something else was waited for: a worker sends no other until they are committed.
    early: VecDeque<wire::NumberedReport>,
}

struct Service {
    sessions: Mutex<mpsc::Sender<FakeSession>>,
    /// It takes no session, and says this.
    refusal: Option<Status>,
}

#[tonic::async_trait]
impl wire::dispatch_server::Dispatch for Service {
    async fn session(
        &self,
        request: Request<Streaming<wire::WorkerMessage>>,
    ) -> Result<Response<BoxStream<wire::ManagerMessage>>, Status> {
        if let Some(refusal) = &self.refusal {
            return Err(refusal.clone());
        }
        let (says, receiver) = mpsc::channel(100);
        let hears = request.into_inner();
        self.sessions
            .lock()
            .unwrap()
            .try_send(FakeSession {
                outbound: says,
                inbound: hears,
                early: VecDeque::new(),
            })
            .map_err(|_| Status::unavailable("the test takes no more sessions"))?;
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn holders(
        &self,
        _: Request<wire::HoldersRequest>,
    ) -> Result<Response<wire::HoldersAnswer>, Status> {
        Ok(Response::new(wire::HoldersAnswer::default()))
    }

    async fn change_endpoint(
        &self,
        _: Request<wire::EndpointRequest>,
    ) -> Result<Response<wire::EndpointAnswer>, Status> {
        Err(Status::unimplemented("there is no overlay"))
    }

    async fn renew_leases(
        &self,
        _: Request<wire::LeasedTasks>,
    ) -> Result<Response<wire::LeasedTasks>, Status> {
        Err(Status::unimplemented("no task is fenced"))
    }

    async fn belongs(
        &self,
        _: Request<wire::BelongsRequest>,
    ) -> Result<Response<wire::BelongsAnswer>, Status> {
        Ok(Response::new(wire::BelongsAnswer { belongs: true }))
    }

    async fn needed_images(
        &self,
        request: Request<wire::ImageCandidates>,
    ) -> Result<Response<wire::ImageCandidates>, Status> {
        Ok(Response::new(request.into_inner()))
    }

    async fn name_image(
        &self,
        _: Request<wire::NameImageRequest>,
    ) -> Result<Response<wire::NameImageAnswer>, Status> {
        Ok(Response::new(wire::NameImageAnswer {}))
    }
}

impl Manager {
    pub(crate) async fn new() -> Self {
        Self::saying(None).await
    }

    /// One that takes no session, and says `value` under `key`.
    async fn refusing(key: &'static str, value: impl ToString) -> Self {
        let mut refusal = Status::permission_denied("not here");
        let value = value.to_string().parse().unwrap();
        refusal.metadata_mut().insert(key, value);
        Self::saying(Some(refusal)).await
    }

    async fn saying(refusal: Option<Status>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, sessions) = mpsc::channel(100);
        let service = wire::dispatch_server::DispatchServer::new(Service {
            sessions: Mutex::new(sender),
            refusal,
        });
        let server = Server::builder().add_service(service);
        tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        Self { address, sessions }
    }

    /// The next session, greeted.
    pub(crate) async fn greet(&mut self, managers: &[SocketAddr]) -> (FakeSession, wire::Hello) {
        let session = tokio::time::timeout(SOON, self.sessions.recv());
        let mut conn = session.await.unwrap().unwrap();
        let ToManager::Hello(hello) = conn.hear().await else {
            panic!("the first message was no hello");
        };
        conn.send(ToWorker::Welcome(wire::Welcome {
            session: 1,
            heartbeat_ms: 50,
            down_after_ms: 1000,
            shutdown_accepted: hello.shutting_down,
            managers: Some(wire::Managers {
                feature_level: skep_proto::level::KNOWN,
                addresses: managers.iter().map(|address| (*address).into()).collect(),
                ..Default::default()
            }),
        }))
        .await;
        (conn, hello)
    }
}

impl FakeSession {
    async fn send(&self, message: ToWorker) {
        let message = Some(message);
        self.outbound
            .send(Ok(wire::ManagerMessage { message }))
            .await
            .unwrap();
    }

    async fn hear(&mut self) -> ToManager {
        let message = tokio::time::timeout(SOON, self.inbound.message())
            .await
            .unwrap();
        message.unwrap().unwrap().message.unwrap()
    }

    /// The next message that `pick` wants.
    async fn hear_until<T>(&mut self, pick: impl Fn(ToManager) -> Option<T>) -> T {
        let heard = async {
            loop {
                if let Some(found) = pick(self.hear().await) {
                    return found;
                }
            }
        };
        tokio::time::timeout(SOON, heard).await.unwrap()
    }

    pub(crate) async fn whole(&mut self, sequence: u64, assignment: &Assignment) -> String {
        let whole = wire::Whole {
            sequence,
            assignment: Some(assignment.into()),
        };
        self.send(ToWorker::Whole(whole)).await;
        let acknowledged = async {
            loop {
                match self.hear().await {
                    ToManager::Acknowledgement(response) => return response,
                    ToManager::Report(report) => self.early.push_back(report),
                    _ => {}
                }
            }
        };
        let response = tokio::time::timeout(SOON, acknowledged).await.unwrap();
        assert_eq!(response.sequence, sequence);
        response.refused
    }

    /// The next report that says so of the task.
    pub(crate) async fn reported(&mut self, state: TaskState) -> u64 {
        loop {
            let heard = |message| match message {
                ToManager::Report(report) => Some(report),
                _ => None,
            };
            let report = match self.early.pop_front() {
                Some(report) => report,
                None => self.hear_until(heard).await,
            };
            let number = report.number;
            let content = skep_proto::assignment::Report::try_from(report.report.unwrap()).unwrap();
            if content
                .tasks
                .iter()
                .any(|(id, status)| *id == TASK && status.state == state)
            {
                return number;
            }
            self.commit(number).await;
        }
    }

    pub(crate) async fn commit(&mut self, number: u64) {
        self.send(ToWorker::ReportCommitted(wire::ReportCommitted { number }))
            .await;
    }
}

/// Without certificates: there is no cluster to prove anything to.
pub(crate) fn plain_dial() -> Dial {
    Arc::new(|address, _| {
        async move {
            let endpoint = Endpoint::from_shared(format!("http://{address}"));
            let endpoint = endpoint.map_err(std::io::Error::other)?;
            endpoint.connect().await.map_err(std::io::Error::other)
        }
        .boxed()
    })
}

fn start(node: &Node, managers: &[SocketAddr]) -> watch::Sender<bool> {
    listen(node, managers).0
}

/// A session, and the cluster information that it receives.
fn listen(
    node: &Node,
    managers: &[SocketAddr],
) -> (watch::Sender<bool>, watch::Receiver<ClusterInfo>) {
    listen_behind("127.0.0.1:2377".parse().unwrap(), node, managers)
}

/// The same, for a node that advertised `addr` when it joined.
fn listen_behind(
    addr: SocketAddr,
    node: &Node,
    managers: &[SocketAddr],
) -> (watch::Sender<bool>, watch::Receiver<ClusterInfo>) {
    let (info, updates) = watch::channel(ClusterInfo::default());
    let dial = plain_dial();
    let (stop, stopping) = watch::channel(false);
    let session = Session::<FakeExec, FakeKernel> {
        public_addresses: Default::default(),
        agent: Arc::clone(node.agent.as_ref().unwrap()),
        drills: crate::agent::drill::tests::idle(node),
        exec: Arc::clone(&node.exec),
        outbox: Arc::clone(&node.outbox),
        db: node.db.clone().unwrap(),
        peers: Peers::new(Arc::clone(&dial), watch::channel(None).1),
        dial,
        worn: Arc::new(|| None),
        labels: BTreeMap::new(),
        generic: BTreeMap::new(),
        address: watch::channel(address::OwnAddress {
            advertise: addr,
            nat: false,
            interface: None,
            data_path: None,
        })
        .1,
        managers: managers.to_vec(),
        stopping,
        connected: watch::channel(None).0,
        info,
        pointed: watch::channel(None).1,
    };
    tokio::spawn(session.run());
    (stop, updates)
}

#[tokio::test]
async fn an_assignment_is_acknowledged_applied_and_reported() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let _stop = start(&node, &[manager.address]);
    let (mut session, hello) = manager.greet(&[]).await;
    assert!(hello.held.is_none() && hello.description.is_some());
    assert_eq!(hello.images.unwrap().digests.len(), 1);
    let refused = session
        .whole(1, &assignment(5, vec![task(TaskState::Running)]))
        .await;
    assert_eq!(refused, "");
    session.reported(TaskState::Running).await;
    let kept = node.db.as_ref().unwrap().assignment().unwrap().unwrap();
    assert_eq!(kept.generation.index, 5);
}

#[tokio::test]
async fn a_stale_assignment_is_refused_with_a_message() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let _stop = start(&node, &[manager.address]);
    let (mut session, _) = manager.greet(&[]).await;
    assert_eq!(session.whole(1, &assignment(5, vec![])).await, "");
    let refused = session.whole(2, &assignment(4, vec![])).await;
    assert!(refused.contains("stale assignment"), "{refused}");
}

#[tokio::test]
async fn a_report_is_resent_until_it_is_committed() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let _stop = start(&node, &[manager.address]);
    let (mut session, _) = manager.greet(&[]).await;
    session
        .whole(1, &assignment(5, vec![task(TaskState::Running)]))
        .await;
    session.reported(TaskState::Running).await;
    drop(session);
    let (mut session, hello) = manager.greet(&[]).await;
    assert_eq!(hello.held.unwrap().index, 5);
    let number = session.reported(TaskState::Running).await;
    session.commit(number).await;
    node.exec.exit(TASK, 4);
    let number = session.reported(TaskState::Failed).await;
    session.commit(number).await;
}

#[tokio::test]
async fn heartbeats_are_sent_when_idle() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let _stop = start(&node, &[manager.address]);
    let (mut session, _) = manager.greet(&[]).await;
    for _ in 0..3 {
        session
            .hear_until(|message| matches!(message, ToManager::Beat(_)).then_some(()))
            .await;
    }
}

#[tokio::test]
async fn the_next_manager_is_tried_and_remembered() {
    let node = Node::new().await;
    let nobody = TcpListener::bind("127.0.0.1:0")
        .await
        .unwrap()
        .local_addr()
        .unwrap();
    let (mut one, mut two) = (Manager::new().await, Manager::new().await);
    let _stop = start(&node, &[nobody, one.address]);
    let (session, _) = one.greet(&[nobody, two.address]).await;
    let db = node.db.clone().unwrap();
    drop((session, one));
    let (_session, _) = two.greet(&[two.address]).await;
    let remembered = async {
        while db.managers().unwrap() != [two.address] {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, remembered).await.unwrap();
}

#[tokio::test]
async fn a_previously_unknown_leader_is_found() {
    let (node, mut leader) = (Node::new().await, Manager::new().await);
    let follower = Manager::refusing(channel::LEADER, leader.address).await;
    let _stop = start(&node, &[follower.address]);
    let (session, _) = leader.greet(&[follower.address]).await;
    session
        .send(ToWorker::Managers(wire::Managers {
            feature_level: skep_proto::level::KNOWN,
            addresses: vec![leader.address.into(), follower.address.into()],
            ..Default::default()
        }))
        .await;
    let db = node.db.clone().unwrap();
    let remembered = async {
        while db.managers().unwrap() != [leader.address, follower.address] {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, remembered).await.unwrap();
}

#[tokio::test]
async fn a_manager_that_lost_its_address_is_reached_by_its_own_worker() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let joined = SocketAddr::from(([192, 0, 2, 1], manager.address.port()));
    let _held = listen_behind(joined, &node, &[joined]);
    manager.greet(&[joined]).await;
}

#[tokio::test]
async fn a_node_learns_the_managers_and_its_own_membership() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let (_stop, mut updates) = listen(&node, &[manager.address]);
    let (session, _) = manager.greet(&[manager.address]).await;
    let (one, two) = (NodeId::new(1), NodeId::new(2));
    assert!(updates.borrow().manages(two), "nobody has said who does");
    let place = NodeMembership {
        role: Role::Manager,
        raft: None,
    };
    session
        .send(ToWorker::Managers(wire::Managers {
            feature_level: skep_proto::level::KNOWN,
            addresses: vec![manager.address.into()],
            nodes: vec![wire::WireId::to_bytes(one)],
        }))
        .await;
    session.send(ToWorker::Place(place.into())).await;
    let info = updates.wait_for(|info| info.place.is_some());
    let info = tokio::time::timeout(SOON, info).await.unwrap().unwrap();
    assert_eq!((info.place, &info.nodes[..]), (Some(place), &[one][..]));
    assert!(info.manages(one) && !info.manages(two));
}

async fn busy() -> Node {
    let node = Node::new().await;
    let agent = node.agent.as_ref().unwrap();
    let running = assignment(5, vec![task(TaskState::Running)]);
    agent.take_whole(running).await.unwrap();
    node.reported(TASK, TaskState::Running).await;
    node
}

fn tasks(node: &Node) -> usize {
    let kept = node.db.as_ref().unwrap().assignment().unwrap();
    kept.unwrap().tasks.len()
}

#[tokio::test]
async fn a_removed_node_stops_its_tasks_until_it_rejoins() {
    let node = busy().await;
    let manager = Manager::refusing(channel::REMOVED, 1).await;
    let mut restored = Manager::new().await;
    let (_stop, mut updates) = listen(&node, &[manager.address, restored.address]);
    let removed = updates.wait_for(|info| info.removed);
    tokio::time::timeout(SOON, removed).await.unwrap().unwrap();
    assert_eq!(tasks(&node), 0);
    let agent = node.agent.as_ref().unwrap();
    let ended = async {
        while !agent.known().await.is_empty() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(SOON, ended).await.unwrap();
    let (_session, _) = restored.greet(&[]).await;
    let taken = updates.wait_for(|info| !info.removed);
    tokio::time::timeout(SOON, taken).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_stopping_daemon_notifies_the_manager() {
    let (node, mut manager) = (Node::new().await, Manager::new().await);
    let stop = start(&node, &[manager.address]);
    let (mut session, _) = manager.greet(&[]).await;
    stop.send_replace(true);
    session
        .hear_until(|message| matches!(message, ToManager::Stopping(_)).then_some(()))
        .await;
}

#[tokio::test]
async fn heartbeats_continue_while_the_disk_is_slow() {
    let (sender, mut receiver) = mpsc::channel(8);
    let mut ticker = tokio::time::interval(Duration::from_millis(5));
    let stored = async {
        for _ in 0..3 {
            receiver.recv().await.unwrap();
        }
        "stored"
    };
    let outbox = Outbox::default();
    let done = with_heartbeats(&mut ticker, &sender, &outbox, stored).await;
    assert_eq!(done.unwrap(), "stored");
}

//! The dispatcher's gRPC service: converts messages from and to workers. The only file in this module that uses
//! generated types.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};
use skep_proto::assignment::Report;
use skep_proto::channel::{self, Connection};
use skep_proto::ids::NodeId;
use skep_proto::image::Digest;
use skep_proto::node::NodeDescription;
use skep_proto::wire::{self, WireError, WireId};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::describe::Described;
use super::holders::{Holder, HolderState, holders};
use super::images::name_image;
use super::message::{FromWorker, Managers, ToWorker};
use super::needed_images::NeededImages;
use super::session;
use super::{Dispatch, describe};
use crate::images::placement::{Placement, cluster_only};
use crate::leader::StartReport;
use crate::leader::live::ClaimVerdict;
use crate::leader::reports::TaskConditions;
use crate::leader::{LeaderState, Session, upgrade};
use crate::plan::probes::{MemoryPressure, ProbeReport};
use crate::plan::{costs, fence, level, node_loss};
use crate::state::State;
use crate::state::Stop;

/// The protocol version that this manager supports.
const VERSION: u32 = 1;
/// Timeout for a worker's hello message.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum duration of the duplicate node check; shorter than the worker's response timeout.
const DUPLICATE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between checks of whether the other machine is still sending heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Channel capacity in each direction.
const CHANNEL_CAPACITY: usize = 16;
/// Limits the leader's memory. An isolated node reports tasks on all others.
const MAX_PROBED: usize = 256;

type ManagerMessages = BoxStream<wire::ManagerMessage>;

type WorkerMessages = Streaming<wire::WorkerMessage>;

impl Dispatch {
    /// Admits a worker, and starts its session.
    async fn open_session(
        &self,
        request: Request<WorkerMessages>,
    ) -> Result<Response<ManagerMessages>, Status> {
        let node = channel::caller(&request)?.node;
        let connection = request.extensions().get::<Connection>();
        let from = connection.map(|it| it.remote.ip());
        let term = self.term()?;
        let state = self
            .store
            .read()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let known = state.node(node).ok_or_else(removed)?;
        let mut messages = request.into_inner();
        let Greeting {
            description,
            images,
            mut address,
            shutting_down: is_shutting_down,
            start,
        } = hello(&mut messages).await?;
        address.from = from;
        skep_proto::validate::node_description(&description, Some(&known.description))
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        if let Some(from) = from {
            self.reject_clone(node, from).await?;
        }
        // The leader waits for the managers to report their levels, and opens no session until then.
        if let Err(pending) = level::check(&state) {
            upgrade::record_release(&self.store, known, description.level, &description.engine)
                .await;
            return Err(Status::unavailable(pending.to_string()));
        }

        let admission = self.admissions.lock(node).await;
        // Another machine may have opened the session since the first check.
        if from.is_some_and(|from| self.is_alone(node, from) != ClaimVerdict::Yes) {
            return Err(taken());
        }
        let (dispatch, full) = (self.clone(), super::session_deadline(&state));
        // In a task of its own: a cancelled call must not release the lock while its description is being committed.
        let opened = tokio::spawn(async move {
            let _admission = admission;
            if !describe::describe(&dispatch, node, description, address).await {
                return Err(Status::unavailable(
                    "cannot save the node's description; open the session again",
                ));
            }
            let open = dispatch.live.open((node, from), Instant::now(), full);
            let open = open.ok_or_else(not_leading)?;
            if is_shutting_down {
                log_shutdown(&dispatch, node);
            }
            dispatch.live.set_shutting_down(&open, is_shutting_down);
            dispatch.live.set_start(&open, start);
            if let Some(images) = images {
                dispatch.live.images(&open, images.into_iter().collect());
            }
            Ok(dispatch.spawn_session(open, term, is_shutting_down, messages))
        });
        Ok(Response::new(opened.await.map_err(|_| not_leading())??))
    }
}

#[tonic::async_trait]
impl wire::dispatch_server::Dispatch for Dispatch {
    async fn session(
        &self,
        request: Request<Streaming<wire::WorkerMessage>>,
    ) -> Result<Response<ManagerMessages>, Status> {
        self.open_session(request).await
    }

    async fn holders(
        &self,
        request: Request<wire::HoldersRequest>,
    ) -> Result<Response<wire::HoldersAnswer>, Status> {
        let requester = channel::caller(&request)?.node;
        let (message, state) = (request.into_inner(), self.store.stale());
        self.term()?;
        let named = state.image(&message.name);
        let image = match named {
            Some(named) => named.digest,
            None if !message.name.is_empty() => return Ok(Response::new(Default::default())),
            None => wire::digest(&message.image, "image")
                .map_err(|error| Status::invalid_argument(error.to_string()))?,
        };
        let seen = self.live.seen(Instant::now(), 0);
        let holders = holders(&state, &seen, image, requester);
        Ok(Response::new(wire::HoldersAnswer {
            holders: holders.into_iter().map(holder).collect(),
            named: named.map(|it| wire::Image::from(&**it)),
        }))
    }

    async fn belongs(
        &self,
        request: Request<wire::BelongsRequest>,
    ) -> Result<Response<wire::BelongsAnswer>, Status> {
        channel::caller(&request)?;
        let node: NodeId = wire::id(&request.into_inner().node, "node")
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        self.term()?;
        let belongs = self.store.stale().node(node).is_some();
        Ok(Response::new(wire::BelongsAnswer { belongs }))
    }

    async fn change_endpoint(
        &self,
        request: Request<wire::EndpointRequest>,
    ) -> Result<Response<wire::EndpointAnswer>, Status> {
        let node = channel::caller(&request)?.node;
        self.term()?;
        let response = super::containers::serve(self, node, request.into_inner()).await;
        response.map(Response::new)
    }

    async fn renew_leases(
        &self,
        request: Request<wire::LeasedTasks>,
    ) -> Result<Response<wire::LeasedTasks>, Status> {
        let node = channel::caller(&request)?.node;
        let state = self.store.read().await;
        let state = state.map_err(|error| Status::unavailable(error.to_string()))?;
        let asked = request.get_ref().tasks.iter();
        let mut granted = Vec::from_iter(asked.filter_map(|id| wire::id(id, "tasks").ok()));
        granted.retain(|task| state.task(*task).is_some());
        self.live.note_lease_requests(&granted, Instant::now());
        granted.retain(|task| fence::grants(&state, node, *task));
        // The leader must know of every lease.
        self.term()?;
        self.live
            .grant_leases(&granted, Instant::now(), node_loss::period(&state));
        let tasks = granted.into_iter().map(WireId::to_bytes).collect();
        Ok(Response::new(wire::LeasedTasks { tasks }))
    }

    async fn needed_images(
        &self,
        request: Request<wire::ImageCandidates>,
    ) -> Result<Response<wire::ImageCandidates>, Status> {
        let node = channel::caller(&request)?.node;
        let state = self.store.read().await;
        let state = &state.map_err(|error| Status::unavailable(error.to_string()))?;
        let (needed, own) = (NeededImages::of(state), cluster_only(state));
        let rollbacks = crate::images::placement::cluster_only_rollbacks(state);
        let seen = &self.live.seen(Instant::now(), 0);
        let mut images = request.into_inner().images;
        images.retain_mut(|it| {
            let Ok(image) = wire::digest(&it.digest, "digest") else {
                return false;
            };
            if let Some(services) = own.get(&image) {
                let first = services.first().and_then(|id| state.service(*id));
                it.service = first.map(|it| it.spec.name.clone()).unwrap_or_default();
                let placement = Placement {
                    state,
                    seen,
                    image,
                    services,
                };
                it.kept = placement.is_kept_on(node);
            } else {
                it.kept = rollbacks.contains(&image);
            }
            needed.contains(&image, &it.names)
        });
        Ok(Response::new(wire::ImageCandidates { images }))
    }

    async fn name_image(
        &self,
        request: Request<wire::NameImageRequest>,
    ) -> Result<Response<wire::NameImageAnswer>, Status> {
        let malformed = |error: WireError| Status::invalid_argument(error.to_string());
        let worker = channel::caller(&request)?.node;
        let message = request.into_inner();
        let id = wire::request_id(&message.request).map_err(malformed)?;
        let image = wire::message(message.image, "image").map_err(malformed)?;
        self.term()?;
        name_image(self, id, image, worker).await?;
        Ok(Response::new(wire::NameImageAnswer {}))
    }
}

fn holder(holder: Holder) -> wire::Holder {
    let state = match holder.state {
        HolderState::Up => wire::HolderState::Up,
        HolderState::Down => wire::HolderState::Down,
        HolderState::Unheard => wire::HolderState::Unheard,
    };
    wire::Holder {
        name: holder.name,
        door: holder.address.map(wire::Address::from),
        state: state.into(),
    }
}

impl Dispatch {
    /// Runs an open session in the background, and returns its messages to the worker.
    fn spawn_session(
        self,
        open: Session,
        term: u64,
        is_shutting_down: bool,
        messages: WorkerMessages,
    ) -> ManagerMessages {
        let (node, welcome) = (
            open.node,
            welcome(&self.store.stale(), open.number, is_shutting_down),
        );
        let (from_worker, inbox) = mpsc::channel(CHANNEL_CAPACITY);
        let (to_worker, outgoing) = mpsc::channel(CHANNEL_CAPACITY);
        tokio::spawn(listen(messages, from_worker));
        tokio::spawn(async move {
            tracing::info!(node.id = %node, "session opened");
            let reason = session::run(self, open, term, inbox, to_worker).await;
            tracing::info!(node.id = %node, reason, "session closed");
        });
        let answers = futures_util::stream::once(async move { Ok(welcome) })
            .chain(ReceiverStream::new(outgoing).map(|outgoing| Ok(message(outgoing))));
        Box::pin(answers)
    }

    /// Rejects a duplicate node. A machine that connects from another address while the first still sends heartbeats is
    /// a clone of it.
    async fn reject_clone(&self, node: NodeId, from: IpAddr) -> Result<(), Status> {
        let started = Instant::now();
        loop {
            match self.is_alone(node, from) {
                ClaimVerdict::Yes => return Ok(()),
                ClaimVerdict::No(held) => {
                    tracing::warn!(node.id = %node, %held, refused = %from, "two machines have the same node id");
                    return Err(Status::already_exists(format!(
                        "the machine at {held} is node {node} too, and is up: if this machine is a clone of it, \
                         join it as a new node: skep swarm leave --force, then skep swarm join"
                    )));
                }
                ClaimVerdict::Unknown if started.elapsed() >= DUPLICATE_CHECK_TIMEOUT => {
                    return Err(taken());
                }
                ClaimVerdict::Unknown => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    fn is_alone(&self, node: NodeId, from: IpAddr) -> ClaimVerdict {
        let state = self.store.stale();
        // If two machines share a manager's identity, the one at its Raft address wins, whichever connected first.
        let manager = state.node(node).and_then(|it| it.manager.as_ref());
        if manager.is_some_and(|it| it.address.ip() == from.to_canonical()) {
            return ClaimVerdict::Yes;
        }
        let spec = state.cluster().map(|it| it.spec.heartbeat);
        let heartbeat = spec.unwrap_or_default();
        self.live.is_alone((node, from), Instant::now(), heartbeat)
    }

    /// Returns the term in which this manager is the leader, or an error with the leader's address.
    fn term(&self) -> Result<u64, Status> {
        let leadership = self.leadership.borrow().clone();
        match leadership {
            LeaderState::Leading { term } => Ok(term),
            LeaderState::Following { leader } => {
                let mut status = not_leading();
                if let Ok(value) = leader.to_string().parse() {
                    status.metadata_mut().insert(channel::LEADER, value);
                }
                Err(status)
            }
            LeaderState::Unknown => Err(not_leading()),
        }
    }
}

fn not_leading() -> Status {
    Status::unavailable("this manager is not the leader")
}

fn taken() -> Status {
    Status::unavailable("another machine has this node's session; still checking whether it is up")
}

fn removed() -> Status {
    Status::permission_denied(
        "this node is not a member of the cluster; to rejoin: skep swarm leave --force, then skep swarm join",
    )
}

/// The kernel's has 36 bytes. A longer one is ignored, because a turn stores it.
const MAX_BOOT_ID: usize = 64;

/// What a worker says when it opens a session.
struct Greeting {
    description: NodeDescription,
    images: Option<Vec<Digest>>,
    address: describe::AddressReport,
    shutting_down: bool,
    start: StartReport,
}

/// Nothing can refuse a shutdown, so its costs are only logged.
fn log_shutdown(dispatch: &Dispatch, node: NodeId) {
    let state = dispatch.store.stale();
    let view = dispatch.live.view(dispatch.store.now());
    let facts = costs::Facts {
        conditions: view.conditions(),
        liveness: &dispatch.live.seen(Instant::now(), 0),
        voters: &dispatch.store.voters(&state),
    };
    for cost in costs::of(&state, facts, node, Stop::Outage) {
        tracing::warn!(node.id = %node, cost = cost.text, "a node shuts down");
    }
}

/// Reads the first message.
async fn hello(messages: &mut WorkerMessages) -> Result<Greeting, Status> {
    let first = tokio::time::timeout(HELLO_TIMEOUT, messages.try_next()).await;
    let first = first.map_err(|_| {
        Status::deadline_exceeded("timed out waiting for the worker's hello message")
    })??;
    let Some(wire::worker_message::Message::Hello(mut hello)) =
        first.and_then(|first| first.message)
    else {
        return Err(Status::invalid_argument(
            "a session must begin with a hello message",
        ));
    };
    if hello.version != VERSION {
        return Err(Status::failed_precondition(format!(
            "protocol version mismatch: this manager uses version {VERSION}, the worker version {}",
            hello.version
        )));
    }
    let malformed = |error: WireError| Status::invalid_argument(error.to_string());
    let description = wire::message(hello.take_description(), "description").map_err(malformed)?;
    let images = match hello.images {
        None => None,
        Some(images) => {
            let digests = images
                .digests
                .iter()
                .map(|bytes| wire::digest(bytes, "images"));
            Some(digests.collect::<Result<Vec<_>, _>>().map_err(malformed)?)
        }
    };
    let address = describe::AddressReport {
        from: None,
        moved: hello.moved,
        gone: hello.address_gone,
        same_interface: hello.same_interface,
    };
    Ok(Greeting {
        description,
        images,
        address,
        shutting_down: hello.shutting_down,
        start: StartReport {
            boot_id: Some(hello.boot_id).filter(|id| (1..=MAX_BOOT_ID).contains(&id.len())),
            first_volume_list: hello.first_volume_list,
        },
    })
}

fn welcome(state: &State, session: u64, shutdown_accepted: bool) -> wire::ManagerMessage {
    let spec = state
        .cluster()
        .map(|cluster| cluster.spec.clone())
        .unwrap_or_default();
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let welcome = wire::Welcome {
        session,
        heartbeat_ms: millis(spec.heartbeat),
        down_after_ms: millis(spec.down_after),
        managers: Some(managers(&session::managers(state))),
        shutdown_accepted,
    };
    wire::ManagerMessage {
        message: Some(wire::manager_message::Message::Welcome(welcome)),
    }
}

fn managers(managers: &Managers) -> wire::Managers {
    let addresses = managers.addresses.iter().copied();
    wire::Managers {
        addresses: addresses.map(Into::into).collect(),
        nodes: managers.nodes.iter().map(|node| node.to_bytes()).collect(),
        feature_level: managers.feature_level,
    }
}

/// Forwards the worker's messages to the session until the stream ends or a message is malformed.
async fn listen(mut messages: WorkerMessages, sender: mpsc::Sender<FromWorker>) {
    while let Some(Ok(message)) = messages.next().await {
        let incoming = match decode_message(message) {
            Ok(Some(incoming)) => incoming,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(%error, "malformed message from a worker; closing its session");
                return;
            }
        };
        if sender.send(incoming).await.is_err() {
            return;
        }
    }
}

fn probed_ids<T: wire::WireId>(ids: &[Vec<u8>], field: &'static str) -> Result<Vec<T>, WireError> {
    ids.iter()
        .take(MAX_PROBED)
        .map(|id| wire::id(id, field))
        .collect()
}

fn task_conditions(message: &wire::TaskConditions) -> Result<TaskConditions, WireError> {
    let mut conditions = TaskConditions::new();
    let mut set = |ids: &[Vec<u8>], flag: fn(&mut skep_proto::task::TaskCondition) -> &mut bool| {
        for id in ids {
            *flag(conditions.entry(wire::id(id, "conditions")?).or_default()) = true;
        }
        Ok::<_, WireError>(())
    };
    set(&message.paused, |task| &mut task.is_paused)?;
    set(&message.lost_process, |task| &mut task.lost_process)?;
    set(&message.ended_at_memory_limit, |task| {
        &mut task.ended_at_memory_limit
    })?;
    set(&message.closed_ports, |task| &mut task.has_closed_ports)?;
    set(&message.stopped_accepting, |task| {
        &mut task.has_stopped_accepting
    })?;
    set(&message.listened, |task| &mut task.has_listened)?;
    set(&message.listened_soon, |task| &mut task.has_listened_soon)?;
    set(&message.stuck, |task| &mut task.is_stuck)?;
    Ok(conditions)
}

/// Decodes a message. Returns `None` for a kind that only a newer worker knows.
fn decode_message(message: wire::WorkerMessage) -> Result<Option<FromWorker>, WireError> {
    use wire::worker_message::Message;
    Ok(match message.message {
        // A repeated hello has only the engine labels.
        Some(Message::Hello(mut hello)) => hello
            .take_description()
            .map(|description| FromWorker::Described(Described::Labels(description.labels))),
        Some(Message::Beat(it)) => Some(FromWorker::Beat(it.disk_fault)),
        Some(Message::Reached(reached)) => Some(FromWorker::Reached(
            probed_ids(&reached.nodes, "reached")?,
            probed_ids(&reached.confirmed, "reached")?,
        )),
        Some(Message::Encryption(report)) => Some(FromWorker::Encryption(report.try_into()?)),
        Some(Message::SilentTasks(silent)) => Some(FromWorker::SilentTasks(probed_ids(
            &silent.tasks,
            "silent_tasks",
        )?)),
        Some(Message::Probes(report)) => Some(FromWorker::Probes(ProbeReport {
            unreachable: probed_ids(&report.unreachable, "probes.unreachable")?,
            lossy: probed_ids(&report.lossy, "probes.lossy")?,
            narrow: probed_ids(&report.narrow, "probes.narrow")?,
            exited: probed_ids(&report.exited, "probes.exited")?,
            silent_tasks: Vec::new(),
            hears_nobody: report.hears_nobody,
            has_slow_disk: report.slow_disk,
            memory: report.memory.map(|memory| MemoryPressure {
                grown: memory.grown,
                killed: memory.killed,
            }),
        })),
        Some(Message::Stopping(_)) => Some(FromWorker::Stopping),
        Some(Message::Roots(roots)) => {
            Some(FromWorker::Described(Described::Roots(roots.try_into()?)))
        }
        Some(Message::Acknowledgement(it)) => Some(FromWorker::Acknowledged(
            it.sequence,
            Some(it.refused).filter(|text| !text.is_empty()),
        )),
        Some(Message::Drill(it)) => Some(FromWorker::Drill(
            wire::id(&it.id, "drill.id")?,
            wire::optional(it.undone, "drill.undone")?,
        )),
        Some(Message::Report(it)) => {
            let report: Report = wire::message(it.report, "report")?;
            let conditions = message
                .conditions
                .as_ref()
                .map(task_conditions)
                .transpose()?;
            Some(FromWorker::Report(it.number, Box::new(report), conditions))
        }
        _ => None,
    })
}

fn message(outgoing: ToWorker) -> wire::ManagerMessage {
    use wire::manager_message::Message;
    let message = match outgoing {
        ToWorker::Whole(sequence, assignment) => Message::Whole(wire::Whole {
            sequence,
            assignment: Some(wire::Assignment::from(&*assignment)),
        }),
        ToWorker::Difference(sequence, difference) => {
            Message::Difference(wire::NumberedDifference {
                sequence,
                difference: Some(wire::Difference::from(&*difference)),
            })
        }
        ToWorker::Content(file, revision, content) => {
            Message::Content(wire::content_message(file, revision, &content))
        }
        ToWorker::Drill { fault, freeze } => Message::Drill(wire::DrillOrder {
            fault: fault.as_ref().map(wire::DrillFault::from),
            freeze,
        }),
        ToWorker::Managers(known) => Message::Managers(managers(&known)),
        ToWorker::Place(place) => Message::Place(wire::Place::from(place)),
        ToWorker::Roots(roots) => Message::Roots(wire::Roots::from(roots)),
        ToWorker::Encryption(policy) => Message::Encryption((&policy).into()),
        ToWorker::BeatAck(silent) => Message::BeatAck(wire::BeatAck {
            silent_nodes: silent.iter().map(|node| node.to_bytes()).collect(),
        }),
        ToWorker::Committed(number) => Message::ReportCommitted(wire::ReportCommitted { number }),
    };
    wire::ManagerMessage {
        message: Some(message),
    }
}

//! The gRPC service that moves volumes between nodes. A manager directs it, and the source sends straight to the target.

mod blocks;
mod copies;
mod standby;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;
use parking_lot::Mutex;
use skep_fs::disk_space;
use skep_proto::channel;
use skep_proto::ids::NodeId;
use skep_proto::node::Role;
use skep_proto::volume_plugin::Scope;
use skep_proto::wire::VolumeStep;
use skep_proto::wire::volume_transfer_client::VolumeTransferClient;
use skep_proto::wire::{self, WireError};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::codegen::BoxStream;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::cluster::dial::Dial;
use crate::cluster::info::ClusterInfo;
use crate::cluster::report::Outbox;
use crate::volumes::moving::MovePeer;
use crate::volumes::standby::StandbyCopy;
use crate::volumes::transfer::hashes::FileHashes;
use crate::volumes::transfer::read::{self, Pass, Tree};
use crate::volumes::transfer::sent::Sent;
use crate::volumes::transfer::{Verification, interrupted, write};
use crate::volumes::{Volume, VolumeError, Volumes};

/// Chunks that wait on each side of the connection.
const QUEUED_CHUNKS: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// What the source forgets before it tries another verification.
type Remedy = fn(&mut Sent);

/// This node's side of volume moves.
#[derive(Clone)]
pub struct TransferServer(Arc<Inner>);

struct Inner {
    volumes: Volumes,
    outbox: Arc<Outbox>,
    info: watch::Receiver<ClusterInfo>,
    dial: Dial,
    /// Who may send each incoming volume.
    grants: Mutex<BTreeMap<String, Grant>>,
    /// What the target has of each outgoing volume, by move. Without an entry, the target is asked.
    sent: Mutex<BTreeMap<(u64, String), Sent>>,
    /// The same for each standby copy of this node's volumes.
    refreshed: Mutex<BTreeMap<(u64, String), Sent>>,
    /// The hashes of the files of each incoming volume. Without an entry, all files are read.
    received: Mutex<BTreeMap<String, FileHashes>>,
}

#[derive(Clone)]
struct Grant {
    party: MovePeer,
    source: NodeId,
    /// The transfer refreshes this copy, and `party` has the ID of the refresh.
    standby: Option<StandbyCopy>,
    /// Ends the transfers under this grant, whose source may have vanished.
    revoked: CancellationToken,
}

impl std::fmt::Debug for TransferServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransferServer").finish_non_exhaustive()
    }
}

fn malformed(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn not_expected(caller: NodeId) -> Status {
    Status::permission_denied(format!("no volume is expected from node {caller}"))
}

/// Runs file operations on a blocking thread. The leader aborts a move at once on `FailedPrecondition` and `NotFound`.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, Status> {
    blocking_or_full(Code::FailedPrecondition, work).await
}

/// Like [`blocking`], with the code for a full disk.
async fn blocking_or_full<T: Send + 'static>(
    full: Code,
    work: impl FnOnce() -> Result<T, VolumeError> + Send + 'static,
) -> Result<T, Status> {
    let done = skep_runtime::blocking::spawn(work).await;
    done.map_err(|_| Status::unavailable("the daemon is shutting down"))?
        .map_err(|error| {
            let text = format!("node {}: {error}", crate::node::resources::hostname());
            match error {
                VolumeError::Unknown(_) => Status::not_found(text),
                VolumeError::InUse { .. } => Status::aborted(text),
                VolumeError::Files { source, .. }
                    if source.kind() == io::ErrorKind::ConnectionAborted =>
                {
                    Status::aborted(text)
                }
                VolumeError::Files { source, .. } if disk_space::is_full(source.kind()) => {
                    Status::new(full, text)
                }
                _ => Status::failed_precondition(text),
            }
        })
}

impl TransferServer {
    pub(crate) fn new(
        volumes: Volumes,
        outbox: Arc<Outbox>,
        info: watch::Receiver<ClusterInfo>,
        dial: Dial,
    ) -> Self {
        Self(Arc::new(Inner {
            volumes,
            outbox,
            info,
            dial,
            grants: Mutex::default(),
            sent: Mutex::default(),
            refreshed: Mutex::default(),
            received: Mutex::default(),
        }))
    }

    pub(crate) fn admit_manager<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let node = channel::required(request, Role::Manager)?.node;
        match self.0.info.borrow().manages(node) {
            true => Ok(()),
            false => Err(Status::permission_denied(format!(
                "node {node} is not a manager, or is no longer one"
            ))),
        }
    }

    async fn connect(&self, target: SocketAddr) -> Result<Channel, Status> {
        let channel = (self.0.dial)(target, None).await;
        channel.map_err(|error| {
            Status::unavailable(format!("the source cannot reach the target: {error}"))
        })
    }

    /// Returns the grant under which a node may send a volume.
    fn grant(&self, caller: NodeId, id: u64, name: &str) -> Result<Grant, Status> {
        let grant = self.0.grants.lock().get(name).cloned();
        grant
            .filter(|it| (it.source, it.party.id) == (caller, id))
            .ok_or_else(|| not_expected(caller))
    }

    /// Sends a volume for a move.
    async fn send(
        &self,
        request: &wire::SendVolumeRequest,
        target: SocketAddr,
        pass: &Arc<Pass>,
    ) -> Result<(), Status> {
        // Before and after a pass over a volume in use, so that the move fails before it has stopped a task.
        let check_users = || {
            let (volumes, name) = (self.0.volumes.clone(), request.name.clone());
            blocking(move || volumes.check_only_tasks_use(&name))
        };
        check_users().await?;

        let key = (request.id, request.name.clone());
        let known = self.0.sent.lock().remove(&key);
        let sent = self
            .send_changes(request, None, target, known, pass)
            .await?;
        if request.verify {
            return Ok(());
        }
        self.0.sent.lock().insert(key, sent);
        check_users().await
    }

    /// Sends a volume, or a `capture` of it, until the target has verified it, or once if no verification is requested.
    async fn send_changes(
        &self,
        request: &wire::SendVolumeRequest,
        capture: Option<&Tree>,
        target: SocketAddr,
        known: Option<Sent>,
        pass: &Arc<Pass>,
    ) -> Result<Sent, Status> {
        let mut sent = match known {
            Some(sent) => sent,
            None => self.blocks_on_target(request, target, pass).await?,
        };

        let root = capture.map(|tree| tree.root.clone());
        let root = root.unwrap_or_else(|| self.0.volumes.path_of(&request.name));
        let keeps_hashes = blocking(move || Ok(read::keeps_hashes(&root))).await?;
        // Writes through a memory mapping may leave a file's times unchanged, and the target may have lost files.
        let attempts: [(Verification, Remedy); 4] = [
            (Verification::Incremental, |_| {}),
            (Verification::Full, |_| {}),
            (Verification::Full, Sent::distrust_times),
            (Verification::Full, Sent::forget),
        ];
        for (verification, remedy) in attempts.into_iter().skip(usize::from(!keeps_hashes)) {
            remedy(&mut sent);
            let verified;
            (sent, verified) = self
                .send_once(request, capture.cloned(), verification, target, sent, pass)
                .await?;
            if verified || !request.verify {
                return Ok(sent);
            }
        }
        Err(Status::failed_precondition(format!(
            "the copy of volume {} differs from the original: a process outside the cluster's tasks may be writing to it",
            request.name
        )))
    }

    async fn send_once(
        &self,
        request: &wire::SendVolumeRequest,
        capture: Option<Tree>,
        verification: Verification,
        target: SocketAddr,
        before: Sent,
        pass: &Arc<Pass>,
    ) -> Result<(Sent, bool), Status> {
        let channel = self.connect(target).await?;
        let (chunks, queue) = mpsc::channel(QUEUED_CHUNKS);
        let (volumes, request, reading) =
            (self.0.volumes.clone(), request.clone(), Arc::clone(pass));
        let read = blocking(move || {
            let mut emit = |chunk| chunks.blocking_send(chunk).map_err(|_| interrupted());
            if let Some(tree) = &capture {
                let sent =
                    read::send_tree(tree, &request, verification, &before, &reading, &mut emit);
                return sent.map(|(sent, _)| sent);
            }
            read::send(
                &volumes,
                &request,
                verification,
                &before,
                &reading,
                &mut emit,
            )
        });
        let answered = pass.cancelled.child_token();
        let stream = ReceiverStream::new(queue).take_until(answered.clone().cancelled_owned());
        let call = async {
            let _ends_the_stream = answered.drop_guard();
            VolumeTransferClient::new(channel)
                .receive_volume(stream)
                .await
        };
        match tokio::join!(read, call) {
            (Ok(sent), Ok(response)) => Ok((sent, response.into_inner().verified)),
            // Each side is interrupted by a failure of the other.
            (Err(status), _) if status.code() != Code::Aborted => Err(status),
            (_, Err(status)) | (Err(status), _) => Err(status),
        }
    }

    /// Updates what is kept in memory for a step, and ends the transfers that it supersedes.
    fn begin_step(&self, step: VolumeStep, names: &[String], party: &MovePeer, peer: NodeId) {
        let (mut grants, mut sent) = (self.0.grants.lock(), self.0.sent.lock());
        for name in names {
            let same = grants.get(name).is_some_and(|it| it.party.id == party.id);
            if (same || step == VolumeStep::Expect)
                && let Some(grant) = grants.remove(name)
            {
                grant.revoked.cancel();
            }
            match step {
                VolumeStep::Expect => {
                    let grant = Grant {
                        party: party.clone(),
                        source: peer,
                        standby: None,
                        revoked: CancellationToken::new(),
                    };
                    grants.insert(name.clone(), grant);
                }
                VolumeStep::Retire | VolumeStep::Reopen => {
                    drop(sent.remove(&(party.id, name.clone())))
                }
                VolumeStep::Install | VolumeStep::Discard if same => {
                    self.0.received.lock().remove(name);
                }
                _ => {}
            }
        }
    }
}

/// Runs a step on the disk, and returns the volumes that it names.
fn run_step(
    volumes: &Volumes,
    step: VolumeStep,
    names: Vec<String>,
    party: &MovePeer,
) -> Result<Vec<String>, VolumeError> {
    if step == VolumeStep::Install {
        return volumes.install(&names, party).map(|()| Vec::new());
    }
    let mut named = Vec::new();
    for name in names {
        let is_named = match step {
            VolumeStep::Expect => volumes.expect(&name, party)?,
            VolumeStep::Retire => volumes.retire(&name, party)?,
            VolumeStep::Seal => volumes.seal(&name, party).map(|()| false)?,
            VolumeStep::Reopen => volumes.reopen(&name, party).map(|()| false)?,
            VolumeStep::Discard => volumes.discard(&name, party.id).map(|()| false)?,
            VolumeStep::Install | VolumeStep::Unspecified => false,
        };
        named.extend(is_named.then_some(name));
    }
    Ok(named)
}

#[tonic::async_trait]
impl wire::volume_transfer_server::VolumeTransfer for TransferServer {
    async fn shared_volumes(
        &self,
        request: Request<wire::SharedVolumesRequest>,
    ) -> Result<Response<wire::SelectedVolumes>, Status> {
        self.admit_manager(&request)?;
        let volumes = self.0.volumes.clone();
        let all = blocking(move || volumes.list()).await?.into_iter();
        let is_shared = |volume: &Volume| {
            if volume.is_of_plugin() {
                volume.scope == Scope::Global
            } else {
                !volume.options.is_empty()
            }
        };
        let names = all.filter(is_shared).map(|it| it.name).collect();
        Ok(Response::new(wire::SelectedVolumes { names }))
    }

    async fn step(
        &self,
        request: Request<wire::VolumeStepRequest>,
    ) -> Result<Response<wire::SelectedVolumes>, Status> {
        self.admit_manager(&request)?;
        let message = request.into_inner();
        let (step, peer) = (
            message.step(),
            wire::id(&message.peer, "peer").map_err(malformed)?,
        );
        if step == VolumeStep::Unspecified {
            return Err(Status::invalid_argument(
                "step: this release does not know it",
            ));
        }
        let (party, inner) = (
            MovePeer {
                id: message.id,
                peer: message.peer_name,
            },
            Arc::clone(&self.0),
        );
        self.begin_step(step, &message.volumes, &party, peer);
        let names = blocking(move || {
            let names = run_step(&inner.volumes, step, message.volumes, &party)?;
            if step == VolumeStep::Install {
                inner.outbox.volumes(inner.volumes.names()?);
            }
            Ok(names)
        });
        Ok(Response::new(wire::SelectedVolumes {
            names: names.await?,
        }))
    }

    async fn send_volume(
        &self,
        request: Request<wire::SendVolumeRequest>,
    ) -> Result<Response<BoxStream<wire::VolumeProgress>>, Status> {
        self.admit_manager(&request)?;
        let (server, message) = (self.clone(), request.into_inner());
        let target = wire::message(message.target.clone(), "target").map_err(malformed)?;
        let (reports, stream) = mpsc::channel(1);
        tokio::spawn(async move {
            let pass = Arc::new(Pass::default());
            let _ends_the_reader = pass.cancelled.clone().drop_guard();
            let progress = |finished| wire::VolumeProgress {
                name: message.name.clone(),
                done: pass.done.load(Ordering::Relaxed),
                total: pass.total.load(Ordering::Relaxed),
                sent: pass.sent.load(Ordering::Relaxed),
                verifying: pass.verifying.load(Ordering::Relaxed),
                finished,
            };
            let report = async {
                while reports.send(Ok(progress(false))).await.is_ok() {
                    tokio::time::sleep(PROGRESS_INTERVAL).await;
                }
            };
            let result = tokio::select! {
                result = server.send(&message, target, &pass) => result,
                () = report => return,
            };
            // The leader may be gone.
            let _ = reports.send(result.map(|()| progress(true))).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn receive_volume(
        &self,
        request: Request<Streaming<wire::VolumeChunk>>,
    ) -> Result<Response<wire::ReceiveVolumeAnswer>, Status> {
        let caller = channel::caller(&request)?.node;
        if !self.0.grants.lock().values().any(|it| it.source == caller) {
            return Err(not_expected(caller));
        }
        let mut stream = request.into_inner();
        let header = stream.message().await?.and_then(|it| it.header);
        let header =
            header.ok_or_else(|| Status::aborted("the transfer ended before its header"))?;
        let grant = self.grant(caller, header.id, &header.name)?;
        let (chunks, mut queue) = mpsc::channel(QUEUED_CHUNKS);
        let (inner, party, revoked) = (Arc::clone(&self.0), grant.party, grant.revoked.clone());
        let standby = grant.standby;
        let full = standby
            .as_ref()
            .map_or(Code::FailedPrecondition, |_| standby::FULL);
        let written = blocking_or_full(full, move || {
            let entries = std::iter::from_fn(|| queue.blocking_recv()).flatten();
            let name = header.name.clone();
            let mut hashes = inner.received.lock().remove(&name).unwrap_or_default();
            let volumes = &inner.volumes;
            let verified = match &standby {
                Some(copy) => {
                    volumes.receive_standby(copy, &header, entries, &mut hashes, &revoked)
                }
                None => write::receive(volumes, &party, header, entries, &mut hashes, revoked),
            }?;
            inner.received.lock().insert(name, hashes);
            Ok(verified)
        });
        let forward = async move {
            let all = async {
                while let Ok(Some(chunk)) = stream.message().await {
                    if chunks.send(chunk.entries).await.is_err() {
                        break;
                    }
                }
            };
            grant.revoked.run_until_cancelled(all).await;
        };
        let (verified, ()) = tokio::join!(written, forward);
        Ok(Response::new(wire::ReceiveVolumeAnswer {
            verified: verified?,
        }))
    }
}

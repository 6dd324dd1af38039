//! Handles Raft messages from other managers. Handlers run on Raft's own threads, whichever thread received the
//! message.

use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::{Raft, ReadPolicy, Snapshot};
use prost::Message;
use tokio::runtime::Handle;

use super::campaign;
use super::election_timeout::RESPONSE_TIMEOUT;
use super::log::{LogStore, NoSpace};
use super::machine::{Machine, Replicated, blocking};
use super::members::target_of;
use super::message::{AppendResponse, ReadAt, Relayed, Wire, last_log_id};
use super::schema::SnapshotHead;
use super::snapshot::{SnapshotStore, meta_of};
use super::timers::Timers;
use super::transport::{Call, ChunkStream, Inbound, Transport, TransportError};
use super::types::{Types, Vote};

/// Timeout for the next piece of a snapshot.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// This manager's handler for messages from its peers.
pub(crate) struct Local<S: Replicated>(Arc<Parts<S>>);

struct Parts<S: Replicated> {
    id: u64,
    raft: Raft<Types, Machine<S>>,
    log: LogStore,
    snapshots: Arc<SnapshotStore>,
    timers: Arc<Timers>,
    transport: Arc<dyn Transport>,
    threads: Handle,
}

impl<S: Replicated> Local<S> {
    pub(super) fn new(node: &super::Parts<S>) -> Self {
        Self(Arc::new(Parts {
            id: node.id,
            raft: node.raft.clone(),
            log: node.log.clone(),
            snapshots: node.snapshots.clone(),
            timers: node.timers.clone(),
            transport: node.transport.clone(),
            threads: node.threads.spawner(),
        }))
    }
}

fn refused(error: impl std::fmt::Display) -> TransportError {
    TransportError::Refused(error.to_string())
}

impl<S: Replicated> Parts<S> {
    fn check_target(&self, target: u64) -> Result<(), TransportError> {
        if target == self.id {
            return Ok(());
        }
        Err(refused(format!(
            "this is manager {:x}, not {target:x}",
            self.id
        )))
    }

    async fn answer(&self, call: Call, body: Bytes) -> Result<Bytes, TransportError> {
        if matches!(call, Call::Vote | Call::PreVote)
            && let Ok(relayed) = Relayed::decode(body.clone())
        {
            return self.relay(call, relayed).await;
        }
        match call {
            Call::Append => {
                let request = AppendEntriesRequest::<Types>::decode(body).map_err(refused)?;
                self.timers.hear(&self.raft, &request.vote).await;
                self.check_space(&request)?;
                let last = last_log_id(&request);
                let result = self.raft.append_entries(request).await.map_err(refused)?;
                Ok(AppendResponse::new(result, last).encode())
            }
            Call::Vote => {
                let request = VoteRequest::decode(body).map_err(refused)?;
                let response = self.timers.vote(&self.raft, request).await;
                Ok(response.map_err(refused)?.encode())
            }
            Call::PreVote => {
                let request = VoteRequest::decode(body).map_err(refused)?;
                let response = self.timers.pre_vote(&self.raft, &request).await;
                Ok(response.map_err(refused)?.encode())
            }
            Call::TransferLeader => {
                let request = TransferLeaderRequest::decode(body).map_err(refused)?;
                let response = self.raft.handle_transfer_leader(request).await;
                Ok(response.map_err(refused)?.encode())
            }
            Call::ReadIndex => {
                let read = self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
                Ok(ReadAt(read.ok().map(|at| at.read_log_id().index())).encode())
            }
        }
    }

    /// Passes a candidate's request on to a member, and returns that member's response.
    async fn relay(&self, call: Call, relayed: Relayed) -> Result<Bytes, TransportError> {
        let Relayed { to, request } = relayed;
        let members = (self
            .raft
            .server_metrics()
            .borrow_watched()
            .membership_config)
            .clone();
        let voter = target_of(members.membership(), to)
            .ok_or_else(|| refused(format!("manager {to:x} is not a member")))?;
        campaign::ask(
            &*self.transport,
            &voter,
            None,
            call,
            request,
            RESPONSE_TIMEOUT,
        )
        .await
    }

    /// Reports a full disk to the leader rather than to the local Raft. A disk that is only slow applies backpressure
    /// by itself.
    fn check_space(&self, request: &AppendEntriesRequest<Types>) -> Result<(), TransportError> {
        match self.log.has_space(0) {
            Err(full @ NoSpace::DiskFull(_)) if !request.entries.is_empty() => Err(refused(full)),
            _ => Ok(()),
        }
    }

    async fn install(&self, head: Bytes, mut pieces: ChunkStream) -> Result<Bytes, TransportError> {
        let head = SnapshotHead::decode(head).map_err(refused)?;
        let vote = Vote::from(head.vote.ok_or_else(|| refused("no vote in snapshot"))?);
        let meta = meta_of(head.meta.unwrap_or_default()).map_err(refused)?;
        let (store, covers, len) = (self.snapshots.clone(), meta.clone(), head.len);
        let begun = blocking(move || {
            if len > 0 {
                // Check the space first: the leader keeps resending, and each attempt would otherwise transfer data
                // until the disk is full.
                store.ensure_space(len)?;
            }
            store.begin(&covers)
        });
        let mut writer = begun.await.map_err(refused)?;
        loop {
            let next = tokio::time::timeout(PIECE_TIMEOUT, pieces.next()).await;
            let Some(piece) = next.map_err(|_| TransportError::Late(PIECE_TIMEOUT))? else {
                break;
            };
            let piece = piece?;
            let written = blocking(move || writer.write_all(&piece).map(|()| writer)).await;
            writer = written.map_err(refused)?;
        }
        let snapshot = blocking(move || writer.finish()).await.map_err(refused)?;
        let snapshot = Snapshot { meta, snapshot };
        self.timers.hear(&self.raft, &vote).await;
        let response = self
            .raft
            .install_full_snapshot(vote, snapshot)
            .await
            .map_err(refused)?;
        Ok(response.vote.encode())
    }

    /// Runs `work` on Raft's threads.
    fn run(
        self: &Arc<Self>,
        work: impl Future<Output = Result<Bytes, TransportError>> + Send + 'static,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let done = self.threads.spawn(work);
        Box::pin(async { done.await.map_err(refused)? })
    }
}

impl<S: Replicated> Inbound for Local<S> {
    fn answer(
        &self,
        target: u64,
        call: Call,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let parts = self.0.clone();
        self.0.run(async move {
            parts.check_target(target)?;
            parts.answer(call, body).await
        })
    }

    fn install(
        &self,
        target: u64,
        head: Bytes,
        pieces: ChunkStream,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let parts = self.0.clone();
        self.0.run(async move {
            parts.check_target(target)?;
            parts.install(head, pieces).await
        })
    }
}

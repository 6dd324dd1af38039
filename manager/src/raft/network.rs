//! Raft's network layer, over a `Transport`. Every call has a deadline, so that a lost response never stalls
//! replication; heartbeats and snapshots have their own lanes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use prost::Message;

use super::campaign;
use super::latency::Operation;
use super::machine::blocking;
use super::message::{AppendResponse, Wire};
use super::schema::{MetaBytes, SnapshotHead};
use super::sending::{SnapshotTransfers, TransferGuard};
use super::snapshot::{SnapshotFile, SnapshotReader};
use super::timers::Timers;
use super::transport::{Call, ChunkStream, Lane, Target, Transport, TransportError};
use super::types::{Peer, Types, Vote};

/// Timeout for an append request without entries. Raft suggests the heartbeat interval, which a slow disk exceeds.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Larger messages are not sampled: their time depends on the link's throughput.
const MAX_SAMPLED_BYTES: usize = 64 << 10;
/// Minimum throughput, in bytes per second, at which the largest entries still arrive in time: each follower's share
/// when a leader sends to four over 16 Mbit/s. On a slower link, the connection's 3 s keepalive queues too long behind
/// an entry.
const MIN_THROUGHPUT: u32 = 512 << 10;
/// Minimum throughput for a snapshot, in bytes per second.
const MIN_SNAPSHOT_THROUGHPUT: u64 = 256 << 10;
/// How long a commit index waits for entries to piggyback on: longer than the gap between two changes by one user,
/// shorter than the interval of the heartbeats, which also carry it.
const COMMIT_DELAY: Duration = Duration::from_millis(10);

/// Creates Raft's network clients.
pub(crate) struct Factory {
    pub id: u64,
    pub transport: Arc<dyn Transport>,
    pub sending: SnapshotTransfers,
    pub timers: Arc<Timers>,
}

impl Factory {
    fn client(&self, target: u64, node: &Peer, lane: Lane) -> Client {
        let target = Target {
            id: target,
            address: node.address.clone(),
        };
        Client {
            id: self.id,
            target,
            lane,
            transport: self.transport.clone(),
            sending: self.sending.clone(),
            timers: self.timers.clone(),
        }
    }
}

impl RaftNetworkFactory<Types> for Factory {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node, Lane::Log)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node, Lane::Heartbeat)
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &Peer) -> Client {
        self.client(target, node, Lane::Snapshot)
    }
}

/// The client for one manager.
pub(crate) struct Client {
    id: u64,
    target: Target,
    lane: Lane,
    transport: Arc<dyn Transport>,
    sending: SnapshotTransfers,
    timers: Arc<Timers>,
}

impl Client {
    async fn ask<A: Wire>(
        &self,
        call: Call,
        body: Bytes,
        within: Duration,
    ) -> Result<A, RPCError<Types>> {
        let result = self
            .transport
            .call(&self.target, self.lane, call, body, within);
        let response = match tokio::time::timeout(within, result).await {
            Ok(response) => response.map_err(|error| self.failed(call, error))?,
            Err(_) => return Err(self.failed(call, TransportError::Late(within))),
        };
        A::decode(response).map_err(|error| NetworkError::new(&error).into())
    }

    /// Like `ask`, and records how long a response took.
    async fn ask_timed<A: Wire>(
        &self,
        (call, operation): (Call, Operation),
        body: Bytes,
        within: Duration,
    ) -> Result<A, RPCError<Types>> {
        let (sent, is_small) = (tokio::time::Instant::now(), body.len() <= MAX_SAMPLED_BYTES);
        let response = self.ask(call, body, within).await?;
        if is_small {
            self.timers.latency.record_response(operation, sent);
        }
        Ok(response)
    }

    async fn append(
        &self,
        request: &AppendEntriesRequest<Types>,
    ) -> Result<AppendResponse, RPCError<Types>> {
        let body = request.encode();
        if self.lane == Lane::Heartbeat {
            return self.heartbeat(&request.vote, body).await;
        }
        self.check_gate(&request.vote)?;
        let len = u32::try_from(body.len()).unwrap_or(u32::MAX);
        let within = APPEND_TIMEOUT + Duration::from_secs(1) * len / MIN_THROUGHPUT;
        if request.entries.is_empty() {
            return self.ask(Call::Append, body, within).await;
        }
        let kind = (Call::Append, Operation::Write(self.target.id));
        self.ask_timed(kind, body, within).await
    }

    /// Repeats a heartbeat until one copy is answered. Raft sends the next heartbeat only then, and the response may
    /// wait for a sync, so a follower with a slow disk would otherwise take the leader for dead.
    async fn heartbeat(&self, vote: &Vote, body: Bytes) -> Result<AppendResponse, RPCError<Types>> {
        let kind = (Call::Append, Operation::Heartbeat(self.target.id));
        let mut copies = FuturesUnordered::new();
        loop {
            match self.check_gate(vote) {
                Ok(()) => copies.push(self.ask_timed(kind, body.clone(), APPEND_TIMEOUT)),
                Err(silenced) if copies.is_empty() => return Err(silenced.into()),
                Err(_) => {}
            }
            let first = tokio::time::timeout(self.timers.timeout.heartbeat() * 2, copies.next());
            if let Ok(Some(response)) = first.await {
                return response;
            }
        }
    }

    /// Fails if the leader has no majority and must leave this manager free to vote.
    fn check_gate(&self, vote: &Vote) -> Result<(), Unreachable<Types>> {
        if self.timers.gate.allows(vote, self.target.id, self.lane) {
            return Ok(());
        }
        let error = TransportError::Unreachable("this leader has no majority".to_owned());
        Err(Unreachable::new(&error))
    }

    fn failed(&self, call: Call, error: TransportError) -> RPCError<Types> {
        let action = match call {
            Call::Vote | Call::PreVote => RPCTypes::Vote,
            Call::TransferLeader => RPCTypes::TransferLeader,
            Call::Append | Call::ReadIndex => RPCTypes::AppendEntries,
        };
        match error {
            TransportError::Unreachable(_) => Unreachable::new(&error).into(),
            TransportError::Refused(_) => NetworkError::new(&error).into(),
            TransportError::Late(timeout) => Timeout {
                action,
                id: self.id,
                target: self.target.id,
                timeout,
            }
            .into(),
        }
    }
}

/// The responses to append requests, in order.
type AppendResults<'a> = BoxStream<'a, Result<AppendResult<Types>, RPCError<Types>>>;

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = SnapshotFile;

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResults<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        stream_append_sequential(self, piggybacked(input), option)
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let result = self.append(&request).await?.into_result(&request);
        result.map_err(|error| NetworkError::new(&error).into())
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let within = option.soft_ttl();
        let Some(relay) = self.timers.relays.get(&request.vote, self.target.id) else {
            let kind = (Call::Vote, Operation::Write(self.target.id));
            return self.ask_timed(kind, request.encode(), within).await;
        };
        let (transport, relay) = (&*self.transport, Some(&relay));
        let asked = campaign::ask(transport, &self.target, relay, Call::Vote, request, within);
        let response = asked
            .await
            .map_err(|error| self.failed(Call::Vote, error))?;
        VoteResponse::decode(response).map_err(|error| NetworkError::new(&error).into())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask(Call::PreVote, request.encode(), option.soft_ttl())
            .await
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        self.ask(Call::TransferLeader, request.encode(), option.soft_ttl())
            .await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::alias::SnapshotOf<Types, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let file = snapshot.snapshot;
        let len = file.len().map_err(|error| NetworkError::new(&error))?;
        let head = SnapshotHead {
            vote: Some((&vote).into()),
            meta: Some(MetaBytes::from(&snapshot.meta)),
            len,
        };
        let head = head.encode_to_vec().into();
        let opened = blocking(move || file.read()).await;
        let (_, reader) = opened.map_err(|error| NetworkError::new(&error))?;
        // A stalled link is detected by its keepalive, and by the receiver's timeout for the next piece.
        let within = option.soft_ttl() + Duration::from_secs(len / MIN_SNAPSHOT_THROUGHPUT);
        let underway = self.sending.begin();
        let pieces = pieces(reader, underway.clone());
        let sent = self
            .transport
            .send_snapshot(&self.target, head, pieces, within);
        let response = tokio::select! {
            closed = cancel => return Err(closed.into()),
            response = tokio::time::timeout(within, sent) => match response {
                Ok(response) => response,
                Err(_) => Err(TransportError::Late(within)),
            },
        };
        let response = response.map_err(|error| match error {
            TransportError::Unreachable(_) => StreamingError::from(Unreachable::new(&error)),
            _ => StreamingError::from(NetworkError::new(&error)),
        })?;
        underway.arrived();
        let vote = Vote::decode(response).map_err(|error| NetworkError::new(&error))?;
        Ok(SnapshotResponse::new(vote))
    }
}

/// Drops commit-only append requests if another request follows soon, because that carries the commit index too. The
/// first request is sent immediately, as it may be a probe of the follower's log.
fn piggybacked(
    input: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
) -> BoxStream<'static, AppendEntriesRequest<Types>> {
    let begun = (input.fuse(), false);
    let requests = stream::unfold(begun, |(mut input, begun)| async move {
        let request = input.next().await?;
        if !begun || !request.entries.is_empty() {
            return Some((request, (input, true)));
        }
        let next = tokio::time::timeout(COMMIT_DELAY, input.next()).await;
        Some((next.ok().flatten().unwrap_or(request), (input, true)))
    });
    requests.boxed()
}

/// Streams the state in a snapshot, reading each piece as it is sent.
fn pieces(reader: SnapshotReader, underway: Arc<TransferGuard>) -> ChunkStream {
    stream::unfold(Some(reader), move |reader| {
        underway.taken();
        async {
            let mut reader = reader?;
            let read = blocking(move || Ok((reader.chunk()?, reader))).await;
            match read {
                Ok((Some(piece), reader)) => Some((Ok(Bytes::from(piece)), Some(reader))),
                Ok((None, _)) => None,
                Err(error) => Some((Err(TransportError::Refused(error.to_string())), None)),
            }
        }
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::types::{LogEntry, LogId};

    /// Appends the entries behind `from` up to `to`, while those up to `committed` are committed.
    fn request(from: u64, to: u64, committed: u64) -> AppendEntriesRequest<Types> {
        let id = |index| LogId::new_term_index(1, index);
        let entry = |index| LogEntry {
            log_id: id(index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(id(from)),
            entries: (from + 1..=to).map(entry).collect(),
            leader_commit: Some(id(committed)),
        }
    }

    /// How many entries each message has that is sent for `requests`, and the commit index in it.
    async fn sent(requests: Vec<AppendEntriesRequest<Types>>) -> Vec<(usize, u64)> {
        let sent = piggybacked(stream::iter(requests));
        let summarize = |it: AppendEntriesRequest<Types>| {
            (it.entries.len(), it.leader_commit.map_or(0, |id| id.index))
        };
        sent.map(summarize).collect().await
    }

    #[tokio::test]
    async fn a_commit_index_is_sent_with_the_next_entries() {
        let followed = vec![request(1, 2, 1), request(2, 2, 2), request(2, 4, 2)];
        assert_eq!(sent(followed).await, [(1, 1), (2, 2)]);
        let last = vec![request(1, 2, 1), request(2, 2, 2)];
        assert_eq!(sent(last).await, [(1, 1), (0, 2)]);
        let first = vec![request(2, 2, 2), request(2, 3, 2)];
        assert_eq!(sent(first).await, [(0, 2), (1, 2)]);
    }

    #[tokio::test]
    async fn a_commit_index_is_sent_alone_when_idle() {
        let requests = stream::iter(vec![request(1, 2, 1), request(2, 2, 2)]);
        let mut sent = piggybacked(requests.chain(stream::pending()));
        sent.next().await.unwrap();
        let alone = tokio::time::timeout(Duration::from_secs(5), sent.next()).await;
        assert!(alone.unwrap().unwrap().entries.is_empty());
    }
}

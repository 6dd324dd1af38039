//! Traits for sending and receiving Raft messages between managers. Bodies are opaque, so gRPC and the in-memory
//! network of the tests can both implement them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;

/// The kind of request sent to another manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Entries, or a heartbeat.
    Append,
    /// A vote request.
    Vote,
    /// A pre-vote request: would the vote be granted?
    PreVote,
    /// A request to start an election immediately, because the leader is stepping down.
    TransferLeader,
    /// A request for the index that must be applied before a linearizable read.
    ReadIndex,
}

/// An independent channel: messages on one lane never wait for those on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lane {
    /// Entries and votes.
    Log,
    /// Heartbeats.
    Heartbeat,
    /// Snapshots.
    Snapshot,
}

/// The recipient of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Its Raft id. A manager with a different id must reject the message.
    pub id: u64,
    /// Its address, as `host:port`.
    pub address: String,
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// Nothing listens at the address, or the network is partitioned.
    #[error("cannot reach manager: {0}")]
    Unreachable(String),
    /// The manager rejected the request, or the connection broke.
    #[error("manager rejected the request: {0}")]
    Refused(String),
    /// The request timed out.
    #[error("no answer from manager within {0:?}")]
    Late(Duration),
}

/// A snapshot in transit, as chunks of at most 1 MiB.
pub type ChunkStream = BoxStream<'static, Result<Bytes, TransportError>>;

/// Sends messages to other managers.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and waits up to `within` for the response.
    fn call(
        &self,
        target: &Target,
        lane: Lane,
        call: Call,
        body: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Sends a snapshot and waits up to `within` for the response.
    fn send_snapshot(
        &self,
        target: &Target,
        head: Bytes,
        pieces: ChunkStream,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

/// Receives messages from other managers. `target` is the Raft id of the intended recipient.
pub trait Inbound: Send + Sync + 'static {
    /// Handles a request.
    fn answer(
        &self,
        target: u64,
        call: Call,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Receives and installs a snapshot.
    fn install(
        &self,
        target: u64,
        head: Bytes,
        pieces: ChunkStream,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

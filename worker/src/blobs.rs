//! Peer-to-peer transfer of image blobs: this node serves the blobs that it has and fetches others from nodes that have
//! them.

mod cache;

use std::io::{self, Read, Seek, SeekFrom};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, BoxStream, StreamExt};
use skep_proto::image::Digest;
use skep_proto::node::Role;
use skep_proto::wire::{self, v1};
use tokio::sync::{Semaphore, watch};
use tonic::{Request, Response, Status};

use self::cache::{Client, PeerCache};
use crate::cluster_images::ClusterImages;
use crate::dial::Dial;
use crate::holders::Holders;
use crate::members::Members;
use skep_image::{BlobStream, ContentRef, Progress, Source, Store};

/// Size of one chunk in bytes.
const CHUNK: usize = 256 << 10;
/// Maximum number of concurrent chunk reads for other nodes. Each takes a blocking thread that the daemon needs too; if
/// the disk hangs, some 450 remain free.
const MAX_READS: usize = 64;
/// Maximum number of digests per request.
const MAX_DIGESTS: usize = 1000;
/// Timeout for a node's first response to a blob request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout between two chunks of a blob.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

/// Serves the store's blobs to other nodes of the cluster.
#[derive(Clone, Debug)]
pub struct BlobServer {
    store: Store,
    members: Members,
    reads: Arc<Semaphore>,
    cluster: Option<ClusterImages>,
}

impl BlobServer {
    /// Creates a server for `store` that admits only `members`.
    pub fn new(store: Store, members: Members) -> Self {
        Self {
            store,
            members,
            reads: Arc::new(Semaphore::new(MAX_READS)),
            cluster: None,
        }
    }

    /// Lets managers have images copied to this node.
    pub(crate) fn copying_from(mut self, cluster: ClusterImages) -> Self {
        self.cluster = Some(cluster);
        self
    }
}

#[tonic::async_trait]
impl v1::blobs_server::Blobs for BlobServer {
    type FetchStream = BoxStream<'static, Result<v1::BlobChunk, Status>>;

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        self.members.admit(&request).await?;
        let request = request.into_inner();
        let digest = parse_digest(&request.digest)?;
        if !self.store.has_blob(&digest) {
            return Err(Status::not_found(format!(
                "this node does not have blob {digest}"
            )));
        }
        let given = BlobReader {
            store: self.store.clone(),
            reads: Arc::clone(&self.reads),
            digest,
            offset: request.offset,
            begun: false,
        };
        Ok(Response::new(
            stream::try_unfold(given, BlobReader::next).boxed(),
        ))
    }

    async fn held(
        &self,
        request: Request<v1::HeldRequest>,
    ) -> Result<Response<v1::HeldAnswer>, Status> {
        self.members.admit(&request).await?;
        let digests = request.into_inner().digests;
        if digests.len() > MAX_DIGESTS {
            return Err(Status::invalid_argument(
                "more than 1000 digests in one request",
            ));
        }
        let digests: Vec<Digest> = digests
            .iter()
            .map(|bytes| parse_digest(bytes))
            .collect::<Result<_, _>>()?;
        let store = self.store.clone();
        let look = move || -> Vec<v1::HeldBlob> {
            let held = digests.iter().filter_map(|digest| {
                let (_, size) = store.open_blob(digest).ok()?;
                let digest = digest.0.to_vec();
                Some(v1::HeldBlob { digest, size })
            });
            held.collect()
        };
        let blobs = tokio::task::spawn_blocking(look).await;
        let blobs = blobs.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        Ok(Response::new(v1::HeldAnswer { blobs }))
    }

    async fn copy_image(
        &self,
        request: Request<v1::CopyImageRequest>,
    ) -> Result<Response<v1::CopyImageAnswer>, Status> {
        self.members.admit(&request).await?;
        let is_manager = skep_proto::channel::caller(&request)?.role == Role::Manager;
        let Some(cluster) = self.cluster.as_ref().filter(|_| is_manager) else {
            return Err(Status::permission_denied(
                "only a manager can have an image copied",
            ));
        };
        let image = parse_digest(&request.into_inner().image)?;
        let fetched = cluster.fetch(image, &Progress::default()).await;
        fetched.map_err(|error| Status::aborted(skep_proto::error::with_causes(&error)))?;
        Ok(Response::new(v1::CopyImageAnswer {}))
    }
}

fn parse_digest(bytes: &[u8]) -> Result<Digest, Status> {
    wire::digest(bytes, "digest").map_err(|error| Status::invalid_argument(error.to_string()))
}

/// A blob being streamed to another node. Chunks are read on demand, so stalled clients hold neither a thread nor a
/// file, however many there are.
struct BlobReader {
    store: Store,
    reads: Arc<Semaphore>,
    digest: Digest,
    /// Offset of the next chunk.
    offset: u64,
    begun: bool,
}

impl BlobReader {
    async fn next(mut self) -> Result<Option<(v1::BlobChunk, Self)>, Status> {
        let turn = Arc::clone(&self.reads).acquire_owned().await;
        let (store, digest, offset) = (self.store.clone(), self.digest, self.offset);
        let read = tokio::task::spawn_blocking(move || {
            // Hold the permit until the read returns, even if the client is gone.
            let _turn = turn;
            read(&store, &digest, offset)
        });
        let read = read.await;
        let read = read.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        let (part, size) = read.map_err(|error| Status::internal(error.to_string()))?;
        if part.is_empty() && self.begun {
            return Ok(None);
        }
        let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
        self.offset = offset.saturating_add(length);
        let chunk = v1::BlobChunk {
            bytes: Bytes::from(part),
            size: if self.begun { 0 } else { size },
        };
        self.begun = true;
        Ok(Some((chunk, self)))
    }
}

/// Reads a chunk of a blob and returns it with the blob's total size.
fn read(store: &Store, digest: &Digest, offset: u64) -> io::Result<(Vec<u8>, u64)> {
    let (mut file, size) = store.open_blob(digest).map_err(io::Error::other)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut part = Vec::with_capacity(CHUNK);
    let length = u64::try_from(CHUNK).unwrap_or(u64::MAX);
    file.take(length).read_to_end(&mut part)?;
    Ok((part, size))
}

/// Fetches blobs from nodes that have them.
#[derive(Clone)]
pub struct Peers {
    dial: Dial,
    /// The leader, while a session with it is open. It knows which nodes have which images.
    leader: watch::Receiver<Option<SocketAddr>>,
    /// The nodes to try while there is no leader.
    addresses: Arc<Mutex<Vec<SocketAddr>>>,
    kept: PeerCache,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peers")
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl Peers {
    /// Creates a source that initially knows only the peers that the leader names.
    pub fn new(dial: Dial, leader: watch::Receiver<Option<SocketAddr>>) -> Self {
        Self {
            dial,
            leader,
            addresses: Arc::default(),
            kept: PeerCache::default(),
        }
    }

    /// Creates a source that knows no peers and never will.
    pub(crate) fn none() -> Self {
        let dial: Dial = Arc::new(|_, _| async { Err(io::ErrorKind::NotFound.into()) }.boxed());
        Self::new(dial, watch::channel(None).1)
    }

    /// Sets the nodes to try while there is no leader.
    pub fn set(&self, addresses: Vec<SocketAddr>) {
        *self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = addresses;
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the nodes that have an image, and the error to report if none of them serves it.
    async fn holders(&self, image: Digest) -> (Vec<SocketAddr>, io::Error) {
        let leader = *self.leader.borrow();
        let holders = match leader {
            Some(leader) => Holders::ask(&self.dial, leader, image).await,
            None => None,
        };
        let Some(holders) = holders else {
            let reason = "no leader says who holds it, and no other node is known";
            return (self.addresses(), io::Error::other(reason));
        };
        // `NotFound` if no node has or had it, so that the caller can try another source.
        let kind = match holders.is_empty() {
            true => io::ErrorKind::NotFound,
            false => io::ErrorKind::HostUnreachable,
        };
        let reason = io::Error::new(kind, holders.reason());
        (holders.addrs, reason)
    }

    async fn ask(&self, image: Digest, digest: Digest, offset: u64) -> io::Result<BlobStream> {
        if let Some(known) = self.kept.holders(image) {
            let again = io::ErrorKind::NotFound.into();
            if let Ok(stream) = self.first(known, again, digest, offset).await {
                return Ok(stream);
            }
        }
        let (holders, reason) = self.holders(image).await;
        self.kept.set_holders(image, &holders);
        self.first(holders, reason, digest, offset).await
    }

    /// Fetches from the first holder that has the blob. Starts at a random one, so that not all nodes hit the same
    /// holder.
    async fn first(
        &self,
        mut holders: Vec<SocketAddr>,
        mut last: io::Error,
        digest: Digest,
        offset: u64,
    ) -> io::Result<BlobStream> {
        if !holders.is_empty() {
            let first = rand::random_range(0..holders.len());
            holders.rotate_left(first);
        }
        for address in holders {
            let result =
                tokio::time::timeout(RESPONSE_TIMEOUT, self.ask_one(address, digest, offset));
            last = match result.await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => io::Error::new(error.kind(), format!("{address}: {error}")),
                Err(_) => io::Error::new(
                    io::ErrorKind::TimedOut,
                    format!("{address} does not answer"),
                ),
            };
        }
        Err(last)
    }

    async fn ask_one(
        &self,
        address: SocketAddr,
        digest: Digest,
        offset: u64,
    ) -> io::Result<BlobStream> {
        let mut client = match self.kept.connection(address) {
            Some(client) => client,
            None => Client::new((self.dial)(address, None).await?),
        };
        let digest = digest.0.to_vec();
        let response = client.fetch(v1::FetchRequest { digest, offset }).await;
        let response = response.map_err(status_error)?;
        let back = (self.kept.clone(), address, client);
        Ok(chunks(response.into_inner(), back))
    }
}

/// Streams the bytes of a blob. After a complete transfer, the connection returns to the cache.
fn chunks(
    response: tonic::Streaming<v1::BlobChunk>,
    back: (PeerCache, SocketAddr, Client),
) -> BlobStream {
    let bytes = stream::unfold(Some((response, back)), |open| async move {
        let (mut chunks, back) = open?;
        match tokio::time::timeout(CHUNK_TIMEOUT, chunks.message()).await {
            Ok(Ok(Some(chunk))) => Some((Ok(chunk.bytes), Some((chunks, back)))),
            Ok(Ok(None)) => {
                let (kept, address, client) = back;
                kept.give(address, client);
                None
            }
            Ok(Err(status)) => Some((Err(status_error(status)), None)),
            Err(_) => Some((Err(io::ErrorKind::TimedOut.into()), None)),
        }
    });
    bytes.boxed()
}

fn status_error(status: Status) -> io::Error {
    let kind = match status.code() {
        tonic::Code::NotFound => io::ErrorKind::NotFound,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, status.message().to_owned())
}

impl Source for Peers {
    fn blob(
        &self,
        image: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>> {
        self.ask(image, content.digest(), offset).boxed()
    }
}

#[cfg(test)]
#[path = "blobs_tests.rs"]
mod tests;

//! Fetches the blobs of images from other nodes.

mod cache;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, StreamExt};
use parking_lot::Mutex;
use skep_image::{BlobStream, ContentRef, Source};
use skep_proto::image::Digest;
use skep_proto::wire;
use tokio::sync::watch;
use tonic::Status;

use self::cache::{Client, PeerCache};
use super::dial::Dial;
use super::holders::Holders;

/// Timeout for a node's first response to a blob request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout between two chunks of a blob.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);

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
        *self.addresses.lock() = addresses;
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.lock().clone()
    }

    /// Returns the nodes that have an image, those to ask if they fail, and the error to report if there are none.
    async fn holders(&self, image: Digest) -> (Vec<SocketAddr>, Vec<SocketAddr>, io::Error) {
        let leader = *self.leader.borrow();
        let holders = match leader {
            Some(leader) => Holders::ask(&self.dial, leader, image).await,
            None => None,
        };
        let Some(holders) = holders else {
            let reason = "no leader says who holds it, and no other node is known";
            return (self.addresses(), Vec::new(), io::Error::other(reason));
        };
        // `NotFound` if no node has or had it, so that the caller can try another source.
        let kind = match holders.is_empty() {
            true => io::ErrorKind::NotFound,
            false => io::ErrorKind::HostUnreachable,
        };
        let reason = io::Error::new(kind, holders.reason());
        (holders.addrs, holders.fallbacks, reason)
    }

    async fn ask(&self, image: Digest, digest: Digest, offset: u64) -> io::Result<BlobStream> {
        if let Some(known) = self.kept.holders(image) {
            let again = io::ErrorKind::NotFound.into();
            if let Ok(stream) = self.first(known, again, digest, offset).await {
                return Ok(stream);
            }
        }
        let (holders, fallbacks, reason) = self.holders(image).await;
        self.kept.set_holders(image, &holders);
        if holders.is_empty() {
            return Err(reason);
        }
        match self.first(holders, reason, digest, offset).await {
            Ok(stream) => Ok(stream),
            Err(error) => self
                .first(fallbacks, error.kind().into(), digest, offset)
                .await
                .or(Err(error)),
        }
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
        let stalled = self.kept.stalled();
        holders.sort_by_key(|holder| Some(*holder) == stalled);
        // After one stall, this node's own link may be the slow one.
        let chunk_timeout = if holders.len() > 1 && stalled.is_none() {
            RESPONSE_TIMEOUT
        } else {
            CHUNK_TIMEOUT
        };

        for address in holders {
            let result = tokio::time::timeout(
                RESPONSE_TIMEOUT,
                self.ask_one(address, digest, offset, chunk_timeout),
            );
            last = match result.await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => io::Error::new(error.kind(), format!("{address}: {error}")),
                Err(_) => {
                    self.kept.set_stalled(address);
                    io::Error::new(
                        io::ErrorKind::TimedOut,
                        format!("{address} does not answer"),
                    )
                }
            };
        }
        Err(last)
    }

    async fn ask_one(
        &self,
        address: SocketAddr,
        digest: Digest,
        offset: u64,
        chunk_timeout: Duration,
    ) -> io::Result<BlobStream> {
        let mut client = match self.kept.connection(address) {
            Some(client) => client,
            None => Client::new((self.dial)(address, None).await?),
        };
        let digest = digest.0.to_vec();
        let response = client.fetch(wire::FetchRequest { digest, offset }).await;
        let response = response.map_err(status_error)?;
        let back = (self.kept.clone(), address, client);
        Ok(chunks(response.into_inner(), back, chunk_timeout))
    }
}

/// Streams the bytes of a blob. After a complete transfer, the connection returns to the cache.
fn chunks(
    response: tonic::Streaming<wire::BlobChunk>,
    back: (PeerCache, SocketAddr, Client),
    chunk_timeout: Duration,
) -> BlobStream {
    let bytes = stream::unfold(Some((response, back)), move |open| async move {
        let (mut chunks, back) = open?;
        match tokio::time::timeout(chunk_timeout, chunks.message()).await {
            Ok(Ok(Some(chunk))) => Some((Ok(chunk.bytes), Some((chunks, back)))),
            Ok(Ok(None)) => {
                let (kept, address, client) = back;
                kept.give(address, client);
                None
            }
            Ok(Err(status)) => Some((Err(status_error(status)), None)),
            Err(_) => {
                let (kept, address, _) = back;
                kept.set_stalled(address);
                Some((Err(io::ErrorKind::TimedOut.into()), None))
            }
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

//! A short-lived cache shared between blob fetches: the holders of an image, and connections to them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skep_proto::image::Digest;
use skep_proto::wire;
use tokio::time::{Instant, sleep};

/// A connection to a node that holds blobs.
pub(super) type Client = wire::blobs_client::BlobsClient<tonic::transport::Channel>;

/// Long enough to span two blobs of an image. If the holders change meanwhile, the next holder is tried or the leader
/// is queried again.
const CACHE_TTL: Duration = Duration::from_secs(2);
/// Maximum number of cached connections: the number of layers that a node fetches in parallel.
const MAX_CONNECTIONS: usize = 6;

/// How long a holder that has stalled is asked last.
const STALL_MEMORY: Duration = Duration::from_secs(60);

/// The cache; clones share the same state.
#[derive(Clone, Default)]
pub(super) struct PeerCache(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    connections: Vec<(SocketAddr, Client, Instant)>,
    holders: Option<(Digest, Vec<SocketAddr>, Instant)>,
    stalled: Option<(SocketAddr, Instant)>,
}

impl PeerCache {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        let mut inner = self.0.lock();
        inner
            .connections
            .retain(|(_, _, at)| at.elapsed() < CACHE_TTL);
        inner
    }

    /// Takes an idle connection from the cache.
    pub(super) fn connection(&self, to: SocketAddr) -> Option<Client> {
        let mut inner = self.inner();
        let found = inner.connections.iter().position(|(at, _, _)| *at == to)?;
        Some(inner.connections.swap_remove(found).1)
    }

    /// Returns a connection to the cache. It is closed unless it is reused soon.
    pub(super) fn give(&self, to: SocketAddr, client: Client) {
        let mut inner = self.inner();
        if inner.connections.len() >= MAX_CONNECTIONS {
            return;
        }
        inner.connections.push((to, client, Instant::now()));
        let kept = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            sleep(CACHE_TTL).await;
            if let Some(kept) = kept.upgrade() {
                drop(Self(kept).inner());
            }
        });
    }

    /// Returns the cached holders of an image.
    pub(super) fn holders(&self, image: Digest) -> Option<Vec<SocketAddr>> {
        let inner = self.inner();
        let (of, holders, at) = inner.holders.as_ref()?;
        (*of == image && at.elapsed() < CACHE_TTL).then(|| holders.clone())
    }

    /// Returns the last holder that has timed out, if that was recent.
    pub(super) fn stalled(&self) -> Option<SocketAddr> {
        let (holder, at) = self.inner().stalled?;
        (at.elapsed() < STALL_MEMORY).then_some(holder)
    }

    pub(super) fn set_stalled(&self, holder: SocketAddr) {
        self.inner().stalled = Some((holder, Instant::now()));
    }

    pub(super) fn set_holders(&self, image: Digest, holders: &[SocketAddr]) {
        self.inner().holders = Some((image, holders.to_vec(), Instant::now()));
    }
}

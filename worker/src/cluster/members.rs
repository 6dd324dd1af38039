//! Asks the leader whether a calling node is still a cluster member, since a removed node's certificate stays valid for
//! months.
//!
//! Responses are cached for two seconds. While the leader is unreachable the last response applies, or else the
//! certificate alone, so that images can move between nodes without managers.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use skep_proto::channel;
use skep_proto::ids::NodeId;
use skep_proto::node::Role;
use skep_proto::wire::{self, WireId};
use tokio::sync::watch;
use tonic::{Request, Status};

use crate::cluster::dial::Dial;

/// How long a response is cached.
const CACHE_TTL: Duration = Duration::from_secs(2);
/// Timeout for the leader's response; shorter than callers wait for this node.
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Cache size at which expired responses are evicted.
const MAX_CACHED: usize = 10_000;

/// The leader's cached response about a node.
#[derive(Clone, Copy, Debug)]
struct CachedMembership {
    at: Instant,
    belongs: bool,
}

/// Checks cluster membership.
#[derive(Clone)]
pub struct Members {
    dial: Dial,
    leader: watch::Receiver<Option<SocketAddr>>,
    cache: Arc<Mutex<BTreeMap<NodeId, CachedMembership>>>,
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Members").finish_non_exhaustive()
    }
}

impl Members {
    /// Creates a checker that queries the leader of the current session.
    pub fn new(dial: Dial, leader: watch::Receiver<Option<SocketAddr>>) -> Self {
        Self {
            dial,
            leader,
            cache: Arc::default(),
        }
    }

    /// Admits a request from a cluster member.
    ///
    /// # Errors
    /// Fails if the caller has no certificate or its node was removed.
    pub async fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let node = channel::caller(request)?.node;
        if self.belongs(node).await {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "node {node} is not of this cluster, or was removed from it"
        )))
    }

    async fn belongs(&self, node: NodeId) -> bool {
        let before = self.lock().get(&node).copied();
        if let Some(cached) = before.filter(|cached| cached.at.elapsed() < CACHE_TTL) {
            return cached.belongs;
        }
        let Some(belongs) = self.ask(node).await else {
            return before.is_none_or(|cached| cached.belongs);
        };
        let mut all = self.lock();
        if all.len() >= MAX_CACHED {
            all.retain(|_, cached| cached.at.elapsed() < CACHE_TTL);
        }
        let at = Instant::now();
        all.insert(node, CachedMembership { at, belongs });
        belongs
    }

    /// Returns `None` if the leader does not respond.
    async fn ask(&self, node: NodeId) -> Option<bool> {
        let leader = *self.leader.borrow();
        let call = async {
            let channel = (self.dial)(leader?, Some(Role::Manager)).await.ok()?;
            let mut client = wire::dispatch_client::DispatchClient::new(channel);
            let node = node.to_bytes();
            let response = client.belongs(wire::BelongsRequest { node }).await;
            Some(response.ok()?.into_inner().belongs)
        };
        tokio::time::timeout(QUERY_TIMEOUT, call).await.ok()?
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<NodeId, CachedMembership>> {
        self.cache.lock()
    }
}

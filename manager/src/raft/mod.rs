//! Raft consensus: every acknowledged write is on the disks of a majority.
//!
//! `Consensus` is the public interface, with proposals, reads of committed state, and membership changes. No code
//! outside this module uses openraft. Raft's timers, network and state machine run on dedicated threads, and the log
//! writer on another, so that a busy daemon does not look like a dead leader.

mod campaign;
mod check_quorum;
mod cluster;
mod codec;
mod compaction;
mod disk;
mod election_timeout;
mod elections;
mod gate;
mod grpc;
mod id_file;
mod inbound;
mod key_rotation;
mod latency;
mod log;
mod machine;
mod members;
mod message;
mod monitor;
mod network;
mod open;
mod propose;
mod read;
pub(crate) mod schema;
mod seal;
mod seed;
mod sending;
#[cfg(test)]
mod sim_disk;
mod snapshot;
#[cfg(test)]
mod tests;
mod timers;
mod transport;
mod types;
mod vault;
mod view;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::Raft;
use tokio::runtime::{Handle, Runtime};
use tokio::sync::watch;

pub use election_timeout::{ElectionTimeout, OutOfRange};
pub use grpc::{Connect, GrpcTransport, RaftService};
pub use log::{LogError, NoSpace};
pub use machine::{CodecFailure, Published, Replicated};
pub use members::{MembershipError, Voting};
pub use open::{Config, OpenError, has_log};
#[cfg(test)]
pub(crate) use propose::MAX_ENTRY_LEN;
pub use propose::{ProposeError, Proposed};
pub use read::ReadError;
pub use transport::{Call, ChunkStream, Inbound, Lane, Target, Transport, TransportError};
pub use vault::{Vault, VaultError};

use inbound::Local;
use log::LogStore;
use machine::Machine;
use types::Types;

/// Number of threads dedicated to Raft.
const THREADS: usize = 2;

/// The current leader, as known to this manager.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The Raft term; it never decreases.
    pub term: u64,
    /// The leader of that term, if it is known.
    pub leader: Option<Target>,
    /// Whether that is this manager.
    pub own: bool,
}

/// A handle to this manager's Raft node. Clones share the node.
pub struct Consensus<S: Replicated>(Arc<Parts<S>>);

impl<S: Replicated> Clone for Consensus<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

struct Parts<S: Replicated> {
    id: u64,
    raft: Raft<Types, Machine<S>>,
    log: LogStore,
    snapshots: Arc<snapshot::SnapshotStore>,
    transport: Arc<dyn Transport>,
    timers: Arc<timers::Timers>,
    published: watch::Receiver<Published<S>>,
    leadership: watch::Receiver<Leadership>,
    fatal: watch::Receiver<Option<Arc<str>>>,
    closed: AtomicBool,
    threads: Threads,
}

/// Raft's dedicated threads. Dropping them does not block, so it is safe on any thread.
struct Threads {
    spawner: Handle,
    own: Option<Runtime>,
}

impl Threads {
    fn start() -> std::io::Result<Self> {
        let own = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(THREADS)
            .thread_name("skep-raft")
            .enable_all()
            .build()?;
        Ok(Self {
            spawner: own.handle().clone(),
            own: Some(own),
        })
    }

    /// Uses the caller's runtime: a simulated host has a single one, with its own clock. All timers here use tokio's
    /// clock.
    #[cfg(test)]
    fn borrowed() -> Self {
        Self {
            spawner: Handle::current(),
            own: None,
        }
    }

    fn spawner(&self) -> Handle {
        self.spawner.clone()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        if let Some(own) = self.own.take() {
            own.shutdown_background();
        }
    }
}

impl<S: Replicated> Consensus<S> {
    /// Returns this manager's Raft id: random, stored in its data root, and never reused.
    pub fn id(&self) -> u64 {
        self.0.id
    }

    /// Subscribes to the locally applied state, which may be stale but is always consistent. A clone costs O(1).
    pub fn state(&self) -> watch::Receiver<Published<S>> {
        self.0.published.clone()
    }

    /// Subscribes to the current leader.
    pub fn leader(&self) -> watch::Receiver<Leadership> {
        self.0.leadership.clone()
    }

    /// Becomes `Some` with the reason after a fatal error, such as a disk failure. The daemon must then exit;
    /// containers keep running.
    pub fn fatal(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.0.fatal.clone()
    }

    /// Returns the handler for messages from other managers.
    pub fn inbound(&self) -> Arc<dyn Inbound> {
        Arc::new(Local::new(&self.0))
    }

    /// Checks that `bytes` more can be written to this manager's log.
    pub fn has_space(&self, bytes: usize) -> Result<(), NoSpace> {
        self.0.log.has_space(bytes)
    }

    /// Whether this manager has initialized or joined a cluster.
    #[cfg(test)]
    pub(crate) fn is_initialized(&self) -> bool {
        use openraft::async_runtime::WatchReceiver;

        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.last_log_index.is_some() || metrics.last_applied.is_some()
    }

    /// Stops Raft and unlocks the data directory. All acknowledged writes are on disk.
    pub async fn shutdown(&self) {
        if self.0.closed.swap(true, Ordering::SeqCst) {
            return;
        }
        if let Err(error) = self.0.raft.shutdown().await {
            tracing::warn!(%error, "raft did not stop cleanly");
        }
        let (log, snapshots) = (self.0.log.clone(), self.0.snapshots.clone());
        // Joining the writer thread blocks on disk I/O.
        let closed = move || {
            snapshots.close();
            log.close();
        };
        let _ = tokio::task::spawn_blocking(closed).await;
    }
}

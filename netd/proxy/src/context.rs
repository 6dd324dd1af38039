//! What all connections share.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::table::Table;

/// The limits of a proxy, and how it reaches tasks.
#[derive(Clone, Debug)]
pub struct Config {
    /// The interface that leads to the tasks. Other hosts may have the same addresses.
    pub device: Option<String>,
    /// Further connections get 503.
    pub max_connections: usize,
    /// Further requests get 503. Those that wait and WebSockets count.
    pub max_requests: usize,
    /// How long a client may take for a head, or be silent in a body or between requests.
    pub client_timeout: Duration,
    /// The runtimes that serve connections. Without any, the current one does.
    pub workers: Vec<Handle>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            device: None,
            max_connections: 10_000,
            max_requests: 10_000,
            // Load balancers commonly reuse a connection for 60 s.
            client_timeout: Duration::from_secs(75),
            workers: Vec::new(),
        }
    }
}

pub(crate) struct Context {
    pub config: Config,
    pub table: Arc<ArcSwap<Table>>,
    pub requests: Arc<Semaphore>,
    pub stop: CancellationToken,
    /// The connections of clients, upgraded ones too.
    pub clients: TaskTracker,
}

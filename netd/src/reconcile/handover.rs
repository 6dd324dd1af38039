//! Lets the resolvers' sockets outlive the daemon.
//!
//! While another process keeps a socket open, the kernel queues the queries, and the next daemon answers them.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, MutexGuard};
use skep_proto::ids::TaskId;

use super::Netd;
use crate::kernel::Kernel;

/// How long a stopping daemon waits for upstream servers. New queries are queued meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Sockets on their way to or from the process that keeps them open: for each task, UDP and then TCP.
#[derive(Default)]
pub(crate) struct Handover(Mutex<BTreeMap<TaskId, Vec<OwnedFd>>>);

impl Handover {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Vec<OwnedFd>>> {
        self.0.lock()
    }
}

impl<K: Kernel> Netd<K> {
    /// Returns copies of the DNS sockets that this daemon opened for a task, once. Keep them open in another process.
    pub fn take_dns_sockets(&self, task: TaskId) -> Vec<OwnedFd> {
        self.handover.lock().remove(&task).unwrap_or_default()
    }

    /// Serves an adopted task on the sockets that [`Self::take_dns_sockets`] returned to a previous daemon. Call it
    /// before the first view.
    pub fn reuse_dns_sockets(&self, task: TaskId, sockets: Vec<OwnedFd>) {
        self.handover.lock().insert(task, sockets);
    }

    /// Stops reading queries, and answers those that were read.
    pub async fn stop_dns(&self) {
        self.stop_resolvers(false).await;
    }

    /// Like [`Self::stop_dns`], for the standalone containers, whose resolvers outlive a cluster.
    pub async fn stop_standalone_dns(&self) {
        self.stop_resolvers(true).await;
    }

    async fn stop_resolvers(&self, standalone: bool) {
        let mut inner = self.inner.lock().await;
        let tasks = inner.tasks.iter_mut();
        let tasks = tasks.filter(|(task, _)| task.is_standalone() == standalone);
        let resolvers = tasks.filter_map(|(_, it)| it.resolver.take());
        let drained = join_all(resolvers.map(super::Resolver::drain));
        if tokio::time::timeout(DRAIN_TIMEOUT, drained).await.is_err() {
            tracing::debug!("an upstream DNS server did not respond before the daemon stopped");
        }
    }
}

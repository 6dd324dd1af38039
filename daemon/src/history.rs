//! The `NodeHistory` gRPC service, and the sampling of what this node and its services use.

mod buffer;
mod sample;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use skep_proto::channel;
use skep_proto::node::Role;
use skep_proto::wire;
use skep_proto::wire::node_history_server::NodeHistory;
use skep_worker::ClusterInfo;
use skep_worker::streams::StreamServer;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tonic::{Request, Response, Status};

use crate::audit::AuditLog;
use sample::Sampler;

/// The buffer's file in the data root.
const FILE: &str = "usage-history";
/// It divides the steps of the buffer.
const INTERVAL_S: u64 = 20;
/// A restart of the daemon loses at most this many samples.
const SAMPLES_PER_SAVE: u64 = 15;

/// Clones share the buffer.
#[derive(Clone)]
pub(crate) struct HistoryService {
    audit: AuditLog,
    info: watch::Receiver<ClusterInfo>,
    data_root: Arc<Path>,
    usage: Arc<Mutex<wire::UsageBuffer>>,
}

impl HistoryService {
    pub(crate) fn new(
        audit: AuditLog,
        info: watch::Receiver<ClusterInfo>,
        data_root: &Path,
    ) -> Self {
        Self {
            audit,
            info,
            data_root: data_root.into(),
            usage: Arc::default(),
        }
    }

    /// Samples the containers of `tasks`, the proxy and the machine until it is dropped.
    pub(crate) async fn sample(self, tasks: StreamServer, exec_root: PathBuf) {
        let table = tasks.containers().clone();
        drop(tasks);
        // Charts are not worth an error: a damaged file is replaced.
        let stored = tokio::fs::read(self.data_root.join(FILE))
            .await
            .unwrap_or_default();
        *self.usage.lock() = wire::UsageBuffer::decode(Bytes::from(stored)).unwrap_or_default();

        let mut sampler = Sampler::default();
        for count in 1.. {
            let routes = crate::proxy::metrics(&exec_root).await;
            let containers = table.tasks();
            let service = self.clone();
            let sampled = spawn_blocking(move || {
                let points = sampler.sample(&containers, routes.as_deref());
                // The sample is of the time before it.
                let at_s = u32::try_from(now().as_secs().saturating_sub(INTERVAL_S / 2))
                    .unwrap_or(u32::MAX);
                buffer::add(&mut service.usage.lock(), at_s, points);
                if count % SAMPLES_PER_SAVE == 0 {
                    service.save();
                }
                sampler
            });
            let Ok(returned) = sampled.await else { return };
            sampler = returned;

            // All nodes sample at the same times, so that the sum of their newest points is complete.
            let now = now();
            let next = Duration::from_secs((now.as_secs() + 1).next_multiple_of(INTERVAL_S));
            tokio::time::sleep(next.saturating_sub(now)).await;
        }
    }

    fn save(&self) {
        let bytes = self.usage.lock().encode_to_vec();
        if let Err(error) =
            skep_fs::atomic::replace_unsynced(&self.data_root.join(FILE), &bytes, 0o600)
        {
            tracing::debug!(%error, "cannot save the history of resource use");
        }
    }

    /// A certificate alone may be that of a former manager.
    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let node = channel::required(request, Role::Manager)?.node;
        if self.info.borrow().manages(node) {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "node {node} is not a manager"
        )))
    }
}

fn now() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[tonic::async_trait]
impl NodeHistory for HistoryService {
    async fn read_audit_log(
        &self,
        request: Request<wire::AuditQuery>,
    ) -> Result<Response<wire::AuditPage>, Status> {
        self.admit(&request)?;
        let entries = self.audit.read(request.into_inner()).await;
        let entries = entries
            .map_err(|error| Status::internal(format!("cannot read its audit log: {error}")))?;
        Ok(Response::new(wire::AuditPage {
            entries,
            ..Default::default()
        }))
    }

    async fn read_usage(
        &self,
        request: Request<wire::UsageQuery>,
    ) -> Result<Response<wire::UsageHistory>, Status> {
        self.admit(&request)?;
        let query = request.into_inner();
        let mut history = buffer::read(&self.usage.lock(), &query);
        if query.service == buffer::MACHINE {
            let data_root = Arc::clone(&self.data_root);
            history.machine = spawn_blocking(move || sample::machine_load(&data_root))
                .await
                .ok();
        }
        Ok(Response::new(history))
    }
}

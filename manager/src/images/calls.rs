//! The calls that have a node pull or copy an image.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prost::Message;
use skep_proto::assignment::AssignedTask;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::image::Digest;
use skep_proto::task::{Slot, TaskState};
use skep_proto::time::ClusterTime;
use skep_proto::wire;
use skep_proto::wire::blobs_client::BlobsClient;
use skep_proto::wire::node_images_client::NodeImagesClient;
use tokio::sync::watch;
use tonic::Status;

use super::copies::REQUEST_TTL;
use crate::decision::{FailedCopy, Output, RecentCopies};
use crate::plan::Pull;
use crate::raft_store::RaftStore;
use crate::state::State;
use crate::streams::NodeChannels;

/// How long other nodes come before one that could not fetch an image.
const FAILURE_TTL: Duration = Duration::from_secs(600);

/// The requests for copies and their failures, which the leader shares with users' calls. Clones share them.
#[derive(Clone)]
pub(crate) struct ImageCopies {
    recent: Arc<Mutex<Arc<RecentCopies>>>,
    wakeups: watch::Sender<u64>,
}

impl ImageCopies {
    /// Each change is announced through `wakeups`.
    pub(crate) fn new(wakeups: watch::Sender<u64>) -> Self {
        let recent = Arc::default();
        Self { recent, wakeups }
    }

    /// Returns the same allocation until something changes or expires.
    pub(crate) fn recent(&self, now: ClusterTime) -> Arc<RecentCopies> {
        let is_open = |at: &ClusterTime| now.since(*at) < REQUEST_TTL;
        let is_recent = |failure: &FailedCopy| now.since(failure.at) < FAILURE_TTL;

        let mut recent = self.recent.lock();
        if !(recent.requests.values().all(is_open) && recent.failures.values().all(is_recent)) {
            let recent = Arc::make_mut(&mut recent);
            recent.requests.retain(|_, at| is_open(at));
            recent.failures.retain(|_, failure| is_recent(failure));
        }
        recent.clone()
    }

    /// Has an image copied that no service needs to use yet.
    pub(crate) fn request(&self, image: Digest, now: ClusterTime) {
        self.change(|recent| {
            recent.requests.insert(image, now);
        });
    }

    pub(crate) fn forget_failures(&self, image: Digest) {
        self.change(|recent| recent.failures.retain(|(failed, _), _| *failed != image));
    }

    fn change(&self, change: impl FnOnce(&mut RecentCopies)) {
        change(Arc::make_mut(&mut self.recent.lock()));
        self.wakeups.send_modify(|_| {});
    }
}

pub(crate) struct ImageCalls {
    store: RaftStore,
    nodes: NodeChannels,
    copies: ImageCopies,
}

impl ImageCalls {
    pub(crate) fn new(store: RaftStore, nodes: NodeChannels, copies: ImageCopies) -> Self {
        Self {
            store,
            nodes,
            copies,
        }
    }

    pub(crate) async fn pull(&self, pull: Pull) -> Result<Output, Status> {
        let task = task_for(&self.store.stale(), pull);
        let task = task.ok_or_else(|| Status::not_found("the service is gone"))?;
        let task = wire::AssignedTask::from(&task).encode_to_vec();

        let mut client = NodeImagesClient::new(self.nodes.open(pull.node).await?);
        client.pull_image(wire::PullImageRequest { task }).await?;
        Ok(Output::Nothing)
    }

    /// A cancelled copy is resumed by the next attempt.
    pub(crate) async fn copy(&self, image: Digest, node: NodeId) -> Result<Output, Status> {
        let result = self.request_copy(image, node).await;
        if let Err(status) = &result {
            let failure = FailedCopy {
                at: self.store.now(),
                error: status.message().to_owned(),
            };
            self.copies.change(|recent| {
                recent.failures.insert((image, node), failure);
            });
        }
        result.map(|()| Output::Nothing)
    }

    async fn request_copy(&self, image: Digest, node: NodeId) -> Result<(), Status> {
        let mut client = BlobsClient::new(self.nodes.open(node).await?);
        let request = wire::CopyImageRequest {
            image: image.0.to_vec(),
        };
        client
            .copy_image(request)
            .await
            .map(drop)
            .map_err(|status| {
                let host = self.store.stale().host(node);
                Status::new(status.code(), format!("node {host}: {}", status.message()))
            })
    }
}

/// Returns a task with the spec and the registry login that the pull is for.
fn task_for(state: &State, pull: Pull) -> Option<AssignedTask> {
    let service = state.service(pull.service)?;
    let spec = service.templates.get(&pull.template)?;
    Some(AssignedTask {
        id: TaskId::new(rand::random()),
        service: service.id,
        service_name: service.spec.name.clone(),
        slot: Slot::Node(pull.node),
        spec: spec.clone(),
        desired: TaskState::Ready,
        attachments: Vec::new(),
        drained: false,
        auth: service.logins.of(&spec.container.image.name).cloned(),
        files: Vec::new(),
        surroundings: None,
        data: None,
    })
}

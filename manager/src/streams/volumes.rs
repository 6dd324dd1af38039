//! Finds the anonymous volumes of a service. Managers do not know the `VOLUME` paths of an image, so a node is asked.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use skep_proto::ids::NodeId;
use skep_proto::image::Digest;
use skep_proto::spec::{MountSource, TaskSpec};
use skep_proto::task::{Task, TaskState};
use skep_proto::wire;
use skep_proto::wire::node_images_client::NodeImagesClient;
use tonic::Status;

use super::{Relay, tasks};
use crate::rpc::resolve;
use crate::state::State;

/// Containers that are tried, one after another.
const ATTEMPTS: usize = 3;
/// For one of them.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Nodes that are asked about an image at once.
const CONCURRENT_QUERIES: usize = 16;

impl Relay {
    /// The paths at which a running container of `service` has an anonymous volume.
    pub(crate) async fn anonymous_targets(&self, service: &str) -> Result<Vec<String>, Status> {
        let state = self.state().await;
        let service = resolve::service(&state, service)?;
        let running = state.tasks_of(service.id);
        let running = running.filter(|task| task.status.state == TaskState::Running);
        let is_silent = |task: &Task| {
            task.node
                .is_some_and(|node| state.serving_since(node).is_some())
        };
        let (silent, mut running): (Vec<_>, Vec<_>) =
            running.cloned().partition(|task| is_silent(task));
        running.retain(|task| !tasks::is_over(&state, task));
        running.truncate(ATTEMPTS);
        if running.is_empty()
            && let Some(task) = silent.first()
        {
            return self.declared_targets(&state, task).await;
        }

        let mut result = Ok(Vec::new());
        for task in running {
            let mounts = tokio::time::timeout(INSPECT_TIMEOUT, self.mounts(&state, &task)).await;
            match mounts.unwrap_or_else(|_| Err("its node does not respond".to_owned())) {
                Ok(mounts) => return Ok(anonymous(&service.spec.task, mounts)),
                Err(why) => {
                    let name = tasks::name(&state, &task);
                    let message = format!("cannot inspect the container of {name}: {why}");
                    result = Err(Status::failed_precondition(message));
                }
            }
        }
        result
    }

    /// Asks the other nodes for the `VOLUME` paths of a task's image. The leader keeps a second copy of it on one of them.
    async fn declared_targets(&self, state: &State, task: &Task) -> Result<Vec<String>, Status> {
        let unknown = || {
            let name = tasks::name(state, task);
            Status::failed_precondition(format!(
                "cannot inspect {name}: its node does not respond, and no other has its image"
            ))
        };
        let container = &state
            .template(task.service, task.template)
            .ok_or_else(unknown)?
            .container;
        let digest = container.image.digest.ok_or_else(unknown)?;

        let image = self.inspect_image(state, digest, |_| true).await;
        let mut paths = image.ok_or_else(unknown)?.paths;
        let is_covered = |path: &String| {
            container
                .mounts
                .iter()
                .any(|mount| Path::new("/").join(path) == Path::new(&mount.target))
        };
        paths.retain(|path| !is_covered(path));
        Ok(paths)
    }

    /// Returns the first response of a node that has an image, and for which `is_complete` holds.
    pub(crate) async fn inspect_image(
        &self,
        state: &State,
        digest: Digest,
        is_complete: fn(&wire::ListImageVolumesResponse) -> bool,
    ) -> Option<wire::ListImageVolumesResponse> {
        let nodes = Vec::from_iter(state.nodes().map(|node| node.id));
        let mut responses = futures_util::stream::iter(nodes)
            .map(|node| {
                tokio::time::timeout(INSPECT_TIMEOUT, self.inspect_image_on(state, node, digest))
            })
            .buffer_unordered(CONCURRENT_QUERIES);
        while let Some(response) = responses.next().await {
            if let Some(image) = response.ok().flatten().filter(is_complete) {
                return Some(image);
            }
        }
        None
    }

    async fn inspect_image_on(
        &self,
        state: &State,
        node: NodeId,
        digest: Digest,
    ) -> Option<wire::ListImageVolumesResponse> {
        let mut client = NodeImagesClient::new(self.channel(state.node(node)?).await.ok()?);
        let request = wire::ListImageVolumesRequest {
            digest: digest.to_string(),
        };
        Some(client.list_image_volumes(request).await.ok()?.into_inner())
    }

    async fn mounts(
        &self,
        state: &State,
        task: &Task,
    ) -> Result<Vec<wire::ContainerMount>, String> {
        let mut node = self.reach(state, task).await?;
        let reference = task.id.to_string();
        let response = node
            .client
            .inspect(wire::InspectContainerRequest { reference });
        let response = response.await.map_err(|it| it.message().to_owned())?;
        Ok(response.into_inner().container.unwrap_or_default().mounts)
    }
}

fn anonymous(spec: &TaskSpec, mounts: Vec<wire::ContainerMount>) -> Vec<String> {
    let named = |name: &String| {
        let mut sources = spec.container.mounts.iter().map(|it| &it.source);
        sources.any(|it| matches!(it, MountSource::Volume(it) if it.name.as_ref() == Some(name)))
    };
    let mounts = mounts.into_iter();
    let mounts = mounts
        .filter(|mount| skep_proto::backup::is_generated(&mount.volume) && !named(&mount.volume));
    mounts.map(|it| it.target).collect()
}

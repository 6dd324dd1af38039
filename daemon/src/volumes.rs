//! The gRPC service for this node's volumes. It only converts requests and responses.

use std::sync::Arc;

use skep_proto::volume_plugin::{DRIVER_LABEL, LOCAL};
use skep_proto::wire;
use skep_proto::wire::volumes_server::Volumes as VolumesRpc;
use skep_worker::volumes::{Volume, VolumeError, Volumes};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::chunks;
use super::node::Node;

/// The chunks of a backup that wait for a slow client.
const QUEUE_CAPACITY: usize = 4;

/// The volumes gRPC service.
pub struct VolumesService {
    node: Arc<Node>,
}

impl VolumesService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }

    /// Runs a volume operation on a blocking thread.
    async fn on_volumes<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Volumes) -> Result<T, VolumeError> + Send + 'static,
    ) -> Result<T, Status> {
        let volumes = self.node.volumes().clone();
        let done = skep_runtime::blocking::spawn(move || work(&volumes)).await;
        let done = done.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        done.map_err(refused)
    }
}

fn refused(error: VolumeError) -> Status {
    let text = error.to_string();
    match error {
        VolumeError::Unknown(_) => Status::not_found(text),
        VolumeError::Invalid(_) => Status::invalid_argument(text),
        _ => Status::failed_precondition(text),
    }
}

fn shown(volume: Volume) -> wire::Volume {
    wire::Volume {
        name: volume.name,
        path: volume.path.to_string_lossy().into_owned(),
        options: volume.options,
        labels: volume.labels,
        created_ms: volume.created.unix_millis(),
        anonymous: volume.anonymous,
        users: volume.users,
        status: volume.status,
        node: skep_worker::resources::hostname(),
        driver: volume.driver,
        scope: volume.scope.as_str().to_owned(),
    }
}

#[tonic::async_trait]
impl VolumesRpc for VolumesService {
    async fn create_volume(
        &self,
        request: Request<wire::CreateVolumeRequest>,
    ) -> Result<Response<wire::Volume>, Status> {
        let wire::CreateVolumeRequest {
            name,
            options,
            mut labels,
            driver,
        } = request.into_inner();
        // Clients of release 0.4 repeat the driver in this label.
        labels.remove(DRIVER_LABEL);

        let create = move |volumes: &Volumes| {
            let plugin = Some(driver.as_str()).filter(|driver| !["", LOCAL].contains(driver));
            volumes.create(name.as_deref(), plugin, &options, &labels)
        };
        let made = self.on_volumes(create).await?;
        self.node.report_volumes(Some(made.name.clone())).await;
        Ok(Response::new(shown(made)))
    }

    async fn list_volumes(
        &self,
        _: Request<wire::ListVolumesRequest>,
    ) -> Result<Response<wire::ListVolumesAnswer>, Status> {
        let (mut volumes, warnings) = self.on_volumes(|it| Ok((it.list()?, it.damage()))).await?;
        self.node.add_slot_users(&mut volumes).await;
        let volumes = volumes.into_iter().map(shown).collect();
        Ok(Response::new(wire::ListVolumesAnswer { volumes, warnings }))
    }

    async fn get_volume(
        &self,
        request: Request<wire::GetVolumeRequest>,
    ) -> Result<Response<wire::Volume>, Status> {
        let name = request.into_inner().name;
        let found = self
            .on_volumes(move |volumes| volumes.inspect(&name))
            .await?;
        Ok(Response::new(shown(found)))
    }

    async fn remove_volume(
        &self,
        request: Request<wire::RemoveVolumeRequest>,
    ) -> Result<Response<wire::RemoveVolumeAnswer>, Status> {
        let name = request.into_inner().name;
        self.on_volumes(move |volumes| volumes.remove(&name))
            .await?;
        self.node.volume_removed().await;
        Ok(Response::new(wire::RemoveVolumeAnswer {}))
    }

    async fn back_up_volume(
        &self,
        request: Request<wire::BackUpVolumeRequest>,
    ) -> Result<Response<BoxStream<wire::VolumeBackupChunk>>, Status> {
        let (name, volumes) = (request.into_inner().name, self.node.volumes().clone());
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        tokio::task::spawn_blocking(move || {
            let wrap = |bytes| wire::VolumeBackupChunk {
                bytes,
                summary: None,
            };
            let result = volumes.back_up(&name, &mut chunks::writer(sender.clone(), wrap));
            let last = result.map(|it| wire::VolumeBackupChunk {
                bytes: Vec::new(),
                summary: Some(wire::VolumeBackupSummary {
                    users: it.users.into_iter().collect(),
                    changed_files: it.changed_files,
                }),
            });
            // This fails if the client has disconnected.
            drop(sender.blocking_send(last.map_err(refused)));
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn restore_volume(
        &self,
        request: Request<Streaming<wire::VolumeRestoreChunk>>,
    ) -> Result<Response<wire::RestoreVolumeAnswer>, Status> {
        let mut rest = request.into_inner();
        let first = chunks::first(&mut rest).await?;
        let name = first.name.clone();
        let mut archive = chunks::reader(first, rest, |it| (it.bytes.into(), it.failure));
        let restore = move |volumes: &Volumes| volumes.restore(&name, &mut archive);
        let skipped_attributes = self.on_volumes(restore).await?;
        self.node.report_volumes(None).await;
        Ok(Response::new(wire::RestoreVolumeAnswer {
            skipped_attributes,
        }))
    }
}

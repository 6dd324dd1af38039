//! The gRPC service for the daemon's status and for joining and leaving a cluster. Only converts between wire and
//! domain types.

use std::net::SocketAddr;
use std::sync::Arc;

use skep_builder::ApplyChanges;
use skep_manager::api;
use skep_proto::node::Availability;
use skep_proto::unlock::UnlockKey;
use skep_proto::wire::local_server::Local;
use skep_proto::wire::{self, WireError, WireId};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use super::backup_stream;
use super::bootstrap::{Autolock, InitOptions};
use super::chunks;
use super::node::{InitOutcome, Node, StoredImages};

/// The gRPC service for the local daemon.
pub struct LocalService {
    node: Arc<Node>,
}

impl LocalService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }
}

fn refused(error: &anyhow::Error) -> Status {
    Status::failed_precondition(skep_proto::error::with_causes(&**error))
}

/// Runs a membership change to completion, even if the client disconnects. Between two steps the node appears to be in
/// no cluster, and the next `swarm init` would discard its state.
async fn run_to_completion<T: Send + 'static>(
    change: impl Future<Output = anyhow::Result<T>> + Send + 'static,
) -> Result<T, Status> {
    let made = tokio::spawn(change).await;
    let made = made.map_err(|error| {
        Status::internal(format!(
            "the daemon aborted the request ({error}): check its log and restart it"
        ))
    })?;
    made.map_err(|error| refused(&error))
}

fn malformed(error: WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn address(message: Option<wire::Address>, field: &str) -> Result<Option<SocketAddr>, Status> {
    wire::optional(message, field).map_err(malformed)
}

fn availability(message: i32) -> Result<Availability, Status> {
    wire::enumeration::<wire::Availability, _>(message, "availability").map_err(malformed)
}

#[tonic::async_trait]
impl Local for LocalService {
    async fn status(
        &self,
        _: Request<wire::StatusRequest>,
    ) -> Result<Response<wire::StatusAnswer>, Status> {
        Ok(Response::new(self.node.status().await))
    }

    async fn describe(
        &self,
        _: Request<wire::DescribeRequest>,
    ) -> Result<Response<wire::DescribeAnswer>, Status> {
        let described = self.node.describe().await;
        let mut described = described.map_err(|error| refused(&error))?;
        described.warnings = self.node.damage().await;
        Ok(Response::new(described))
    }

    async fn stored(
        &self,
        _: Request<wire::StoredRequest>,
    ) -> Result<Response<wire::StoredAnswer>, Status> {
        let stored = self.node.stored().await;
        Ok(Response::new(stored.map_err(|error| refused(&error))?))
    }

    async fn init(
        &self,
        request: Request<wire::InitRequest>,
    ) -> Result<Response<wire::InitAnswer>, Status> {
        let message = request.into_inner();
        let advertise = address(message.advertise, "advertise")?;
        let node = self.node.clone();
        if message.force_new_cluster {
            let port = address(message.listen, "listen")?.map(|listen| listen.port());
            let made =
                run_to_completion(async move { node.force_new_cluster(advertise, port).await });
            return Ok(Response::new(initialized(made.await?)));
        }
        let wanted = InitOptions {
            spec: wire::message(message.spec, "spec").map_err(malformed)?,
            autolock: match message.autolock {
                true => Autolock::On,
                false => Autolock::Off,
            },
            availability: availability(message.availability)?,
        };
        api::validate_init_spec(&wanted.spec)?;
        let listen = address(message.listen, "listen")?
            .ok_or_else(|| Status::invalid_argument("listen: is missing"))?;
        let made = run_to_completion(async move {
            let created = node.init(advertise, listen, wanted).await?;
            node.publish_local_names(true).await;
            Ok(created)
        });
        Ok(Response::new(initialized(made.await?)))
    }

    async fn backup(
        &self,
        _: Request<wire::BackupRequest>,
    ) -> Result<Response<BoxStream<wire::BackupChunk>>, Status> {
        let backup = self.node.backup().await.map_err(|error| refused(&error))?;
        Ok(Response::new(Box::pin(backup_stream::chunks(backup))))
    }

    async fn restore(
        &self,
        request: Request<Streaming<wire::RestoreChunk>>,
    ) -> Result<Response<wire::InitAnswer>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?;
        let mut first =
            first.ok_or_else(|| Status::invalid_argument("the request stream is empty"))?;
        let advertise = address(first.advertise.take(), "advertise")?;
        let listen = address(first.listen.take(), "listen")?
            .ok_or_else(|| Status::invalid_argument("listen: is missing"))?;
        let removed = first.removed_nodes.iter();
        let removed = removed.map(|id| wire::id(id, "removed_nodes"));
        let removed = removed.collect::<Result<_, _>>().map_err(malformed)?;
        let backup = backup_stream::read(first.bytes.into(), chunks).await?;
        let node = self.node.clone();
        let made =
            run_to_completion(
                async move { node.restore(backup, removed, advertise, listen).await },
            );
        Ok(Response::new(initialized(made.await?)))
    }

    async fn join(
        &self,
        request: Request<wire::JoinClusterRequest>,
    ) -> Result<Response<wire::JoinClusterAnswer>, Status> {
        let message = request.into_inner();
        let managers = wire::list(message.managers, "managers").map_err(malformed)?;
        let advertise = address(message.advertise, "advertise")?;
        let listen = address(message.listen, "listen")?
            .ok_or_else(|| Status::invalid_argument("listen: is missing"))?;
        let (node, token) = (self.node.clone(), message.token);
        let wanted = (message.labels, availability(message.availability)?);
        let joined = run_to_completion(async move {
            let joined = node
                .join(&token, managers, (advertise, listen), wanted)
                .await?;
            node.publish_local_names(false).await;
            Ok(joined)
        });
        let joined = joined.await?;
        Ok(Response::new(wire::JoinClusterAnswer {
            node: joined.node.to_bytes(),
            cluster: joined.cluster.to_bytes(),
            role: wire::Role::from(joined.role).into(),
        }))
    }

    async fn set_data_path(
        &self,
        request: Request<wire::SetDataPathRequest>,
    ) -> Result<Response<wire::SetDataPathAnswer>, Status> {
        let address = wire::address(&request.into_inner().address, "address").map_err(malformed)?;
        let node = self.node.clone();
        run_to_completion(async move { node.set_data_path(address).await }).await?;
        Ok(Response::new(wire::SetDataPathAnswer {}))
    }

    async fn leave(
        &self,
        request: Request<wire::LeaveRequest>,
    ) -> Result<Response<wire::LeaveAnswer>, Status> {
        let (node, force) = (self.node.clone(), request.into_inner().force);
        run_to_completion(async move { node.leave(force).await }).await?;
        Ok(Response::new(wire::LeaveAnswer {}))
    }

    async fn unlock(
        &self,
        request: Request<wire::UnlockRequest>,
    ) -> Result<Response<wire::UnlockAnswer>, Status> {
        let key: Result<UnlockKey, _> = request.into_inner().key.parse();
        let key = key.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let node = self.node.clone();
        run_to_completion(async move { node.unlock(key).await }).await?;
        Ok(Response::new(wire::UnlockAnswer {}))
    }

    async fn load_image(
        &self,
        request: Request<Streaming<wire::ImageChunk>>,
    ) -> Result<Response<wire::LoadImageAnswer>, Status> {
        let (reader, ..) = reader(request.into_inner()).await?;
        let stored = self
            .node
            .load_image(reader)
            .await
            .map_err(|error| refused(&error))?;
        Ok(Response::new(answer(stored)))
    }

    async fn import_image(
        &self,
        request: Request<Streaming<wire::ImageChunk>>,
    ) -> Result<Response<wire::LoadImageAnswer>, Status> {
        let mut note = skep_image::ImportNote::default();
        // Without a time, `skep image import` gives the same archive the same digest.
        if skep_proto::engine_api::is_caller(&request) {
            note.created = jiff::Timestamp::now().to_string();
        }
        let (reader, name, settings) = reader(request.into_inner()).await?;
        note.comment = settings.message;
        let mut config = skep_image::ImageConfig {
            cmd: settings.command,
            env: settings.env,
            working_dir: settings.workdir,
            ..Default::default()
        };
        config
            .apply_changes(&settings.changes)
            .map_err(Status::invalid_argument)?;
        let platform = skep_image::ImagePlatform::chosen(&settings.platform);
        let platform = platform
            .map_err(Status::invalid_argument)?
            .unwrap_or_default();
        let stored = self
            .node
            .import_image(reader, name, config, (platform, note))
            .await
            .map_err(|error| refused(&error))?;
        Ok(Response::new(answer(stored)))
    }
}

fn initialized(made: InitOutcome) -> wire::InitAnswer {
    wire::InitAnswer {
        node: made.node.to_bytes(),
        cluster: made.cluster.to_bytes(),
        worker_token: made.worker_token,
        manager_token: made.manager_token,
        advertise: Some(wire::Address::from(made.advertise)),
        unlock_key: made.unlock.map_or_else(String::new, |key| key.to_string()),
    }
}

fn answer(stored: StoredImages) -> wire::LoadImageAnswer {
    wire::LoadImageAnswer {
        images: stored.images.iter().map(wire::Image::from).collect(),
        warnings: stored.warnings,
    }
}

/// Returns the chunks as a reader for a blocking thread, and the image's name and settings from the first chunk.
async fn reader(
    mut rest: Streaming<wire::ImageChunk>,
) -> Result<(chunks::Reader, String, wire::ImportSettings), Status> {
    let mut first = chunks::first(&mut rest).await?;
    let (name, settings) = (std::mem::take(&mut first.name), first.settings.take());
    let reader = chunks::reader(first, rest, |it| (it.bytes, it.failure));
    Ok((reader, name, settings.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_started_request_completes_after_the_client_disconnects() {
        let (go, receiver) = oneshot::channel::<()>();
        let (done, seen) = oneshot::channel();
        let change = run_to_completion(async move {
            receiver.await?;
            let _ = done.send(());
            Ok(())
        });
        // It is dropped then, as the answer to a connection that is gone.
        let cut = tokio::time::timeout(Duration::ZERO, change).await;
        assert!(cut.is_err());
        go.send(()).unwrap();
        seen.await.unwrap();
    }
}

//! The gRPC service for this node's images. Only converts between wire and domain types.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::Stream;
use skep_image::{ImagePlatform, LayerState, Progress};
use skep_proto::image::{Digest, RegistryAuth};
use skep_proto::wire;
use skep_proto::wire::images_server::Images;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::chunks;
use super::image_push::TICK;
use super::node::{ImageRemoval, Node, Pull};
use super::registry_errors::{Operation, Wording};

/// The capacity of the queue to a slow client.
const QUEUE_CAPACITY: usize = 4;

type RpcResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The gRPC service for the images of one node.
pub struct ImagesService {
    node: Arc<Node>,
}

impl ImagesService {
    /// Creates the service for `node`.
    pub fn new(node: Arc<Node>) -> Self {
        Self { node }
    }
}

fn refused(error: &anyhow::Error) -> Status {
    Status::failed_precondition(format!("{error:#}"))
}

fn removed(gone: ImageRemoval) -> wire::RemoveImageAnswer {
    wire::RemoveImageAnswer {
        untagged: gone.untagged,
        deleted: gone.deleted.map(|digest| digest.0.to_vec()),
        reclaimed: gone.reclaimed,
        warnings: Vec::from_iter(gone.warning),
    }
}

#[tonic::async_trait]
impl Images for ImagesService {
    async fn pull(
        &self,
        request: Request<wire::PullRequest>,
    ) -> RpcResult<ResponseStream<wire::PullProgress>> {
        let wording = Wording::of(&request);
        let message = request.into_inner();
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let node = self.node.clone();
        let platform = wording.platform(&message.platform)?;
        tokio::spawn(async move {
            let request = Pull {
                name: &message.name,
                platform,
                auth: message.auth.map(RegistryAuth::from),
                prefer_cluster: message.prefer_cluster,
                may_be_implicit: wording == Wording::Docker,
            };
            pull(&node, request, wording, sender).await;
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn push(
        &self,
        request: Request<wire::PushRequest>,
    ) -> RpcResult<ResponseStream<wire::PushProgress>> {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let wording = Wording::of(&request);
        super::image_push::start(self.node.clone(), request.into_inner(), wording, sender)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn list(
        &self,
        _: Request<wire::ListNodeImagesRequest>,
    ) -> RpcResult<wire::ListNodeImagesAnswer> {
        let images = self
            .node
            .all_images()
            .await
            .map_err(|error| refused(&error))?;
        let images = images.into_iter().map(|image| wire::NodeImage {
            digest: image.digest.0.to_vec(),
            names: image.names,
            size: image.size,
            created: image.created,
            used: image.used,
            labels: image.labels,
            platform: image.platform.map(|it| it.to_string()).unwrap_or_default(),
            pushed: image.pushed.map(|it| it.0.to_vec()),
        });
        let response = wire::ListNodeImagesAnswer {
            images: images.collect(),
            warnings: self.node.image_damage().await,
        };
        Ok(Response::new(response))
    }

    async fn inspect(
        &self,
        request: Request<wire::ImageRequest>,
    ) -> RpcResult<wire::InspectImageAnswer> {
        let reference = request.into_inner().reference;
        let json = self.node.inspect_image(&reference).await;
        let json = json.map_err(|error| refused(&error))?;
        Ok(Response::new(wire::InspectImageAnswer { json }))
    }

    async fn history(
        &self,
        request: Request<wire::ImageRequest>,
    ) -> RpcResult<wire::HistoryAnswer> {
        let reference = request.into_inner().reference;
        let steps = self.node.image_history(&reference).await;
        let steps = steps.map_err(|error| refused(&error))?.into_iter();
        let steps = steps.map(|step| wire::HistoryStep {
            created: step.created,
            created_by: step.created_by,
            comment: step.comment,
            size: step.size,
        });
        Ok(Response::new(wire::HistoryAnswer {
            steps: steps.collect(),
        }))
    }

    async fn tag(
        &self,
        request: Request<wire::TagImageRequest>,
    ) -> RpcResult<wire::TagImageAnswer> {
        let message = request.into_inner();
        let tagged = self
            .node
            .tag_image(&message.reference, &[message.name])
            .await;
        let warnings = tagged.map_err(|error| refused(&error))?;
        Ok(Response::new(wire::TagImageAnswer { warnings }))
    }

    async fn remove(
        &self,
        request: Request<wire::RemoveImageRequest>,
    ) -> RpcResult<wire::RemoveImageAnswer> {
        let message = request.into_inner();
        let gone = self
            .node
            .remove_image(&message.reference, message.force)
            .await;
        gone.map(|gone| Response::new(removed(gone)))
            .map_err(|error| refused(&error))
    }

    async fn prune(
        &self,
        request: Request<wire::PruneImagesRequest>,
    ) -> RpcResult<wire::PruneImagesAnswer> {
        let wire::PruneImagesRequest {
            all,
            before_ms,
            only,
        } = request.into_inner();
        let is_selected = |digest: &Digest| {
            only.as_ref()
                .is_none_or(|only| only.digests.iter().any(|it| *it == digest.0))
        };
        let pruned = self.node.prune_images(all, before_ms, &is_selected).await;
        let pruned = pruned.map_err(|error| refused(&error))?;
        let response = wire::PruneImagesAnswer {
            removed: pruned.removals.into_iter().map(removed).collect(),
            reclaimed: pruned.reclaimed,
            warnings: Vec::from_iter(pruned.warning),
        };
        Ok(Response::new(response))
    }

    async fn disk_use(&self, _: Request<wire::DiskUseRequest>) -> RpcResult<wire::DiskUseAnswer> {
        let used = self
            .node
            .disk_use()
            .await
            .map_err(|error| refused(&error))?;
        let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
        Ok(Response::new(wire::DiskUseAnswer {
            images: count(used.images),
            active: count(used.active),
            bytes: used.bytes,
            reclaimable: used.reclaimable,
        }))
    }

    async fn save(
        &self,
        request: Request<wire::SaveImagesRequest>,
    ) -> RpcResult<ResponseStream<wire::ArchiveChunk>> {
        let wire::SaveImagesRequest {
            references,
            platform,
        } = request.into_inner();
        let platform = ImagePlatform::chosen(&platform).map_err(Status::invalid_argument)?;
        let images = self
            .node
            .to_save(&references, platform.as_ref())
            .map_err(|error| refused(&error))?;
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let store = self.node.store().clone();
        tokio::task::spawn_blocking(move || {
            let wrap = |bytes: Vec<u8>| wire::ArchiveChunk {
                bytes: bytes.into(),
            };
            let mut writer = chunks::writer(sender.clone(), wrap);
            let saved = store.save(&images, &mut writer);
            if let Err(error) = saved {
                // If the client is gone, the error can be dropped.
                drop(sender.blocking_send(Err(Status::internal(error.to_string()))));
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(receiver))))
    }

    async fn login(&self, request: Request<wire::LoginRequest>) -> RpcResult<wire::LoginAnswer> {
        let wording = Wording::of(&request);
        let message = request.into_inner();
        let auth = message.auth.map(RegistryAuth::from).unwrap_or_default();
        let logged = self.node.log_in(&message.registry, &auth).await;
        let logged = logged.map_err(|error| wording.status(Operation::Login, &error))?;
        Ok(Response::new(wire::LoginAnswer {
            identity_token: logged.identity_token.unwrap_or_default(),
        }))
    }
}

/// Pulls an image and sends the changed layers every [`TICK`]. Continues if the client disconnects: downloaded data is
/// kept anyway.
async fn pull(
    node: &Node,
    request: Pull<'_>,
    wording: Wording,
    sender: mpsc::Sender<Result<wire::PullProgress, Status>>,
) {
    let operation = Operation::Pull(request.name);
    let (progress, mut shown) = (Progress::default(), Vec::new());
    let mut pulling = std::pin::pin!(node.pull_image(request, &progress));
    let mut tick = tokio::time::interval(TICK);
    let ended = loop {
        let ended = tokio::select! {
            ended = &mut pulling => Some(ended),
            _ = tick.tick() => None,
        };
        let now = progress.layers();
        let news: Vec<_> = now.iter().filter(|layer| !shown.contains(*layer)).collect();
        let layers: Vec<wire::LayerProgress> = news.into_iter().map(layer).collect();
        shown = now;
        match ended {
            Some(ended) => break ended.map(|pulled| (pulled, layers)),
            None if layers.is_empty() => {}
            None => {
                let news = wire::PullProgress {
                    layers,
                    ..Default::default()
                };
                // This fails if the client has disconnected.
                drop(sender.send(Ok(news)).await);
            }
        }
    };
    let last = ended.map(|(pulled, layers)| wire::PullProgress {
        layers,
        image: Some(wire::Image::from(&pulled.image)),
        present: pulled.present,
    });
    let last = last.map_err(|error| wording.status(operation, &error));
    drop(sender.send(last).await);
}

fn layer((digest, size, state): &(Digest, u64, LayerState)) -> wire::LayerProgress {
    let (phase, fetched) = match state {
        LayerState::Waiting => (wire::LayerPhase::Waiting, 0),
        LayerState::Fetching(fetched) => (wire::LayerPhase::Fetching, *fetched),
        LayerState::Unpacking => (wire::LayerPhase::Unpacking, *size),
        LayerState::Done => (wire::LayerPhase::Done, *size),
        LayerState::Present => (wire::LayerPhase::Present, *size),
    };
    wire::LayerProgress {
        digest: digest.0.to_vec(),
        size: *size,
        fetched,
        phase: phase.into(),
    }
}

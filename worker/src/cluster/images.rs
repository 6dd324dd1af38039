//! What the leader knows about images, and the other nodes as their source.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use skep_image::{ImageError, Progress, Store, StoredImage};
use skep_proto::image::{Digest, Image};
use skep_proto::node::Role;
use skep_proto::wire;
use skep_proto::wire::dispatch_client::DispatchClient;
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::cluster::dial::Dial;
use crate::cluster::peers::Peers;
use crate::cluster::report::Outbox;

const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Images per query, so that it stays below the size limit of a message.
const PAGE: usize = 2000;

/// This node's access to the images of its cluster. Clones share it.
#[derive(Clone)]
pub struct ClusterImages {
    pub(crate) store: Store,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) dial: Dial,
    pub(crate) leader: watch::Receiver<Option<SocketAddr>>,
}

impl std::fmt::Debug for ClusterImages {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterImages").finish_non_exhaustive()
    }
}

/// An image that the cluster needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NeededImage {
    /// Its digest.
    pub digest: Digest,
    /// A service that uses it, if only the cluster has the image.
    pub service: Option<String>,
    /// Whether this node has one of the two copies that the cluster keeps for that service, or one that a rollback needs.
    pub is_kept: bool,
}

impl ClusterImages {
    /// Connects to the leader, if one is known and responds.
    pub async fn leader_channel(&self) -> Option<Channel> {
        let leader = (*self.leader.borrow())?;
        (self.dial)(leader, Some(Role::Manager)).await.ok()
    }

    async fn client(&self) -> Option<DispatchClient<Channel>> {
        self.leader_channel().await.map(DispatchClient::new)
    }

    /// Returns those of this node's images that the cluster needs, or `None` if the leader does not respond.
    pub async fn needed(&self, images: &[Digest]) -> Option<Vec<NeededImage>> {
        let mut needed = Vec::new();
        for page in images.chunks(PAGE) {
            let described = page.iter().map(|digest| wire::ImageCandidate {
                digest: digest.0.to_vec(),
                names: self.store.names_of(digest),
                ..Default::default()
            });
            let images = described.collect();
            let call = async {
                let mut client = self.client().await?;
                client
                    .needed_images(wire::ImageCandidates { images })
                    .await
                    .ok()
            };
            for image in timeout(QUERY_TIMEOUT, call)
                .await
                .ok()??
                .into_inner()
                .images
            {
                needed.push(NeededImage {
                    digest: skep_proto::wire::digest(&image.digest, "digest").ok()?,
                    service: Some(image.service).filter(|it| !it.is_empty()),
                    is_kept: image.kept,
                });
            }
        }
        Some(needed)
    }

    /// Returns the cluster's image of a familiar name; `None` also if the leader does not respond, or is too old.
    pub async fn named(&self, name: &str) -> Option<Image> {
        let request = wire::HoldersRequest {
            image: Vec::new(),
            name: name.to_owned(),
        };
        let call = async { self.client().await?.holders(request).await.ok() };
        let named = timeout(QUERY_TIMEOUT, call).await.ok()??.into_inner().named;
        named?.try_into().ok()
    }

    /// Fetches an image from the nodes that have it, and reports that this node has it too.
    ///
    /// # Errors
    /// Says why no node can send it, or why it cannot be stored.
    pub async fn fetch(
        &self,
        image: Digest,
        progress: &Progress,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let peers = Peers::new(Arc::clone(&self.dial), self.leader.clone());
        let fetched = self.store.fetch_telling(&peers, image, progress).await?;
        self.report();
        Ok(fetched)
    }

    /// Tells managers which images are here now.
    pub(crate) fn report(&self) {
        let images = self.store.images();
        self.outbox
            .images(images.iter().map(|it| it.digest).collect());
    }
}

//! Serves the blobs of this node's images to other nodes.

use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt};
use skep_image::{Progress, Store};
use skep_proto::image::Digest;
use skep_proto::node::Role;
use skep_proto::wire;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::cluster::images::ClusterImages;
use crate::cluster::members::Members;

/// Size of one chunk in bytes.
const CHUNK: usize = 256 << 10;
/// Maximum number of concurrent chunk reads for other nodes. Each takes a blocking thread that the daemon needs too; if
/// the disk hangs, some 450 remain free.
const MAX_READS: usize = 64;
/// Maximum number of digests per request.
const MAX_DIGESTS: usize = 1000;

/// Serves the store's blobs to other nodes of the cluster.
#[derive(Clone, Debug)]
pub struct BlobServer {
    store: Store,
    members: Members,
    reads: Arc<Semaphore>,
    cluster: Option<ClusterImages>,
}

impl BlobServer {
    /// Creates a server for `store` that admits only `members`.
    pub fn new(store: Store, members: Members) -> Self {
        Self {
            store,
            members,
            reads: Arc::new(Semaphore::new(MAX_READS)),
            cluster: None,
        }
    }

    /// Lets managers have images copied to this node.
    pub(crate) fn copying_from(mut self, cluster: ClusterImages) -> Self {
        self.cluster = Some(cluster);
        self
    }
}

#[tonic::async_trait]
impl wire::blobs_server::Blobs for BlobServer {
    async fn fetch(
        &self,
        request: Request<wire::FetchRequest>,
    ) -> Result<Response<BoxStream<'static, Result<wire::BlobChunk, Status>>>, Status> {
        self.members.admit(&request).await?;
        let request = request.into_inner();
        let digest = parse_digest(&request.digest)?;
        if !self.store.has_blob(&digest) {
            return Err(Status::not_found(format!(
                "this node does not have blob {digest}"
            )));
        }
        let given = BlobReader {
            store: self.store.clone(),
            reads: Arc::clone(&self.reads),
            digest,
            offset: request.offset,
            begun: false,
        };
        Ok(Response::new(
            stream::try_unfold(given, BlobReader::next).boxed(),
        ))
    }

    async fn held(
        &self,
        request: Request<wire::HeldRequest>,
    ) -> Result<Response<wire::HeldAnswer>, Status> {
        self.members.admit(&request).await?;
        let digests = request.into_inner().digests;
        if digests.len() > MAX_DIGESTS {
            return Err(Status::invalid_argument(
                "more than 1000 digests in one request",
            ));
        }
        let digests: Vec<Digest> = digests
            .iter()
            .map(|bytes| parse_digest(bytes))
            .collect::<Result<_, _>>()?;
        let store = self.store.clone();
        let look = move || -> Vec<wire::HeldBlob> {
            let held = digests.iter().filter_map(|digest| {
                let (_, size) = store.open_blob(digest).ok()?;
                let digest = digest.0.to_vec();
                Some(wire::HeldBlob { digest, size })
            });
            held.collect()
        };
        let blobs = skep_runtime::blocking::spawn(look).await;
        let blobs = blobs.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        Ok(Response::new(wire::HeldAnswer { blobs }))
    }

    async fn copy_image(
        &self,
        request: Request<wire::CopyImageRequest>,
    ) -> Result<Response<wire::CopyImageAnswer>, Status> {
        self.members.admit(&request).await?;
        let is_manager = skep_proto::channel::caller(&request)?.role == Role::Manager;
        let Some(cluster) = self.cluster.as_ref().filter(|_| is_manager) else {
            return Err(Status::permission_denied(
                "only a manager can have an image copied",
            ));
        };
        let image = parse_digest(&request.into_inner().image)?;
        let fetched = cluster.fetch(image, &Progress::default()).await;
        fetched.map_err(|error| Status::aborted(skep_proto::error::with_causes(&error)))?;
        Ok(Response::new(wire::CopyImageAnswer {}))
    }
}

fn parse_digest(bytes: &[u8]) -> Result<Digest, Status> {
    wire::digest(bytes, "digest").map_err(|error| Status::invalid_argument(error.to_string()))
}

/// A blob being streamed to another node. Chunks are read on demand, so stalled clients hold neither a thread nor a
/// file, however many there are.
struct BlobReader {
    store: Store,
    reads: Arc<Semaphore>,
    digest: Digest,
    /// Offset of the next chunk.
    offset: u64,
    begun: bool,
}

impl BlobReader {
    async fn next(mut self) -> Result<Option<(wire::BlobChunk, Self)>, Status> {
        let turn = Arc::clone(&self.reads).acquire_owned().await;
        let (store, digest, offset) = (self.store.clone(), self.digest, self.offset);
        let read = skep_runtime::blocking::spawn(move || {
            // Hold the permit until the read returns, even if the client is gone.
            let _turn = turn;
            read(&store, &digest, offset)
        });
        let read = read.await;
        let read = read.map_err(|_| Status::unavailable("the daemon is shutting down"))?;
        let (part, size) = read.map_err(|error| Status::internal(error.to_string()))?;
        if part.is_empty() && self.begun {
            return Ok(None);
        }
        let length = u64::try_from(part.len()).unwrap_or(u64::MAX);
        self.offset = offset.saturating_add(length);
        let chunk = wire::BlobChunk {
            bytes: Bytes::from(part),
            size: if self.begun { 0 } else { size },
        };
        self.begun = true;
        Ok(Some((chunk, self)))
    }
}

/// Reads a chunk of a blob and returns it with the blob's total size.
fn read(store: &Store, digest: &Digest, offset: u64) -> io::Result<(Vec<u8>, u64)> {
    let (mut file, size) = store.open_blob(digest).map_err(io::Error::other)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut part = Vec::with_capacity(CHUNK);
    let length = u64::try_from(CHUNK).unwrap_or(u64::MAX);
    file.take(length).read_to_end(&mut part)?;
    Ok((part, size))
}

#[cfg(test)]
mod tests;

//! Fetches an image from a peer or a registry. Layers download concurrently and are unpacked as they arrive.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use skep_fs::disk_space::HumanBytes;
use skep_proto::image::Digest;
use tokio::time::timeout;

use super::blob::{self, MAX_DOCUMENT};
use super::budget::LAYERS_PER_IMAGE;
use super::config::Document;
use super::error::{ImageError, malformed};
use super::files;
use super::gc::LeaseGuard;
use super::manifest::{self, LayerPart, Manifest, Part};
use super::progress::{LayerState, Progress};
use super::retry::{self, RetryBudget};
use super::slots::DownloadSlot;
use super::store::{Store, StoredImage};
use super::stream_unpack::StreamingUnpack;

/// How long to wait for a cancelled download to release its layer lock.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes of a blob, in order.
pub type BlobStream = BoxStream<'static, io::Result<Bytes>>;

/// A part of an image. Registries serve manifests and indexes separately from blobs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ContentRef {
    /// A manifest or an index.
    Manifest(Digest),
    /// A configuration or a layer.
    Blob(Digest),
}

impl ContentRef {
    /// Returns the digest of its content.
    pub fn digest(self) -> Digest {
        match self {
            Self::Manifest(digest) | Self::Blob(digest) => digest,
        }
    }
}

/// Where content comes from: another node, or a registry.
pub trait Source: Send + Sync {
    /// Streams a part of `image`, starting at `offset`. The caller verifies the data, so it may be wrong or truncated.
    /// `PermissionDenied` and `InvalidInput` errors are permanent; `NotFound` and `HostUnreachable` mean that no source
    /// has it at present. None of these is retried here.
    fn blob(
        &self,
        image: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>>;
}

impl Store {
    /// Fetches the missing parts of an image. Concurrent calls share one download, and an interrupted fetch resumes on
    /// the next call.
    pub async fn fetch(
        &self,
        source: &dyn Source,
        image: Digest,
    ) -> Result<Arc<StoredImage>, ImageError> {
        self.fetch_telling(source, image, &Progress::default())
            .await
    }

    /// Like [`Store::fetch`], but reports the progress of each layer.
    pub async fn fetch_telling(
        &self,
        source: &dyn Source,
        image: Digest,
        progress: &Progress,
    ) -> Result<Arc<StoredImage>, ImageError> {
        if let Some(held) = self.image(&image) {
            let (store, checked) = (self.clone(), Arc::clone(&held));
            if blocking("check an image", move || store.check_parts(&checked)).await? {
                return Ok(held);
            }
        }
        let _guard = self.locks().take(image).await;
        if let Some(held) = self.image(&image) {
            return Ok(held);
        }
        let fetched = self.fetch_parts(source, image, progress).await;
        if fetched.is_ok() {
            let store = self.clone();
            blocking("mark a copy", move || {
                store.note_replaceable(&image);
                Ok(())
            })
            .await?;
        }
        fetched.map_err(|error| {
            self.or_full(error, || match self.announced(&image) {
                Some(size) => format!(
                    "image {image} ({} to fetch, more unpacked)",
                    HumanBytes(size)
                ),
                None => format!("image {image}"),
            })
        })
    }

    /// Returns an image's download size, once its manifest is stored.
    fn announced(&self, image: &Digest) -> Option<u64> {
        let mut document = self.document(image).ok()?;
        if manifest::is_index(&document).ok()? {
            let index = manifest::read_index("the index", &document).ok()?;
            let chosen = manifest::choose(&image.to_string(), &index).ok()?;
            document = self.document(&manifest::digest_of(chosen).ok()?).ok()?;
        }
        Some(Manifest::read(&document).ok()?.size())
    }

    async fn fetch_parts(
        &self,
        source: &dyn Source,
        image: Digest,
        progress: &Progress,
    ) -> Result<Arc<StoredImage>, ImageError> {
        let store = self.clone();
        let lease = blocking("save a lease", move || Ok(store.lease(image))).await?;
        let mut lease = claim(lease, move |lease| lease.documents(&[image])).await?;
        let whole = ContentRef::Manifest(image);
        let mut document = self.fetch_document(source, image, whole).await?;
        if manifest::is_index(&document)? {
            let index = manifest::read_index("the index", &document)?;
            let chosen = manifest::part(manifest::choose(&image.to_string(), &index)?)?;
            lease = claim(lease, move |lease| lease.documents(&[chosen.digest])).await?;
            let wanted = ContentRef::Manifest(chosen.digest);
            document = self.fetch_document(source, image, wanted).await?;
            chosen.expect_size("the manifest", &document)?;
            if manifest::is_index(&document)? {
                let what = format!("the index {image}");
                return Err(malformed(
                    &what,
                    "it refers to another index for this platform",
                ));
            }
        }
        let manifest = Manifest::read(&document)?;
        let config = manifest.config.digest;
        lease = claim(lease, move |lease| lease.documents(&[config])).await?;
        let wanted = ContentRef::Blob(config);
        let config = self.fetch_document(source, image, wanted).await?;
        manifest.config.expect_size("the configuration", &config)?;
        let layers = manifest.with_config(&Document::read(&config)?)?;
        // Two layers of one image may be the same.
        let mut once: Vec<LayerPart> = Vec::new();
        for layer in layers {
            if !once.contains(&layer) {
                once.push(layer);
            }
        }
        let parts = once.clone();
        lease = claim(lease, move |lease| lease.layers(&parts)).await?;
        for layer in &once {
            progress.known(layer.blob);
        }
        let fetching = once.clone().into_iter();
        let fetching = fetching.map(|layer| self.fetch_layer(source, image, layer, progress));
        let fetched = stream::iter(fetching)
            .buffer_unordered(LAYERS_PER_IMAGE)
            .try_collect::<()>()
            .await;
        if fetched.as_ref().is_err_and(ImageError::is_full) {
            self.forget_partial(&once).await;
        }
        fetched?;
        let store = self.clone();
        blocking("commit an image", move || {
            let held = store.seal(image)?;
            lease.settle().map(|()| held)
        })
        .await
    }

    /// Deletes partial downloads, which on a full disk would block all other writes until the next fetch.
    async fn forget_partial(&self, layers: &[LayerPart]) {
        for layer in layers {
            // A cancelled download releases its lock quickly; a concurrent fetch of the same layer is left alone.
            let digest = layer.blob.digest;
            let Ok(_guard) = timeout(RELEASE_TIMEOUT, self.locks().take(digest)).await else {
                continue;
            };
            let path = self.partial_path(&digest);
            match files::change_name(&path, std::fs::remove_file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(blob = %digest, %error, "cannot remove a partial layer from the full disk");
                }
                _ => {}
            }
        }
    }

    async fn fetch_document(
        &self,
        source: &dyn Source,
        image: Digest,
        content: ContentRef,
    ) -> Result<Vec<u8>, ImageError> {
        let digest = content.digest();
        if self.has_blob(&digest) {
            let store = self.clone();
            return blocking("read a blob", move || store.document(&digest)).await;
        }
        let (mut bytes, mut budget) = (Vec::new(), RetryBudget::new());
        while let Err(error) = read_document(source, image, content, &mut bytes).await {
            wait_to_retry(digest, &mut budget, error).await?;
            bytes.clear();
        }
        blob::expect(
            &format!("the fetched {digest}"),
            digest,
            blob::digest_of(&bytes),
        )?;
        let store = self.clone();
        blocking("store a blob", move || store.put(&bytes).map(|_| bytes)).await
    }

    async fn fetch_layer(
        &self,
        source: &dyn Source,
        image: Digest,
        layer: LayerPart,
        progress: &Progress,
    ) -> Result<(), ImageError> {
        loop {
            let state = self.fetch_in_turn(source, image, layer, progress).await?;
            progress.set(layer.blob.digest, state);
            if state != LayerState::Waiting {
                return Ok(());
            }
        }
    }

    /// Fetches a layer until it is complete or must yield its download slot, in which case it is waiting again.
    async fn fetch_in_turn(
        &self,
        source: &dyn Source,
        image: Digest,
        layer: LayerPart,
        progress: &Progress,
    ) -> Result<LayerState, ImageError> {
        let guard = self.locks().take(layer.blob.digest).await;
        // Take the slot after the lock, so that a slot holder never waits for a task that needs a slot.
        let mut turn = self.turns().next().await;
        let (store, blob) = (self.clone(), layer.blob.digest);
        if self.has_blob(&blob) {
            let unpack = move || {
                let _guard = guard;
                store.unpack_layer(&blob, &layer.diff_id)
            };
            blocking("unpack a layer", unpack).await?;
            return Ok(LayerState::Present);
        }
        let mut sink = StreamingUnpack::start(store, layer, guard).await?;
        let mut budget = RetryBudget::new();
        loop {
            let before = sink.offset();
            match download_once(source, image, layer.blob, &mut sink, &mut turn, progress).await {
                Ok(()) | Err(TransferStop::Here) => break,
                Err(TransferStop::Over) => return Ok(LayerState::Waiting),
                Err(TransferStop::There(error)) => {
                    // Any progress resets the retry budget.
                    if sink.offset() > before {
                        budget = RetryBudget::new();
                    }
                    wait_to_retry(blob, &mut budget, error).await?;
                }
            }
        }
        progress.set(blob, LayerState::Unpacking);
        sink.finish().await?;
        Ok(LayerState::Done)
    }
}

/// Adds parts to the lease of a fetch.
async fn claim(
    lease: LeaseGuard,
    more: impl FnOnce(&LeaseGuard) -> Result<(), ImageError> + Send + 'static,
) -> Result<LeaseGuard, ImageError> {
    blocking("save a lease", move || more(&lease).map(|()| lease)).await
}

/// Why a transfer stopped.
enum TransferStop {
    /// The source failed; a retry may help.
    There(io::Error),
    /// The store failed; `finish` returns the error.
    Here,
    /// No failure: the download yields to another layer.
    Over,
}

async fn download_once(
    source: &dyn Source,
    image: Digest,
    blob: Part,
    unpack: &mut StreamingUnpack,
    turn: &mut DownloadSlot<'_>,
    progress: &Progress,
) -> Result<(), TransferStop> {
    if unpack.offset() == blob.size {
        return Ok(());
    }
    let wanted = ContentRef::Blob(blob.digest);
    let response = source.blob(image, wanted, unpack.offset()).await;
    let mut stream = response.map_err(TransferStop::There)?;
    while let Some(chunk) = stream.next().await {
        let chunk = chunk.map_err(TransferStop::There)?;
        unpack.add(chunk).await.map_err(|()| TransferStop::Here)?;
        progress.set(blob.digest, LayerState::Fetching(unpack.offset()));
        if unpack.offset() < blob.size && turn.is_over(unpack.offset(), Instant::now()) {
            return Err(TransferStop::Over);
        }
    }
    if unpack.offset() < blob.size {
        return Err(TransferStop::There(io::ErrorKind::UnexpectedEof.into()));
    }
    Ok(())
}

async fn read_document(
    source: &dyn Source,
    image: Digest,
    content: ContentRef,
    bytes: &mut Vec<u8>,
) -> Result<(), io::Error> {
    let mut stream = source.blob(image, content, 0).await?;
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk?);
        if u64::try_from(bytes.len()).is_ok_and(|length| length > MAX_DOCUMENT) {
            return Err(io::Error::other("it is larger than 8 MiB"));
        }
    }
    Ok(())
}

/// Waits before the next attempt, or gives up.
async fn wait_to_retry(
    digest: Digest,
    budget: &mut RetryBudget,
    source: io::Error,
) -> Result<(), ImageError> {
    if !budget.wait_to_retry(retry::again(&source)).await {
        let what = digest.to_string();
        return Err(ImageError::Fetch { what, source });
    }
    tracing::debug!(blob = %digest, error = %source, "retrying blob download");
    Ok(())
}

/// Runs blocking store work on the blocking thread pool.
pub(super) async fn blocking<T: Send + 'static>(
    act: &'static str,
    work: impl FnOnce() -> Result<T, ImageError> + Send + 'static,
) -> Result<T, ImageError> {
    tokio::task::spawn_blocking(work)
        .await
        .unwrap_or(Err(ImageError::Ending { act }))
}

//! Pushes an image: its blobs, then its manifest. Plain layers are compressed; nothing else is
//! converted.

use std::collections::BTreeMap;

use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{self, TryStreamExt};
use reqwest::StatusCode;
use reqwest::header::CONTENT_TYPE;
use skep_proto::image::Digest;

use super::super::blob::digest_of;
use super::super::error::ImageError;
use super::super::manifest::Part;
use super::super::outgoing::{Outgoing, OutgoingBlob, OutgoingDocument};
use super::Registries;
use super::auth::RegistryAuth;
use super::error::RegistryError;
use super::request::{accept, bounded};
use super::resolve::{MANIFESTS, MAX_RESPONSE};
use super::session::{Session, with_retries};
use super::upload::{UploadState, Uploads};
use crate::reference::Reference;

/// Blobs that one push uploads at a time, as in Docker.
const PARALLEL_UPLOADS: usize = 5;

/// What a tag refers to after a push.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pushed {
    /// The digest of the manifest or index.
    pub digest: Digest,
    /// Its length in bytes.
    pub size: u64,
    /// The image has an index, but only the manifest for this node's platform was pushed.
    pub without_index: bool,
}

impl Registries {
    /// Pushes an image to the tag of `target`. Succeeds once the registry has accepted the manifest.
    ///
    /// # Errors
    /// The error names the cause and the next step. Blobs that were uploaded are skipped by the next push.
    pub fn push<'a>(
        &'a self,
        image: &'a Outgoing,
        target: &'a Reference,
        auth: Option<&'a RegistryAuth>,
        progress: &'a Uploads,
    ) -> BoxFuture<'a, Result<Pushed, RegistryError>> {
        let push = async move {
            let session = with_retries(|| Session::open(self, target, auth).boxed()).await?;
            let compressed = session.put_blobs(image, progress).await?;
            let manifest = image.manifest.with_layers(&compressed).map_err(local)?;
            session.put_tag(image, &manifest).await
        };
        push.map(move |result| result.map_err(|error| with_push_hint(error, auth.is_some())))
            .boxed()
    }
}

/// Replaces the advice for a denied pull, which is about services.
fn with_push_hint(mut error: RegistryError, has_login: bool) -> RegistryError {
    if let RegistryError::Refused {
        registry, way_out, ..
    } = &mut error
    {
        *way_out = match has_login {
            true => format!(
                "the credentials have expired or may not write to this repository; check its name, or log in again \
                 with: skep login {registry}"
            ),
            false => format!("log in with: skep login {registry}"),
        };
    }
    error
}

fn local(error: ImageError) -> RegistryError {
    RegistryError::Local(skep_proto::error::with_causes(&error))
}

impl Session<'_> {
    /// Returns what the plain layers have become.
    async fn put_blobs(
        &self,
        image: &Outgoing,
        progress: &Uploads,
    ) -> Result<BTreeMap<Digest, Part>, RegistryError> {
        // Only layers are shown.
        let hidden = Uploads::default();
        let mut uploads = Vec::new();
        for layer in &image.layers {
            progress.set(layer.stored, layer.size, UploadState::Waiting);
            uploads.push(self.put_part(image, layer, progress).boxed());
        }
        uploads.push(self.put_part(image, &image.config, &hidden).boxed());
        let (mut running, mut compressed) = (stream::FuturesUnordered::new(), BTreeMap::new());
        for upload in uploads {
            if running.len() == PARALLEL_UPLOADS {
                compressed.extend(running.try_next().await?.flatten());
            }
            running.push(upload);
        }
        while let Some(ended) = running.try_next().await? {
            compressed.extend(ended);
        }
        Ok(compressed)
    }

    /// If it compresses the blob, it returns the stored digest with what was sent.
    async fn put_part(
        &self,
        image: &Outgoing,
        blob: &OutgoingBlob,
        progress: &Uploads,
    ) -> Result<Option<(Digest, Part)>, RegistryError> {
        if !blob.is_plain {
            return self.put_blob(blob, progress).await.map(|()| None);
        }
        if let Some(known) = blob.gzip {
            let path = format!("blobs/{}", known.digest);
            if with_retries(|| self.has(&path).boxed()).await? {
                progress.set(blob.stored, known.size, UploadState::Present);
                return Ok(Some((blob.stored, known)));
            }
        }
        let compressed = image.store.gzip(blob).await.map_err(local)?;
        self.put_blob(&compressed, progress).await?;
        let (digest, size) = (compressed.digest, compressed.size);
        Ok(Some((blob.stored, Part { digest, size })))
    }

    /// This node has only one manifest of an index, so the index can be pushed only if the repository has the others.
    async fn put_tag(
        &self,
        image: &Outgoing,
        manifest: &OutgoingDocument,
    ) -> Result<Pushed, RegistryError> {
        let mut tagged = manifest;
        if let Some((index, others)) = &image.index
            && self.has_manifests(others).await?
        {
            let digest = tagged.digest.to_string();
            with_retries(|| self.put_manifest(manifest, &digest).boxed()).await?;
            tagged = index;
        }
        let tag = &self.context.image.tag;
        // Reading may be denied to whoever may push, so only an unclear response is followed by a check.
        if with_retries(|| self.put_manifest(tagged, tag).boxed()).await? != StatusCode::CREATED {
            with_retries(|| self.verify(tagged.digest).boxed()).await?;
        }
        Ok(Pushed {
            digest: tagged.digest,
            size: tagged.bytes.len() as u64,
            without_index: image.index.is_some() && tagged.digest == manifest.digest,
        })
    }

    async fn has_manifests(&self, digests: &[Digest]) -> Result<bool, RegistryError> {
        for digest in digests {
            let path = format!("manifests/{digest}");
            if !with_retries(|| self.has(&path).boxed()).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn put_manifest(
        &self,
        document: &OutgoingDocument,
        reference: &str,
    ) -> Result<StatusCode, RegistryError> {
        let url = self.url(&format!("manifests/{reference}"));
        let request = || {
            let request = self
                .client
                .put(&url)
                .header(CONTENT_TYPE, &document.media_type);
            request.body(document.bytes.clone())
        };
        let response = self.send(None, &request).await?;
        let stored = response.headers().get("docker-content-digest");
        let stored = stored.and_then(|it| it.to_str().ok()?.parse::<Digest>().ok());
        if let Some(stored) = stored.filter(|it| *it != document.digest) {
            let sent = document.digest;
            return Err(self.wrong(&format!("it has stored the manifest {sent} as {stored}")));
        }
        Ok(response.status())
    }

    /// Checks what the registry serves under the tag.
    async fn verify(&self, expected: Digest) -> Result<(), RegistryError> {
        let url = self.url(&format!("manifests/{}", self.context.image.tag));
        let request = || self.client.get(&url).headers(accept(MANIFESTS));
        let response = match self.send(None, &request).await {
            Err(RegistryError::Absent { .. }) => {
                return Err(self.wrong("it accepted the manifest, but does not serve the tag"));
            }
            other => other?,
        };
        let bytes = bounded(response, MAX_RESPONSE).await;
        let found = digest_of(&bytes.map_err(|it| it.into_error(&self.context, MAX_RESPONSE))?);
        if found == expected {
            return Ok(());
        }
        Err(self.wrong(&format!(
            "the tag refers to {found}, not to {expected}; the registry has changed the manifest, or another push has \
             replaced it"
        )))
    }
}

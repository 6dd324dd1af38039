//! Opens the parts of an image for a push, and finds the repositories that may have them already.

use std::fs::{self, File};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use skep_proto::image::Digest;

use super::error::{ImageError, malformed};
use super::manifest::{self, INDEX_TYPES, MANIFEST_TYPE, Manifest};
use super::registry::Reference;
use super::store::{Store, StoredImage};

/// Maximum number of repositories that a blob is to be mounted from. Each costs a request and a token.
const MAX_SOURCES: usize = 3;

/// An image that is ready to be pushed. Its blobs are open, so removing the image does not disturb the push.
#[derive(Debug)]
pub struct Outgoing {
    pub(super) manifest: OutgoingDocument,
    /// The index that the image was pulled by, with the digests of its other manifests.
    pub(super) index: Option<(OutgoingDocument, Vec<Digest>)>,
    pub(super) config: OutgoingBlob,
    /// Without duplicates.
    pub(super) layers: Vec<OutgoingBlob>,
}

/// A manifest or an index.
#[derive(Debug)]
pub(super) struct OutgoingDocument {
    pub(super) digest: Digest,
    pub(super) media_type: String,
    pub(super) bytes: Bytes,
}

#[derive(Debug)]
pub(super) struct OutgoingBlob {
    pub(super) digest: Digest,
    pub(super) size: u64,
    pub(super) file: Arc<File>,
    /// Other repositories of the registry that may have it, the most likely first.
    pub(super) sources: Vec<String>,
}

impl Store {
    /// Prepares an image for a push to `target`. Blocks.
    pub fn outgoing(
        &self,
        image: &StoredImage,
        target: &Reference,
    ) -> Result<Outgoing, ImageError> {
        let (own, index) = match image.documents.as_slice() {
            [index, own, _config] => (*own, Some(*index)),
            _ => (image.digest, None),
        };
        let manifest = self.outgoing_document(own, MANIFEST_TYPE)?;
        let parts = Manifest::read(&manifest.bytes)?;
        let neighbours = self.images_in_registry(target);
        let open = |digest: Digest| {
            let (file, size) = self.open_blob(&digest)?;
            Ok::<_, ImageError>(OutgoingBlob {
                digest,
                size,
                file: Arc::new(file),
                sources: sources(&neighbours, digest),
            })
        };
        let mut layers: Vec<OutgoingBlob> = Vec::new();
        for layer in &parts.layers {
            if !layers.iter().any(|it| it.digest == layer.digest) {
                layers.push(open(layer.digest)?);
            }
        }
        Ok(Outgoing {
            manifest,
            index: index.map(|it| self.outgoing_index(it, own)).transpose()?,
            config: open(parts.config.digest)?,
            layers,
        })
    }

    fn outgoing_document(
        &self,
        digest: Digest,
        default_type: &str,
    ) -> Result<OutgoingDocument, ImageError> {
        let bytes = self.document(&digest)?;
        let fields: Value =
            serde_json::from_slice(&bytes).map_err(|error| malformed("the manifest", error))?;
        let named = fields["mediaType"].as_str().filter(|it| !it.is_empty());
        Ok(OutgoingDocument {
            digest,
            media_type: named.unwrap_or(default_type).to_owned(),
            bytes: bytes.into(),
        })
    }

    fn outgoing_index(
        &self,
        digest: Digest,
        own: Digest,
    ) -> Result<(OutgoingDocument, Vec<Digest>), ImageError> {
        let document = self.outgoing_document(digest, INDEX_TYPES[0])?;
        let index = manifest::read_index("the index", &document.bytes)?;
        let entries = index.manifests().iter().map(manifest::digest_of);
        let mut others = entries.collect::<Result<Vec<_>, _>>()?;
        others.retain(|it| *it != own);
        Ok((document, others))
    }

    /// Returns the images that belong to other repositories of the target's registry: first those that were pulled from
    /// one, then those that are named after one, which may have been pushed.
    fn images_in_registry(&self, target: &Reference) -> Vec<(String, Arc<StoredImage>)> {
        let pulled = self.images().into_iter().filter_map(|image| {
            let from = fs::read_to_string(self.pull_path(&image.digest)).ok()?;
            Some((from, image.digest))
        });
        let in_registry = |(name, digest): (String, Digest)| {
            let name = Reference::parse(&name).ok()?;
            let fits = name.registry == target.registry && name.repository != target.repository;
            fits.then_some(name.repository).zip(self.image(&digest))
        };
        pulled.chain(self.names()).filter_map(in_registry).collect()
    }
}

fn sources(images: &[(String, Arc<StoredImage>)], blob: Digest) -> Vec<String> {
    let mut found = Vec::new();
    for (repository, image) in images {
        let has = image.documents.contains(&blob) || image.parts.iter().any(|it| it.0 == blob);
        if has && found.len() < MAX_SOURCES && !found.contains(repository) {
            found.push(repository.clone());
        }
    }
    found
}

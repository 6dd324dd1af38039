//! Opens the parts of an image for a push, and finds the repositories that may have them already.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use skep_proto::image::Digest;

use super::blob::digest_of;
use super::error::{ImageError, malformed};
use super::manifest::{self, INDEX_TYPES, MANIFEST_TYPE, Manifest, Part};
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
    pub(super) store: Store,
}

/// A manifest or an index.
#[derive(Clone, Debug)]
pub(super) struct OutgoingDocument {
    pub(super) digest: Digest,
    pub(super) media_type: String,
    pub(super) bytes: Bytes,
}

#[derive(Clone, Debug)]
pub(super) struct OutgoingBlob {
    pub(super) digest: Digest,
    /// Its digest in the store, by which its progress is shown.
    pub(super) stored: Digest,
    /// Whether it is a plain layer that is to be compressed.
    pub(super) is_plain: bool,
    /// What compressing it gave before.
    pub(super) gzip: Option<Part>,
    pub(super) size: u64,
    pub(super) file: Arc<File>,
    /// Other repositories of the registry that may have it, the most likely first.
    pub(super) sources: Vec<String>,
}

impl OutgoingDocument {
    /// Returns this manifest with compressed layers in place of the plain ones that have these digests.
    pub(super) fn with_layers(
        &self,
        compressed: &BTreeMap<Digest, Part>,
    ) -> Result<Self, ImageError> {
        if compressed.is_empty() {
            return Ok(self.clone());
        }
        let mut fields: Value = serde_json::from_slice(&self.bytes)
            .map_err(|error| malformed("the manifest", error))?;
        let layers = fields.get_mut("layers").and_then(Value::as_array_mut);
        for layer in layers.into_iter().flatten() {
            let digest = layer["digest"]
                .as_str()
                .and_then(|it| it.parse::<Digest>().ok());
            if let Some(part) = digest.and_then(|it| compressed.get(&it)) {
                layer["digest"] = part.digest.to_string().into();
                layer["size"] = part.size.into();
                layer["mediaType"] = match self.media_type == MANIFEST_TYPE {
                    true => "application/vnd.oci.image.layer.v1.tar+gzip".into(),
                    false => "application/vnd.docker.image.rootfs.diff.tar.gzip".into(),
                };
            }
        }
        let bytes = fields.to_string().into_bytes();
        Ok(Self {
            digest: digest_of(&bytes),
            media_type: self.media_type.clone(),
            bytes: bytes.into(),
        })
    }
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
        let open = |digest: Digest, is_plain: bool| {
            let (file, size) = self.open_blob(&digest)?;
            Ok::<_, ImageError>(OutgoingBlob {
                digest,
                stored: digest,
                is_plain,
                gzip: is_plain.then(|| self.known_gzip(&digest)).flatten(),
                size,
                file: Arc::new(file),
                sources: sources(&neighbours, digest),
            })
        };
        let may_change = !self.keeps_digest(image);
        let mut layers: Vec<OutgoingBlob> = Vec::new();
        for layer in &parts.layers {
            if !layers.iter().any(|it| it.digest == layer.digest) {
                let is_plain = may_change && self.compression(&layer.digest).is_empty();
                layers.push(open(layer.digest, is_plain)?);
            }
        }
        Ok(Outgoing {
            manifest,
            index: index.map(|it| self.outgoing_index(it, own)).transpose()?,
            config: open(parts.config.digest, false)?,
            layers,
            store: self.clone(),
        })
    }

    /// Returns whether an image is pushed as it is, because a registry or an index knows it by its digest.
    fn keeps_digest(&self, image: &StoredImage) -> bool {
        image.documents.len() > 2 || self.was_pulled(&image.digest)
    }

    /// Returns the digest that an image has in a registry, if a push has compressed its layers. Blocks.
    pub fn pushed_digest(&self, image: &StoredImage) -> Option<Digest> {
        let plain = image.parts.iter().filter(|(blob, diff_id)| blob == diff_id);
        let compressed = plain.map(|(blob, _)| Some((*blob, self.known_gzip(blob)?)));
        let compressed = compressed.collect::<Option<BTreeMap<_, _>>>()?;
        if compressed.is_empty() || self.keeps_digest(image) {
            return None;
        }
        let manifest = self.outgoing_document(image.digest, MANIFEST_TYPE).ok()?;
        Some(manifest.with_layers(&compressed).ok()?.digest)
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

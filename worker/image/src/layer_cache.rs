//! Keeps layers that belong to no image: those that a caller holds, and the results of build steps by their cache key.
//!
//! `cached/HEX` names the layer of one key, and its modification time is the last use. It is written once the layer is
//! durable, and is not synced: a lost or damaged record is a cache miss.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use skep_proto::image::Digest;

use super::error::{ImageError, IoContext, malformed};
use super::gc::Collected;
use super::manifest::{LayerPart, Part};
use super::store::{Store, entries};
use crate::files::remove_file;
use crate::roots::Layer;

const VERSION: u32 = 1;

/// The result of a build step.
#[derive(Clone, Debug)]
pub struct CachedLayer {
    /// `None` if the step changed no file.
    pub layer: Option<Layer>,
    /// When the step ran, in seconds since 1970.
    pub created: i64,
}

/// A layer of the build cache.
#[derive(Clone, Copy, Debug)]
pub struct CacheEntry {
    /// The digest of its uncompressed stream.
    pub diff_id: Digest,
    /// The size of its blob.
    pub bytes: u64,
    /// Whether an image has it.
    pub shared: bool,
    /// Its last use.
    pub used: SystemTime,
}

/// Content of `cached/HEX`.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Record {
    version: u32,
    created: i64,
    /// Blob, its size, and diff id.
    layer: Option<(String, u64, String)>,
}

impl Record {
    fn part(&self) -> Option<LayerPart> {
        let (digest, size, diff_id) = self.layer.as_ref()?;
        let (digest, size) = (digest.parse().ok()?, *size);
        Some(LayerPart {
            blob: Part { digest, size },
            diff_id: diff_id.parse().ok()?,
        })
    }

    fn is_valid(&self) -> bool {
        self.version == VERSION && self.layer.is_some() == self.part().is_some()
    }
}

impl Store {
    fn cached_path(&self, key: &Digest) -> PathBuf {
        self.root().join("cached").join(key.hex())
    }

    pub(super) fn find_cached_layers(&self) -> Result<(), ImageError> {
        for path in entries(&self.root().join("cached"))? {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let key = format!("sha256:{name}").parse::<Digest>().ok();
            let record = serde_json::from_slice(&fs::read(&path).unwrap_or_default()).ok();
            let Some((key, record)) = key.zip(record.filter(Record::is_valid)) else {
                remove_file(&path)?;
                continue;
            };
            let cached = (record.part(), record.created);
            self.keep().layers.cached.insert(key, cached);
        }
        Ok(())
    }

    /// Returns what was cached for `key`, if it is still complete. Blocks.
    pub fn cached_layer(&self, key: &Digest) -> Option<CachedLayer> {
        let mut keep = self.keep();
        let (part, created) = *keep.layers.cached.get(key)?;
        self.discard_truncated(part.as_slice());
        // An earlier release does not know the records, and collects their layers.
        if part.is_some_and(|it| !self.has_blob(&it.blob.digest) || !self.has_layer(&it.diff_id)) {
            return None;
        }
        // If this fails, the record only looks older.
        let record = fs::File::open(self.cached_path(key));
        let _ = record.and_then(|it| it.set_modified(SystemTime::now()));
        let layer = part.map(|part| keep.layers.hold(part, None));
        Some(CachedLayer { layer, created })
    }

    /// Keeps the result of a step under `key` until it is pruned, also across restarts. Blocks.
    pub fn cache_layer(&self, key: Digest, result: &CachedLayer) -> Result<(), ImageError> {
        let part = result.layer.as_ref().map(|layer| layer.0.part);
        let texts = |it: LayerPart| {
            let blob = it.blob.digest.to_string();
            (blob, it.blob.size, it.diff_id.to_string())
        };
        let record = Record {
            version: VERSION,
            created: result.created,
            layer: part.map(texts),
        };
        let bytes = serde_json::to_vec(&record).map_err(|error| malformed("a record", error))?;
        let (path, mut keep) = (self.cached_path(&key), self.keep());
        fs::write(&path, bytes).doing("write", &path)?;
        keep.layers.cached.insert(key, (part, result.created));
        Ok(())
    }

    fn layers_of_images(&self) -> BTreeSet<Digest> {
        let images = self.images();
        let parts = images.iter().flat_map(|image| &image.parts);
        parts.map(|(_, diff_id)| *diff_id).collect()
    }

    /// Forgets the cached steps with those of these layers that no image has.
    pub(super) fn uncache(&self, layers: &BTreeSet<Digest>) -> Result<(), ImageError> {
        let unused = layers - &self.layers_of_images();
        let mut keep = self.keep();
        for (key, (part, _)) in keep.layers.cached.clone() {
            if part.is_some_and(|part| unused.contains(&part.diff_id)) {
                remove_file(&self.cached_path(&key))?;
                keep.layers.cached.remove(&key);
            }
        }
        Ok(())
    }

    /// Returns each cached layer once. Blocks.
    pub fn cache_entries(&self) -> Vec<CacheEntry> {
        let (shared, cached) = (self.layers_of_images(), self.keep().layers.cached.clone());
        let mut found = BTreeMap::new();
        for (key, part) in cached.iter().filter_map(|(key, it)| Some((key, it.0?))) {
            let used = fs::metadata(self.cached_path(key)).and_then(|about| about.modified());
            let used = used.unwrap_or(SystemTime::UNIX_EPOCH);
            let entry = found.entry(part.diff_id).or_insert(CacheEntry {
                diff_id: part.diff_id,
                bytes: part.blob.size,
                shared: shared.contains(&part.diff_id),
                used,
            });
            entry.used = entry.used.max(used);
        }
        found.into_values().collect()
    }

    /// Forgets the cached steps that were last used before `before`, and removes their layers. Unless `all` is set, it
    /// keeps those that take no space, because an image has their layer or they have none. Blocks.
    pub fn prune_cached_layers(
        &self,
        all: bool,
        before: SystemTime,
    ) -> Result<Collected, ImageError> {
        let shared = self.layers_of_images();
        {
            let mut keep = self.keep();
            for (key, (part, _)) in keep.layers.cached.clone() {
                let path = self.cached_path(&key);
                let used = fs::metadata(&path).and_then(|about| about.modified());
                let takes_space = part.is_some_and(|it| !shared.contains(&it.diff_id));
                if (all || takes_space) && !used.is_ok_and(|used| used > before) {
                    remove_file(&path)?;
                    keep.layers.cached.remove(&key);
                }
            }
        }
        self.collect()
    }
}

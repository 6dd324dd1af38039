//! Image inspection, history and disk usage in Docker's formats.

use serde_json::{Value, json};
use skep_proto::image::Digest;

use super::config::Document;
use super::error::{ImageError, malformed};
use super::manifest::{self, Manifest};
use super::store::{Store, StoredImage};

/// One entry of an image's build history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Creation time as recorded in the image; empty if missing.
    pub created: String,
    /// The command that created it.
    pub created_by: String,
    /// The author's comment.
    pub comment: String,
    /// Download size of its layer in bytes; 0 for a step without a layer.
    pub size: u64,
}

/// Disk usage of the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct DiskUse {
    /// Number of complete images.
    pub images: usize,
    /// Number of those that tasks use.
    pub active: usize,
    /// Bytes of all blobs.
    pub bytes: u64,
    /// Bytes of the blobs that belong only to unused images.
    pub reclaimable: u64,
}

impl Store {
    /// Returns an image in the format of Docker's `image inspect`.
    pub fn inspect(&self, stored: &StoredImage) -> Result<Value, ImageError> {
        let (config, _) = self.config_of(stored)?;
        let mut config: Value = serde_json::from_slice(&config)
            .map_err(|error| malformed("the configuration", error))?;
        let mut take = |name: &str| config.get_mut(name).map_or(Value::Null, Value::take);
        Ok(json!({
            "Id": stored.digest.to_string(),
            "RepoTags": self.names_of(&stored.digest),
            "RepoDigests": repo_digests(&self.names_of(&stored.digest), self.pushed_digest(stored).unwrap_or(stored.digest)),
            "Parent": take("parent").as_str().unwrap_or_default(),
            "Comment": take("comment").as_str().unwrap_or_default(),
            "Container": take("container").as_str().unwrap_or_default(),
            "ContainerConfig": take("container_config"),
            "Created": take("created"),
            "Author": take("author"),
            "Architecture": take("architecture"),
            "Variant": take("variant"),
            "Os": take("os"),
            "Size": stored.size,
            "Config": take("config"),
            "RootFS": {
                "Type": "layers",
                "Layers": stored.parts.iter().map(|(_, id)| id.to_string()).collect::<Vec<_>>(),
            },
        }))
    }

    /// Returns an image's build history, newest step first.
    pub fn history(&self, stored: &StoredImage) -> Result<Vec<Step>, ImageError> {
        let (config, layers) = self.config_of(stored)?;
        let config: Value = serde_json::from_slice(&config)
            .map_err(|error| malformed("the configuration", error))?;
        let mut sizes = layers.layers.iter().map(|layer| layer.size);
        let empty = Vec::new();
        let written = config
            .get("history")
            .and_then(Value::as_array)
            .unwrap_or(&empty);
        let text = |step: &Value, name: &str| {
            step.get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        let mut steps: Vec<Step> = Vec::new();
        for step in written {
            let layerless = step.get("empty_layer").and_then(Value::as_bool) == Some(true);
            steps.push(Step {
                created: text(step, "created"),
                created_by: text(step, "created_by"),
                comment: text(step, "comment"),
                size: if layerless {
                    0
                } else {
                    sizes.next().unwrap_or(0)
                },
            });
        }
        // Layers without a history entry.
        steps.extend(sizes.map(|size| Step {
            created: text(&config, "created"),
            created_by: String::new(),
            comment: text(&config, "comment"),
            size,
        }));
        steps.reverse();
        Ok(steps)
    }

    /// Returns `(created, os, architecture)` from the image's configuration.
    pub fn origin(&self, stored: &StoredImage) -> Result<(String, String, String), ImageError> {
        let (config, _) = self.config_of(stored)?;
        let config: Value = serde_json::from_slice(&config)
            .map_err(|error| malformed("the configuration", error))?;
        let text = |name: &str| {
            config
                .get(name)
                .and_then(Value::as_str)
                .unwrap_or_default()
                .to_owned()
        };
        Ok((text("created"), text("os"), text("architecture")))
    }

    /// Returns the disk usage of the store.
    pub fn disk_use(&self) -> Result<DiskUse, ImageError> {
        let (mut all, mut used) = (std::collections::BTreeMap::new(), Vec::new());
        let mut about = DiskUse::default();
        for held in self.images() {
            about.images += 1;
            let active = self.in_use(&held.digest);
            about.active += usize::from(active);
            let blobs = held
                .documents
                .iter()
                .chain(held.parts.iter().map(|(blob, _)| blob));
            for blob in blobs {
                let (_, size) = self.open_blob(blob)?;
                all.insert(*blob, size);
                if active {
                    used.push(*blob);
                }
            }
        }
        about.bytes = all.values().sum();
        for blob in used {
            all.remove(&blob);
        }
        about.reclaimable = all.values().sum();
        Ok(about)
    }

    /// An image's configuration, and its manifest.
    fn config_of(&self, stored: &StoredImage) -> Result<(Vec<u8>, Manifest), ImageError> {
        let mut bytes = self.document(&stored.digest)?;
        if manifest::is_index(&bytes)? {
            bytes = self.document(&self.stored_entry(stored.digest, &bytes)?)?;
        }
        let manifest = Manifest::read(&bytes)?;
        let config = self.document(&manifest.config.digest)?;
        // Check that it parses as a configuration before it is shown.
        Document::read(&config)?;
        Ok((config, manifest))
    }
}

/// `NAME@DIGEST` for each name without its tag.
fn repo_digests(names: &[String], digest: Digest) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    for name in names {
        let path = match name.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => path,
            _ => name,
        };
        let one = format!("{path}@{digest}");
        if !found.contains(&one) {
            found.push(one);
        }
    }
    found
}

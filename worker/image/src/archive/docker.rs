//! Archives that `docker save` wrote: `manifest.json`, a configuration and tar files of layers.

use std::collections::BTreeSet;

use serde::Deserialize;
use skep_proto::image::{Digest, familiar};

use super::{Archive, FoundImage};
use crate::config::{self, Document};
use crate::error::{ImageError, malformed};
use crate::manifest::Manifest;
use crate::store::Store;

const MANIFEST: &str = "manifest.json";

/// Maximum number of images per archive, and of layers per image.
const MAX_PARTS: usize = 1000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Item {
    config: String,
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Vec<String>,
}

fn read(archive: &Archive) -> Result<Vec<Item>, ImageError> {
    let items: Vec<Item> = serde_json::from_slice(&archive.document(MANIFEST)?)
        .map_err(|error| malformed(MANIFEST, error))?;
    if items.is_empty() {
        return Err(ImageError::NoManifest);
    }
    if items.len() > MAX_PARTS || items.iter().any(|item| item.layers.len() > MAX_PARTS) {
        return Err(malformed(
            MANIFEST,
            "it lists more than 1000 images or layers",
        ));
    }
    Ok(items)
}

/// Imports all images of the archive. Their manifests are generated here, deterministically.
pub(super) fn load(store: &Store, archive: &Archive) -> Result<Vec<FoundImage>, ImageError> {
    let items = read(archive)?;
    items
        .iter()
        .map(|item| load_item(store, archive, item))
        .collect()
}

/// Imports the images that the archive's index omits. When images are saved by id, Docker lists only one of them in the
/// index (moby#51389).
pub(super) fn load_others(
    store: &Store,
    archive: &Archive,
    found: &mut Vec<FoundImage>,
) -> Result<(), ImageError> {
    let mut known = BTreeSet::new();
    for image in found.iter() {
        let manifest = Manifest::read(&store.document(&image.manifest)?)?;
        known.insert(manifest.config.digest);
    }
    // An archive with only the index is valid, so an unreadable `manifest.json` is ignored.
    for item in read(archive).unwrap_or_default() {
        if digest_in(&item.config).is_none_or(|config| known.contains(&config)) {
            continue;
        }
        // Other tools also list images for other platforms, and entries that are not images.
        let document = archive.document(&item.config);
        let document = document.and_then(|bytes| Document::read(&bytes));
        if document.is_ok_and(|document| document.architecture == config::architecture()) {
            found.push(load_item(store, archive, &item)?);
        }
    }
    Ok(())
}

fn load_item(store: &Store, archive: &Archive, item: &Item) -> Result<FoundImage, ImageError> {
    let config = archive.adopt(store, &item.config, digest_in(&item.config))?;
    let layers = item.layers.iter();
    let layers = layers.map(|layer| archive.adopt(store, layer, None));
    let manifest = Manifest {
        config,
        layers: layers.collect::<Result<_, _>>()?,
    };
    Ok(FoundImage {
        names: names(item),
        manifest: store.put(&manifest.write(|part| store.compression(&part.digest))?)?,
    })
}

/// Names that the archive gives to the image with this configuration.
pub(super) fn names_of(archive: &Archive, config: &Digest) -> Result<Vec<String>, ImageError> {
    let items = read(archive)?;
    let item = items
        .iter()
        .find(|item| item.config.contains(&config.hex()));
    Ok(item.map(names).unwrap_or_default())
}

fn names(item: &Item) -> Vec<String> {
    item.repo_tags
        .iter()
        .flatten()
        .map(|name| familiar(name))
        .collect()
}

/// Returns the digest in a configuration's file name: `HEX.json` or `blobs/sha256/HEX`.
fn digest_in(path: &str) -> Option<Digest> {
    let name = path.rsplit('/').next()?;
    let hex = name.trim_suffix(".json");
    format!("sha256:{hex}").parse().ok()
}

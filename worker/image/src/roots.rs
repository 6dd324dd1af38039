//! What a garbage collection keeps besides complete images.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use serde::{Deserialize, Serialize};
use skep_proto::image::Digest;

use crate::manifest::LayerPart;

/// Garbage collection roots other than complete images.
#[derive(Debug, Default)]
pub(super) struct GcRoots {
    /// Parts of running and recently interrupted fetches, by image.
    pub(super) leases: BTreeMap<Digest, Lease>,
    /// Number of archives being loaded. What they write is not referenced yet.
    pub(super) loading: usize,
    /// A collection was requested during a load.
    pub(super) wanted: bool,
    /// The built-in image.
    pub(super) built_in: Option<Digest>,
    /// Which task uses which image.
    pub(super) uses: BTreeMap<String, Digest>,
    /// Images that an operation is about to name.
    pub(super) image_leases: ImageLeases,
    /// Layers that belong to no image yet.
    pub(super) layers: LayerRoots,
    /// Images that have lost a part.
    pub(super) damaged: BTreeMap<Digest, Damage>,
    /// The files of names that could not be read when the store was opened.
    pub(super) damaged_names: Vec<PathBuf>,
}

/// Parts that a fetch needs, as stored in `leases/HEX`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) version: u32,
    pub(super) blobs: BTreeSet<String>,
    pub(super) layers: BTreeSet<String>,
    /// Each running fetch holds a clone, so it can release the lease without a lock.
    #[serde(skip)]
    pub(super) held: Arc<()>,
}

impl Lease {
    pub(super) fn is_held(&self) -> bool {
        Arc::strong_count(&self.held) > 1
    }
}

/// The leased images, each with the handle that holds it.
#[derive(Debug, Default)]
pub(super) struct ImageLeases(pub(super) Vec<(Digest, Weak<()>)>);

impl ImageLeases {
    pub(super) fn contains(&self, digest: &Digest) -> bool {
        let mut all = self.0.iter();
        all.any(|(image, holder)| image == digest && holder.strong_count() > 0)
    }
}

/// Why an image is damaged, and the parts that may be its own.
#[derive(Debug)]
pub(super) struct Damage {
    pub(super) reason: String,
    pub(super) blobs: BTreeSet<String>,
    pub(super) layers: BTreeSet<String>,
}

/// A layer in the store. It is not collected while this value or a clone exists, whether or not an image has it.
#[derive(Clone, Debug)]
pub struct Layer(pub(super) Arc<HeldLayer>);

#[derive(Debug)]
pub(super) struct HeldLayer {
    pub(super) part: LayerPart,
    /// The implied directories of the image whose top layer this is.
    pub(super) implied: Option<Digest>,
}

impl Layer {
    /// Returns the digest of its uncompressed stream.
    pub fn diff_id(&self) -> Digest {
        self.0.part.diff_id
    }
}

/// The layers that a caller holds, and the cached results of build steps.
#[derive(Debug, Default)]
pub(super) struct LayerRoots {
    held: Vec<Weak<HeldLayer>>,
    /// Layer and creation time by key.
    pub(super) cached: BTreeMap<Digest, (Option<LayerPart>, i64)>,
}

impl LayerRoots {
    pub(super) fn hold(&mut self, part: LayerPart, implied: Option<Digest>) -> Layer {
        let layer = Arc::new(HeldLayer { part, implied });
        self.held.retain(|it| it.strong_count() > 0);
        self.held.push(Arc::downgrade(&layer));
        Layer(layer)
    }

    /// Adds the names of the blobs and layers to keep.
    pub(super) fn add_to(&self, blobs: &mut BTreeSet<String>, layers: &mut BTreeSet<String>) {
        let held: Vec<_> = self.held.iter().filter_map(Weak::upgrade).collect();
        layers.extend(held.iter().filter_map(|it| Some(it.implied?.hex())));
        let cached = self.cached.values().filter_map(|(part, _)| *part);
        for part in held.iter().map(|it| it.part).chain(cached) {
            blobs.insert(part.blob.digest.hex());
            layers.insert(part.diff_id.hex());
        }
    }
}

//! Image manifests: the configuration and layers of an image.

use oci_spec::image::{Descriptor, ImageIndex, ImageManifest};
use serde::de::IgnoredAny;
use serde_json::json;
use skep_proto::image::Digest;
use skep_proto::spec::Platform;

use super::config::{self, Document};
use super::error::{ImageError, malformed};
use super::variant;

pub(super) const MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";
const CONFIG_TYPE: &str = "application/vnd.oci.image.config.v1+json";
const LAYER_TYPE: &str = "application/vnd.oci.image.layer.v1.tar";

/// Media types of indexes, OCI's first.
pub(super) const INDEX_TYPES: [&str; 2] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
/// Media types of single-image manifests.
const IMAGE_TYPES: [&str; 2] = [
    MANIFEST_TYPE,
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// Maximum number of layers per image: overlayfs allows 500, Docker 127.
const MAX_LAYERS: usize = 127;

/// A blob with its length.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Part {
    pub(super) digest: Digest,
    pub(super) size: u64,
}

impl Part {
    /// Fails if the document's length differs from its descriptor's.
    pub(super) fn expect_size(&self, what: &str, document: &[u8]) -> Result<(), ImageError> {
        let found = u64::try_from(document.len()).unwrap_or(u64::MAX);
        if found == self.size {
            return Ok(());
        }
        Err(ImageError::WrongSize {
            what: format!("{what} {}", self.digest),
            expected: self.size,
            found,
        })
    }
}

/// A parsed manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Manifest {
    pub(super) config: Part,
    /// Lowest layer first.
    pub(super) layers: Vec<Part>,
}

/// A layer blob with the digest of its uncompressed stream.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LayerPart {
    pub(super) blob: Part,
    pub(super) diff_id: Digest,
}

/// Returns the digest and size in a descriptor.
pub(super) fn part(descriptor: &Descriptor) -> Result<Part, ImageError> {
    let digest = descriptor
        .digest()
        .to_string()
        .parse()
        .map_err(|error| malformed("the manifest", error))?;
    Ok(Part {
        digest,
        size: descriptor.size(),
    })
}

impl Manifest {
    /// Parses an OCI or Docker image manifest.
    pub(super) fn read(bytes: &[u8]) -> Result<Self, ImageError> {
        let manifest = ImageManifest::from_reader(bytes)
            .map_err(|error| malformed("the manifest", detailed(&error)))?;
        if manifest.layers().len() > MAX_LAYERS {
            let reason = format!("it has more than {MAX_LAYERS} layers");
            return Err(malformed("the manifest", reason));
        }
        Ok(Self {
            config: part(manifest.config())?,
            layers: manifest
                .layers()
                .iter()
                .map(part)
                .collect::<Result<_, _>>()?,
        })
    }

    /// Serializes the manifest deterministically. `compression` returns the suffix of a layer's media type.
    pub(super) fn write(
        &self,
        compression: impl Fn(&Part) -> &'static str,
    ) -> Result<Vec<u8>, ImageError> {
        let descriptor = |kind: String, part: &Part| {
            json!({
                "mediaType": kind,
                "digest": part.digest.to_string(),
                "size": part.size,
            })
        };
        let layers: Vec<_> = self
            .layers
            .iter()
            .map(|layer| descriptor(format!("{LAYER_TYPE}{}", compression(layer)), layer))
            .collect();
        let document = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": descriptor(CONFIG_TYPE.to_owned(), &self.config),
            "layers": layers,
        });
        serde_json::to_vec(&document).map_err(|error| malformed("the manifest", error))
    }

    /// Pairs the layers with their diff ids.
    pub(super) fn with_config(&self, config: &Document) -> Result<Vec<LayerPart>, ImageError> {
        let diff_ids = config.diff_ids()?;
        if diff_ids.len() != self.layers.len() {
            let (names, layers) = (diff_ids.len(), self.layers.len());
            let reason = format!("its configuration lists {names} layers, but it has {layers}");
            return Err(malformed("the manifest", reason));
        }
        let layers = self.layers.iter().zip(diff_ids);
        Ok(layers
            .map(|(blob, diff_id)| LayerPart {
                blob: *blob,
                diff_id,
            })
            .collect())
    }

    /// Returns the total bytes of configuration and layers.
    pub(super) fn size(&self) -> u64 {
        self.layers.iter().fold(self.config.size, |sum, layer| {
            sum.saturating_add(layer.size)
        })
    }
}

/// Parses an index, which lists manifests or other indexes.
pub(super) fn read_index(what: &str, bytes: &[u8]) -> Result<ImageIndex, ImageError> {
    ImageIndex::from_reader(bytes).map_err(|error| malformed(what, detailed(&error)))
}

/// Returns whether a document is an index rather than a manifest. Media types are often missing, so the fields decide.
/// A document with the fields of both, or with a contradicting media type, is rejected: another client could run a
/// different image under the same digest (CVE-2021-41190).
pub(super) fn is_index(bytes: &[u8]) -> Result<bool, ImageError> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Shape {
        media_type: Option<String>,
        manifests: Option<IgnoredAny>,
        config: Option<IgnoredAny>,
        layers: Option<IgnoredAny>,
        fs_layers: Option<IgnoredAny>,
    }
    let wrong = |reason: &str| malformed("the manifest", reason);
    let shape: Shape =
        serde_json::from_slice(bytes).map_err(|error| malformed("the manifest", error))?;
    if shape.fs_layers.is_some() {
        let reason = "it is of Docker's schema 1, which has no digests of what it unpacks to: push the image again";
        return Err(wrong(reason));
    }
    let index = shape.manifests.is_some();
    if index && (shape.config.is_some() || shape.layers.is_some()) {
        return Err(wrong("it is an index and an image's manifest at once"));
    }
    let named = shape.media_type.unwrap_or_default();
    let other = match index {
        true => IMAGE_TYPES,
        false => INDEX_TYPES,
    };
    if other.contains(&named.as_str()) {
        let reason = format!("it says that it is {named}, and is not");
        return Err(wrong(&reason));
    }
    Ok(index)
}

/// Returns the entry of an index for this machine. Of several CPU variants it is the lowest, so that all nodes of one
/// architecture run the same content and can copy it from each other.
pub(super) fn choose<'a>(what: &str, index: &'a ImageIndex) -> Result<&'a Descriptor, ImageError> {
    choose_for(what, index, config::architecture(), variant::supported())
}

/// Returns the entries of an index for an architecture, whatever their variant.
pub(super) fn entries_for<'a>(
    index: &'a ImageIndex,
    architecture: &'a str,
) -> impl Iterator<Item = &'a Descriptor> {
    index.manifests().iter().filter(move |entry| {
        entry.platform().as_ref().is_some_and(|platform| {
            platform.os().to_string() == "linux"
                && platform.architecture().to_string() == architecture
        })
    })
}

pub(super) fn choose_for<'a>(
    what: &str,
    index: &'a ImageIndex,
    here: &'static str,
    supported: u32,
) -> Result<&'a Descriptor, ImageError> {
    let ranked = entries_for(index, here).filter_map(|entry| {
        let name = entry.platform().as_ref()?.variant().as_deref();
        match variant::level(here, name.unwrap_or_default()) {
            Some(level) => (level <= supported).then_some((level, entry)),
            // It may run, so it is the last resort.
            None => Some((u32::MAX, entry)),
        }
    });
    let lowest = ranked.min_by_key(|(level, _)| *level);
    let entries = index.manifests();
    let unnamed = || entries.iter().find(|entry| entry.platform().is_none());
    let found = lowest.map(|(_, entry)| entry).or_else(unnamed);
    found.ok_or_else(|| {
        let platforms: Vec<String> = entries
            .iter()
            .filter_map(|entry| entry.platform().as_ref())
            .map(|platform| {
                let variant = platform.variant().as_ref().map(|name| format!("/{name}"));
                let (os, architecture) = (platform.os(), platform.architecture());
                format!("{os}/{architecture}{}", variant.unwrap_or_default())
            })
            .collect();
        ImageError::NoPlatform {
            what: what.to_owned(),
            architecture: here,
            found: if platforms.is_empty() {
                "nothing".to_owned()
            } else {
                platforms.join(", ")
            },
        }
    })
}

/// Returns the distinct platforms of an index, omitting `unknown`, which marks attachments such as attestations.
pub(super) fn platforms(index: &ImageIndex) -> Vec<Platform> {
    let mut found: Vec<Platform> = Vec::new();
    let named = index.manifests().iter();
    for platform in named.filter_map(|entry| entry.platform().as_ref()) {
        let platform = Platform {
            os: platform.os().to_string(),
            arch: platform.architecture().to_string(),
        };
        if platform.os != "unknown" && !found.contains(&platform) {
            found.push(platform);
        }
    }
    found
}

/// Returns a descriptor's digest as a `Digest`.
pub(super) fn digest_of(descriptor: &Descriptor) -> Result<Digest, ImageError> {
    part(descriptor).map(|part| part.digest)
}

fn detailed(error: &dyn std::error::Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

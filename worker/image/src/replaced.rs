//! Finds the builds that newer ones have replaced, so that they can be removed when the disk fills.
//!
//! `replaced/HEX` marks an image that has lost a name to another one, or that is only a copy. A build that never had a name
//! has no such file, because its user may know it by its ID.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use skep_proto::image::Digest;

use super::error::ImageError;
use super::store::Store;

/// The builder writes it into the history of an image.
const BUILDER_FIELD: &str = "skep.cache_key";

impl Store {
    pub(super) fn replaced_path(&self, digest: &Digest) -> PathBuf {
        self.root().join("replaced").join(digest.hex())
    }

    pub(super) fn note_replaceable(&self, digest: &Digest) {
        // If this is lost, the image is only kept.
        if let Err(error) = fs::write(self.replaced_path(digest), "") {
            tracing::debug!(image.digest = %digest, %error, "cannot mark an image as replaceable");
        }
    }

    /// Returns the replaced builds that have no name and no container, the oldest first. Blocks.
    pub fn replaced_builds(&self) -> Vec<Digest> {
        let modified = |path: PathBuf| fs::metadata(path).and_then(|file| file.modified()).ok();
        let mut found = BTreeSet::new();
        for digest in self.images().iter().map(|image| image.digest) {
            if let Some(at) = modified(self.replaced_path(&digest))
                && self.names_of(&digest).is_empty()
                && !self.in_use(&digest)
                // A user has just pulled it.
                && modified(self.pull_path(&digest)) <= Some(SystemTime::now())
                && self.is_build(&digest)
            {
                found.insert((at, digest));
            }
        }
        found.into_iter().map(|(_, digest)| digest).collect()
    }

    fn is_build(&self, digest: &Digest) -> bool {
        self.open_image(digest).is_ok_and(|(config, _)| {
            let history = config.get("history").and_then(|history| history.as_array());
            history
                .into_iter()
                .flatten()
                .any(|step| step.get(BUILDER_FIELD).is_some())
        })
    }

    /// Removes an unused image without a name, and the cached steps that would keep its layers. Returns whether it did. Blocks.
    ///
    /// # Errors
    /// Fails if its files cannot be removed.
    pub fn prune_build(&self, digest: &Digest) -> Result<bool, ImageError> {
        let image = self.image(digest);
        let Some((image, _)) = image.zip(self.prune_image(digest, false)?) else {
            return Ok(false);
        };
        self.uncache(&image.parts.iter().map(|(_, layer)| *layer).collect())?;
        self.collect()?;
        Ok(true)
    }
}

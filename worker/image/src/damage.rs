//! Images that have lost a part. Such an image is not offered, but keeps its names and its other parts until it is repaired
//! or a user removes it.

use std::collections::BTreeSet;

use skep_proto::image::Digest;

use super::error::ImageError;
use super::store::{Store, StoredImage, entries};
use crate::roots::{Damage, GcRoots};

impl Store {
    /// Stops offering an image.
    pub(super) fn mark_damaged(
        &self,
        keep: &mut GcRoots,
        digest: Digest,
        reason: String,
    ) -> Result<(), ImageError> {
        tracing::warn!(image.digest = %digest, reason, "an image is damaged");
        let (blobs, layers) = match self.read_documents(digest) {
            Ok(found) => {
                let blobs = found.layers.iter().map(|it| &it.blob.digest);
                let layers = found.layers.iter().map(|it| it.diff_id.hex());
                (
                    blobs.chain(&found.digests).map(Digest::hex).collect(),
                    layers.collect(),
                )
            }
            // The list of its parts is what is lost.
            Err(_) => (self.names_in("blobs/sha256")?, self.names_in("layers")?),
        };
        keep.damaged.insert(
            digest,
            Damage {
                reason,
                blobs,
                layers,
            },
        );
        self.forget_image(&digest);
        Ok(())
    }

    fn names_in(&self, directory: &str) -> Result<BTreeSet<String>, ImageError> {
        let paths = entries(&self.root().join(directory))?;
        let names = paths.iter().filter_map(|path| path.file_name()?.to_str());
        Ok(names.map(str::to_owned).collect())
    }

    /// Returns whether an image is still stored with all its parts. One that has lost a part becomes damaged. Blocks.
    ///
    /// # Errors
    /// Fails if the store cannot be listed.
    pub fn check_parts(&self, image: &StoredImage) -> Result<bool, ImageError> {
        let mut keep = self.keep();
        if self.image(&image.digest).is_none() {
            return Ok(false);
        }
        let blobs = image.parts.iter().map(|it| &it.0).chain(&image.documents);
        let mut paths = blobs
            .map(|it| self.blob_path(it))
            .chain(image.layers.iter().cloned());
        let Some(missing) = paths.find(|it| matches!(it.try_exists(), Ok(false))) else {
            return Ok(true);
        };
        let reason = format!("{} is missing", missing.display());
        self.mark_damaged(&mut keep, image.digest, reason)?;
        Ok(false)
    }

    /// Returns the damaged images. Blocks.
    pub fn damaged_images(&self) -> Vec<Digest> {
        self.keep().damaged.keys().copied().collect()
    }

    /// Describes the damage of an image, if any, with the way to repair or remove it. Blocks.
    pub fn damage_of(&self, digest: &Digest) -> Option<String> {
        let reason = self.keep().damaged.get(digest)?.reason.clone();
        let names = self.names_of(digest).into_iter();
        let names: String = names.map(|name| format!(" ({name})")).collect();
        Some(format!(
            "image {digest}{names} is damaged: {reason}; restore the file in {} and restart the daemon, pull, load or \
             build the image again, or remove it with: skep image rm {:.12}",
            self.root().display(),
            digest.hex()
        ))
    }

    /// Describes each damaged image and name, with the way to repair or remove it. Blocks.
    pub fn damage(&self) -> Vec<String> {
        let names = self.keep().unreadable_names();
        let names = names.iter().map(|path| {
            format!(
                "the image name in {} is damaged, so images without a name are not pruned; restore the file and restart \
                 the daemon, or remove the file",
                path.display()
            )
        });
        let images = self.damaged_images().into_iter();
        images
            .filter_map(|it| self.damage_of(&it))
            .chain(names)
            .collect()
    }
}

//! Chooses the manifest of an image for a platform. Pure.

use skep_proto::image::Digest;
use skep_proto::spec::Platform;

use super::error::ImageError;
use super::manifest;
use super::platform::ImagePlatform;
use super::registry::Resolved;

impl ImagePlatform {
    /// Returns the digest to fetch for this platform. For another than the node's it is a manifest's, because a stored
    /// index always stands for the node's own platform.
    ///
    /// # Errors
    /// Names the platforms that the image has, if this is not among them.
    pub fn select(&self, resolved: &Resolved) -> Result<Digest, ImageError> {
        let lacking = || {
            let found = resolved
                .platforms
                .iter()
                .map(|it| format!("{}/{}", it.os, it.arch));
            let found = found.collect::<Vec<_>>().join(", ");
            let platform = self.to_string();
            ImageError::OtherPlatform { platform, found }
        };
        let fits = |it: &Platform| it.fits("linux", self.architecture());
        let is_unspecified = resolved.platforms.is_empty() && self.is_own();
        if !is_unspecified && !resolved.platforms.iter().any(fits) {
            return Err(lacking());
        }
        if self.is_own() || !manifest::is_index(&resolved.document)? {
            return Ok(resolved.digest);
        }
        let index = manifest::read_index("the index", &resolved.document)?;
        let found = manifest::entries_for(&index, self.architecture()).find(|entry| {
            let variant = entry
                .platform()
                .as_ref()
                .and_then(|it| it.variant().as_deref());
            Self::new(self.architecture(), variant.unwrap_or_default()) == *self
        });
        manifest::digest_of(found.ok_or_else(lacking)?)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::platform::architecture;

    #[test]
    fn another_platform_is_fetched_by_its_manifest() {
        let entry = |byte: u8, architecture: &str, variant: &str| {
            json!({
                "mediaType": manifest::MANIFEST_TYPE, "digest": Digest([byte; 32]).to_string(), "size": 1,
                "platform": { "os": "linux", "architecture": architecture, "variant": variant },
            })
        };
        let entries = [
            entry(1, architecture(), ""),
            entry(2, "arm", "v6"),
            entry(3, "arm", "v7"),
        ];
        let document = json!({ "schemaVersion": 2, "manifests": entries })
            .to_string()
            .into_bytes();
        let resolved = Resolved {
            digest: Digest([9; 32]),
            platforms: manifest::platforms(&manifest::read_index("it", &document).unwrap()),
            document,
        };
        for (text, expected) in [
            ("linux", Some(9)),
            ("arm", Some(3)),
            ("linux/arm/v5", None),
            ("s390x", None),
        ] {
            let selected = text.parse::<ImagePlatform>().unwrap().select(&resolved);
            assert_eq!(selected.ok(), expected.map(|it| Digest([it; 32])), "{text}");
        }
    }
}

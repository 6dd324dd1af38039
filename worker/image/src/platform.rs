//! The platforms of images.

use std::fmt;
use std::str::FromStr;

#[cfg(feature = "store")]
use skep_proto::{image::Digest, spec::Platform};

#[cfg(feature = "store")]
use super::{error::ImageError, manifest, registry::Resolved};

/// The architectures for which Linux images are published.
const ARCHITECTURES: &str =
    "amd64 arm64 arm 386 loong64 mips mipsle mips64 mips64le ppc64 ppc64le riscv64 s390x";

/// The processor that a Linux image is for, in a normal form. The default is this node's.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ImagePlatform {
    architecture: String,
    variant: String,
}

impl Default for ImagePlatform {
    fn default() -> Self {
        Self::new(architecture(), "")
    }
}

impl ImagePlatform {
    fn new(architecture: &str, variant: &str) -> Self {
        let (architecture, variant) = match (architecture, variant) {
            ("amd64" | "x86_64" | "x86-64", "" | "v1") => ("amd64", ""),
            ("arm64" | "aarch64", "" | "v8") => ("arm64", ""),
            ("arm" | "armhf", "") => ("arm", "v7"),
            ("armel", "") => ("arm", "v6"),
            ("i386" | "i686", "") => ("386", ""),
            other => other,
        };
        Self {
            architecture: architecture.to_owned(),
            variant: variant.to_owned(),
        }
    }

    /// Returns the platform of an image with these fields. One without an architecture counts as this node's, and so do
    /// the CPU variants of this node's architecture.
    pub fn of_image(architecture: &str, variant: &str) -> Self {
        let own = Self::default();
        match architecture.is_empty() || Self::new(architecture, "") == own {
            true => own,
            false => Self::new(architecture, variant),
        }
    }

    /// Parses a user's choice, of which an empty one is none.
    ///
    /// # Errors
    /// Returns a message for the user.
    pub fn chosen(text: &str) -> Result<Option<Self>, String> {
        (!text.is_empty()).then(|| text.parse()).transpose()
    }

    /// Returns whether it is this node's.
    pub fn is_own(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the architecture by its OCI name, such as `arm64`.
    pub fn architecture(&self) -> &str {
        &self.architecture
    }

    /// Returns the variant, such as `v7`; empty for the baseline.
    pub fn variant(&self) -> &str {
        &self.variant
    }

    /// Returns the digest to fetch for this platform. For another than the node's it is a manifest's, because a stored
    /// index always stands for the node's own platform.
    ///
    /// # Errors
    /// Names the platforms that the image has, if this is not among them.
    #[cfg(feature = "store")]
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
        let fits = |it: &Platform| it.fits("linux", &self.architecture);
        let is_unspecified = resolved.platforms.is_empty() && self.is_own();
        if !is_unspecified && !resolved.platforms.iter().any(fits) {
            return Err(lacking());
        }
        if self.is_own() || !manifest::is_index(&resolved.document)? {
            return Ok(resolved.digest);
        }
        let index = manifest::read_index("the index", &resolved.document)?;
        let found = manifest::entries_for(&index, &self.architecture).find(|entry| {
            let variant = entry
                .platform()
                .as_ref()
                .and_then(|it| it.variant().as_deref());
            Self::new(&self.architecture, variant.unwrap_or_default()) == *self
        });
        manifest::digest_of(found.ok_or_else(lacking)?)
    }
}

/// Parses `OS`, `ARCHITECTURE` or `OS/ARCHITECTURE[/VARIANT]`.
impl FromStr for ImagePlatform {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (lower, own) = (text.to_ascii_lowercase(), Self::default());
        let platform = match lower.split('/').collect::<Vec<_>>()[..] {
            ["linux"] => own.clone(),
            [name] | ["linux", name] => Self::new(name, ""),
            ["linux", name, variant] if variant.chars().all(|c| c.is_ascii_alphanumeric()) => {
                Self::new(name, variant)
            }
            _ => Self::new("", ""),
        };
        if !ARCHITECTURES
            .split(' ')
            .any(|it| it == platform.architecture)
        {
            return Err(format!(
                "invalid platform \"{text}\": expected one such as linux/amd64, linux/arm64 or linux/arm/v7"
            ));
        }
        if platform.architecture == own.architecture && platform != own {
            return Err(format!(
                "platform {text} is not supported on this node: it stores images for {own} without a CPU variant"
            ));
        }
        Ok(platform)
    }
}

impl fmt::Display for ImagePlatform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.variant.is_empty() { "" } else { "/" };
        write!(f, "linux/{}{slash}{}", self.architecture, self.variant)
    }
}

/// Returns this machine's architecture under its OCI name.
pub(super) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn platforms_have_one_form() {
        let own = ImagePlatform::default().to_string();
        for (text, expected) in [
            ("Linux/x86_64", "linux/amd64"),
            ("linux", &own),
            ("aarch64", "linux/arm64"),
            ("linux/arm64/v8", "linux/arm64"),
            ("linux/arm", "linux/arm/v7"),
            ("linux/arm/v6", "linux/arm/v6"),
            (&format!("{own}/v3"), "platform linux/"),
            ("windows/amd64", "invalid platform"),
            ("foobar", "invalid platform"),
            ("linux/", "invalid platform"),
            ("linux/arm/v 7", "invalid platform"),
        ] {
            match text.parse::<ImagePlatform>() {
                Ok(platform) => assert_eq!(platform.to_string(), expected),
                Err(error) => assert!(error.starts_with(expected), "{error}"),
            }
        }
    }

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

//! The platforms of images.

use std::fmt;
use std::str::FromStr;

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
    pub(super) fn new(architecture: &str, variant: &str) -> Self {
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
}

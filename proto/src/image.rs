//! Names of images and digests of their content.

use std::fmt;
use std::str::FromStr;

use sha2::{Digest as _, Sha256};

use crate::ids::NodeId;

/// SHA-256 of a manifest or a blob, written `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(pub [u8; 32]);

/// Why a text is not a digest.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("\"{0}\" is not a digest: expected sha256: and 64 hexadecimal digits")]
pub struct DigestError(String);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", self.hex())
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Digest {
    /// Returns the digest of some bytes.
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// The 64 hexadecimal digits alone, as in file names.
    pub fn hex(&self) -> String {
        data_encoding::HEXLOWER.encode(&self.0)
    }
}

impl FromStr for Digest {
    type Err = DigestError;

    fn from_str(text: &str) -> Result<Self, DigestError> {
        text.strip_prefix("sha256:")
            .and_then(|hex| data_encoding::HEXLOWER.decode(hex.as_bytes()).ok())
            .and_then(|bytes| bytes.try_into().ok())
            .map(Self)
            .ok_or_else(|| DigestError(text.to_owned()))
    }
}

/// An image as a spec names it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ImageRef {
    /// Familiar name with its tag, such as `nginx:1.25` or `skep/hello:latest`.
    pub name: String,
    /// Digest of the manifest that actually runs. A manager resolves it once, when a service is created or updated.
    pub digest: Option<Digest>,
}

impl fmt::Display for ImageRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        self.digest.map_or(Ok(()), |digest| write!(f, "@{digest}"))
    }
}

/// Name of the image that every node has built in.
pub const BUILT_IN: &str = "skep/hello:latest";

/// A cluster-wide image name, as proposed by `image load` and `image import`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Image {
    /// Name with its tag.
    pub name: String,
    /// Digest of the manifest.
    pub digest: Digest,
    /// Bytes of manifest, configuration and layers together.
    pub size: u64,
    /// The worker that created the name, in which case the registry takes precedence. `None` if the image was loaded on
    /// a manager.
    pub named_by: Option<NodeId>,
}

/// The registry for image names without one.
pub const DEFAULT_REGISTRY: &str = "docker.io";
/// The host that serves [`DEFAULT_REGISTRY`].
pub const DEFAULT_HOST: &str = "registry-1.docker.io";

/// Splits an image name into its registry, as configuration files name it, and the rest. As in Docker, the first part
/// is a host if it has a dot, a colon or a capital letter, or is `localhost`.
pub fn split_registry(name: &str) -> (&str, &str) {
    match name.split_once('/') {
        Some((host, rest)) if is_host(host) => (normal_registry(host), rest),
        _ => (DEFAULT_REGISTRY, name),
    }
}

/// The name that configuration files use for a registry's host.
pub fn normal_registry(host: &str) -> &str {
    match host {
        "index.docker.io" | DEFAULT_HOST => DEFAULT_REGISTRY,
        other => other,
    }
}

fn is_host(text: &str) -> bool {
    text == "localhost" || text.contains(['.', ':']) || text.chars().any(char::is_uppercase)
}

/// Registry credentials. They are redacted in debug output.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct RegistryAuth {
    /// Empty with an identity token.
    pub username: String,
    /// Empty with an identity token.
    pub password: String,
    /// The token that a login returned instead of a password; empty if there is none.
    pub identity_token: String,
}

impl fmt::Debug for RegistryAuth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegistryAuth { (not shown) }")
    }
}

/// Prefixes that denote the default registry and are omitted from familiar names.
const DEFAULTS: [&str; 4] = [
    "docker.io/library/",
    "index.docker.io/library/",
    "docker.io/",
    "index.docker.io/",
];

/// The second name that a deploy gives the image which it builds for the service with this key in its file.
pub fn built_name(stack: &str, service: &str) -> String {
    format!("localhost/{stack}/built:{service}")
}

/// The familiar form of a name, with a tag: `docker.io/library/nginx` is `nginx:latest`.
pub fn familiar(name: &str) -> String {
    let without_digest = name.split_once('@').map_or(name, |(name, _)| name);
    let short = DEFAULTS
        .iter()
        .find_map(|prefix| without_digest.strip_prefix(prefix))
        // Without the prefix, `docker.io/example.com/app` would name another registry.
        .filter(|rest| {
            !rest
                .split_once('/')
                .is_some_and(|(first, _)| is_host(first))
        })
        .unwrap_or(without_digest);
    let last = short.rsplit('/').next().unwrap_or(short);
    if last.contains(':') {
        short.to_owned()
    } else {
        format!("{short}:latest")
    }
}

#[cfg(test)]
mod tests {
    use super::familiar;

    #[test]
    fn image_names_shorten_to_the_familiar_form() {
        for (name, expected) in [
            ("nginx", "nginx:latest"),
            ("docker.io/library/nginx:1.25", "nginx:1.25"),
            ("docker.io/me/app", "me/app:latest"),
            ("docker.io/r.io/app", "docker.io/r.io/app:latest"),
            ("host:5000/app", "host:5000/app:latest"),
            ("app:1@sha256:00", "app:1"),
        ] {
            assert_eq!(familiar(name), expected);
        }
    }
}

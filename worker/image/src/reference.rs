//! Parsing of image references. No I/O.

use skep_proto::image::{DEFAULT_HOST, Digest, split_registry};
pub use skep_proto::image::{DEFAULT_REGISTRY, normal_registry as normal};
use skep_proto::validate::{image_path, image_tag};

/// A parsed image reference.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reference {
    /// Host and port as users write them; [`DEFAULT_REGISTRY`] if omitted.
    pub registry: String,
    /// Repository path, such as `library/nginx`.
    pub repository: String,
    /// `latest` if omitted.
    pub tag: String,
    /// The digest after `@`.
    pub digest: Option<Digest>,
}

/// Why a string is not a valid image reference.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "\"{text}\" is not a valid image name: {reason}; expected [HOST[:PORT]/]PATH[:TAG][@sha256:DIGEST]"
)]
pub struct ReferenceError {
    text: String,
    reason: String,
}

impl Reference {
    /// Checks that an image can be given this name.
    ///
    /// # Errors
    /// Says why it cannot.
    pub fn check_tag(name: &str) -> Result<(), String> {
        match Self::parse(name).map_err(|it| it.to_string())?.digest {
            Some(_) => Err(format!("\"{name}\": a tag name cannot contain a digest")),
            None => Ok(()),
        }
    }

    /// Parses an image reference.
    ///
    /// # Errors
    /// Fails with the reason why it is invalid.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        let invalid = |reason: String| ReferenceError {
            text: text.to_owned(),
            reason,
        };
        let (name, digest) = match text.split_once('@') {
            None => (text, None),
            Some((name, digest)) => {
                let digest = digest.parse::<Digest>();
                (
                    name,
                    Some(digest.map_err(|error| invalid(error.to_string()))?),
                )
            }
        };
        let (registry, rest) = split_registry(name);
        let (path, tag) = match rest.rsplit_once(':') {
            Some((path, tag)) if !tag.contains('/') => (path, tag),
            _ => (rest, "latest"),
        };
        image_path(path).map_err(invalid)?;
        image_tag(tag).map_err(invalid)?;
        let repository = match (registry, path.contains('/')) {
            (DEFAULT_REGISTRY, false) => format!("library/{path}"),
            _ => path.to_owned(),
        };
        Ok(Self {
            registry: registry.to_owned(),
            repository,
            tag: tag.to_owned(),
            digest,
        })
    }

    /// Returns the reference to request: the digest if there is one, otherwise the tag.
    pub fn wanted(&self) -> String {
        self.digest
            .map_or_else(|| self.tag.clone(), |digest| digest.to_string())
    }

    /// Returns the same reference pinned to `digest`.
    pub fn at(&self, digest: Digest) -> Self {
        Self {
            digest: Some(digest),
            ..self.clone()
        }
    }
}

/// Returns the host that serves a registry.
pub(super) fn host_of(registry: &str) -> &str {
    match registry {
        DEFAULT_REGISTRY => DEFAULT_HOST,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use crate::reference::*;

    #[test]
    fn names_are_parsed_as_docker_does() {
        for (text, registry, repository, tag) in [
            ("nginx", "docker.io", "library/nginx", "latest"),
            ("me/app:2", "docker.io", "me/app", "2"),
            ("index.docker.io/nginx:1", "docker.io", "library/nginx", "1"),
            ("localhost/app", "localhost", "app", "latest"),
            ("host:5000/app", "host:5000", "app", "latest"),
            ("host:5000/a/b/c:v1", "host:5000", "a/b/c", "v1"),
            ("10.0.0.1:5000/app:x", "10.0.0.1:5000", "app", "x"),
        ] {
            let found = Reference::parse(text).unwrap();
            assert_eq!(
                (&*found.registry, &*found.repository, &*found.tag),
                (registry, repository, tag),
                "{text}"
            );
        }
        let digest = Digest([7; 32]);
        let found = Reference::parse(&format!("a.b/app:1@{digest}")).unwrap();
        assert_eq!(found.wanted(), digest.to_string());
    }

    #[test]
    fn invalid_references_are_refused_with_the_reason() {
        for (text, reason) in [
            ("", "path is missing"),
            ("Nginx", "small letter"),
            ("host:5000/", "path is missing"),
            ("a/../b", "small letter"),
            ("app:bad tag", "not a tag"),
            ("app@sha256:12", "not a digest"),
            ("a b", "\" \" is not allowed"),
        ] {
            let error = Reference::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}

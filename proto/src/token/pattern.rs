//! Patterns of the images that a token allows, such as `registry.example.com/team/*` or `nginx:1.*`. Pure.

use std::fmt;
use std::str::FromStr;

use crate::glob::matches_path;
use crate::image::{DEFAULT_REGISTRY, familiar, split_registry};

/// As long as the name of an image.
pub(crate) const MAX_PATTERN_BYTES: usize = 255;

/// A repository, and perhaps a tag; `*` in either stands for any characters but `/`.
///
/// The registry is found as in an image's name, so `*/web` is on Docker Hub and `*.example.com/web` is not.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ImagePattern {
    repository: String,
    /// `None`: any tag, and any digest.
    tag: Option<String>,
}

/// An invalid image pattern.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "\"{text}\": {reason}; expected REPOSITORY[:TAG], in which * matches any characters except \"/\", such as \
     registry.example.com/team/web"
)]
pub struct PatternError {
    text: String,
    reason: &'static str,
}

impl ImagePattern {
    /// Returns whether the pattern matches `name`, an image name as a user writes it, without a digest.
    pub fn fits(&self, name: &str) -> bool {
        let name = familiar(name);
        let Some((repository, tag)) = split(&name) else {
            return false;
        };
        let tagged = self
            .tag
            .as_ref()
            .is_none_or(|pattern| matches_path(pattern, tag.unwrap_or_default()));
        let (registries, paths) = split_registry(&self.repository);
        let (registry, path) = split_registry(repository);
        let same_kind = (registries == DEFAULT_REGISTRY) == (registry == DEFAULT_REGISTRY);
        tagged && same_kind && matches_path(registries, registry) && matches_path(paths, path)
    }

    /// Returns whether the pattern restricts tags. If so, a reference with only a digest must not bypass the
    /// restriction.
    pub fn names_tags(&self) -> bool {
        self.tag.is_some()
    }
}

/// Splits a familiar name into repository and tag; `None` if the repository is empty.
fn split(name: &str) -> Option<(&str, Option<&str>)> {
    let slash = name.rfind('/').map_or(0, |at| at + 1);
    let (repository, tag) = match name.get(slash..)?.find(':') {
        Some(at) => (name.get(..slash + at)?, name.get(slash + at + 1..)),
        None => (name, None),
    };
    (!repository.is_empty()).then_some((repository, tag))
}

impl FromStr for ImagePattern {
    type Err = PatternError;

    fn from_str(text: &str) -> Result<Self, PatternError> {
        let invalid = |reason| PatternError {
            text: text.chars().take(MAX_PATTERN_BYTES).collect(),
            reason,
        };
        if text.is_empty() || text.len() > MAX_PATTERN_BYTES {
            return Err(invalid("it must have 1 to 255 characters"));
        }
        if text.contains('@') {
            return Err(invalid(
                "a pattern cannot contain a digest, which identifies a single image",
            ));
        }
        let known = |c: char| {
            c.is_ascii_lowercase()
                || c.is_ascii_digit()
                || matches!(c, '.' | '_' | '-' | '/' | ':' | '*')
        };
        let (repository, tag) = match split(text) {
            Some(parts) => parts,
            None => return Err(invalid("the repository is missing")),
        };
        if !repository.chars().all(known) {
            return Err(invalid(
                "a repository may contain only lower-case letters, digits and . _ - /",
            ));
        }
        if repository.split('/').any(str::is_empty) {
            return Err(invalid("a path component is empty"));
        }
        if tag.is_some_and(str::is_empty) {
            return Err(invalid("the tag is empty"));
        }
        // Normalize to the familiar form, without Docker Hub's default prefixes.
        let with_tag = familiar(&format!("{repository}:x"));
        let repository = split(&with_tag).map_or(repository, |(repository, _)| repository);
        Ok(Self {
            repository: repository.to_owned(),
            tag: tag.map(str::to_owned),
        })
    }
}

impl fmt::Display for ImagePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository)?;
        match &self.tag {
            Some(tag) => write!(f, ":{tag}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fits(pattern: &str, name: &str) -> bool {
        pattern
            .parse::<ImagePattern>()
            .expect("a pattern")
            .fits(name)
    }

    #[test]
    fn a_repository_pattern_matches_only_its_own_tags() {
        for name in ["host:5000/app", "host:5000/app:1", "host:5000/app:v1.2-rc"] {
            assert!(fits("host:5000/app", name), "{name}");
        }
        for name in [
            "host:5000/app2:1",
            "host:5000/app/x:1",
            "host:5000/ap",
            "host/app:1",
            "app:1",
            "evil/host:5000/app",
            "xhost:5000/app:1",
            "",
            ":1",
        ] {
            assert!(!fits("host:5000/app", name), "{name}");
        }
    }

    #[test]
    fn a_star_ends_at_a_slash() {
        assert!(fits("r.io/team/*", "r.io/team/web:1"));
        assert!(fits("r.io/*/web", "r.io/team/web:1"));
        assert!(fits("r.io/team/w*b", "r.io/team/wxxb:1"));
        assert!(!fits("r.io/*", "r.io/team/web:1"));
        assert!(!fits("r.io/team/*", "r.io/team/web/deep:1"));
        assert!(!fits("r.io/t*/web", "r.io/t/x/web:1"));
        assert!(fits("r.io/a*b*c", "r.io/aXbYbZc"));
        assert!(!fits("r.io/a*b*c", "r.io/aXbYbZ"));
    }

    #[test]
    fn a_pattern_matches_within_its_registry() {
        for (pattern, name, expected) in [
            ("docker.io/*/web", "team/web:1", true),
            ("docker.io/*/web", "index.docker.io/team/web:1", true),
            ("docker.io/*/web", "localhost:5000/web:1", false),
            ("docker.io/*/web", "localhost/web", false),
            ("docker.io/*/web", "Host/web", false),
            ("*/*", "r.io/web", false),
            ("team*/web", "team.example.com/web", false),
            ("docker.io/*.io/web", "r.io/web", false),
            ("docker.io/r.io/web", "r.io/web", false),
            ("r.io/web", "docker.io/r.io/web", false),
            ("*.example.com/web", "eu.example.com/web", true),
            ("*.io/web", "web", false),
        ] {
            assert_eq!(fits(pattern, name), expected, "{pattern} {name}");
            let stored = pattern.parse::<ImagePattern>().unwrap().to_string();
            assert_eq!(fits(&stored, name), expected, "{stored} {name}");
        }
    }

    #[test]
    fn a_pattern_with_a_tag_requires_that_tag() {
        assert!(fits("app:1.*", "app:1.2"));
        assert!(!fits("app:1.*", "app:2.1"));
        assert!(!fits("app:1.*", "app"));
        assert!(fits("app:latest", "app"));
    }

    #[test]
    fn all_spellings_of_the_default_registry_match() {
        assert!(fits("docker.io/library/nginx", "nginx:1"));
        assert!(fits("nginx", "docker.io/library/nginx:1"));
        assert!(fits("docker.io/me/app:1", "me/app:1"));
        assert!(!fits("me/app", "r.io/me/app"));
    }

    #[test]
    fn an_invalid_pattern_is_refused_with_the_syntax() {
        for text in ["", "a@sha256:00", ":1", "Host/App", "a//b", "app:", "/app"] {
            let error = text.parse::<ImagePattern>().expect_err(text).to_string();
            assert!(error.contains("REPOSITORY[:TAG]"), "{error}");
        }
        let read: ImagePattern = "docker.io/library/nginx:1.*".parse().expect("a pattern");
        assert_eq!(read.to_string(), "nginx:1.*");
        assert_eq!(read.to_string().parse(), Ok(read));
    }
}

//! Image configuration: how to run an image.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize};
use skep_proto::image::Digest;
use skep_proto::spec::{HealthCheck, HealthTest};

use super::error::{ImageError, malformed};
use super::platform::ImagePlatform;
pub(super) use super::platform::architecture;

/// The part of an image's configuration used to create a container. Absent and null mean empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `USER[:GROUP]`, by name or number; empty is root.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub user: String,
    /// `NAME=VALUE`.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// The entrypoint, which precedes the arguments.
    #[serde(deserialize_with = "words", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Default arguments.
    #[serde(deserialize_with = "words", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// Working directory; empty is `/`.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub working_dir: String,
    /// Stop signal; empty is SIGTERM.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub stop_signal: String,
    /// Ports it listens on, such as `80/tcp`.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub exposed_ports: BTreeMap<String, serde_json::Value>,
    /// Paths that get a volume.
    #[serde(
        deserialize_with = "or_default",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub volumes: BTreeMap<String, serde_json::Value>,
    /// The health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<ImageHealth>,
    /// Labels.
    #[serde(
        deserialize_with = "labels",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    pub labels: BTreeMap<String, String>,
}

/// An image's HEALTHCHECK. Times are in nanoseconds; 0 selects the default.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageHealth {
    /// `["NONE"]`, `["CMD", WORD…]` or `["CMD-SHELL", LINE]`; empty is none.
    #[serde(deserialize_with = "or_default")]
    pub test: Vec<String>,
    /// Time from the end of one check to the next.
    #[serde(deserialize_with = "or_default")]
    pub interval: i64,
    /// A check that takes longer fails.
    #[serde(deserialize_with = "or_default")]
    pub timeout: i64,
    /// Consecutive failures before the container is unhealthy.
    #[serde(deserialize_with = "or_default")]
    pub retries: i64,
    /// Time after the start during which failures do not count.
    #[serde(deserialize_with = "or_default")]
    pub start_period: i64,
    /// Time between checks during the start period.
    #[serde(deserialize_with = "or_default")]
    pub start_interval: i64,
}

impl From<&ImageHealth> for HealthCheck {
    fn from(image: &ImageHealth) -> Self {
        let time = |nanos: i64| {
            let nanos = u64::try_from(nanos).ok().filter(|nanos| *nanos > 0);
            nanos.map(Duration::from_nanos)
        };
        let (word, rest) = match image.test.split_first() {
            Some((word, rest)) => (word.as_str(), rest),
            None => ("", Default::default()),
        };
        Self {
            test: match (word, rest) {
                ("NONE", _) => Some(HealthTest::None),
                ("CMD", [_, ..]) => Some(HealthTest::Command(rest.to_vec())),
                ("CMD-SHELL", [line, ..]) => Some(HealthTest::Shell(line.clone())),
                _ => None,
            },
            interval: time(image.interval),
            timeout: time(image.timeout),
            retries: u32::try_from(image.retries)
                .ok()
                .filter(|retries| *retries > 0),
            start_period: time(image.start_period),
            start_interval: time(image.start_interval),
        }
    }
}

/// The complete image configuration document.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Document {
    #[serde(default, deserialize_with = "or_default")]
    pub(super) architecture: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) os: String,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub(super) variant: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) config: ImageConfig,
    pub(super) rootfs: RootfsIds,
    #[serde(skip_deserializing, skip_serializing_if = "String::is_empty")]
    comment: String,
    #[serde(skip_deserializing, skip_serializing_if = "String::is_empty")]
    created: String,
}

/// What an imported image says of its origin. An empty field is left out.
#[derive(Clone, Debug, Default)]
pub struct ImportNote {
    /// The user's message.
    pub comment: String,
    /// The time of the import, in RFC 3339.
    pub created: String,
}

/// The image's layers, lowest first.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RootfsIds {
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(default, deserialize_with = "or_default")]
    pub(super) diff_ids: Vec<String>,
}

fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de> + Default,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Reads a list of words or, as Docker does, a single string as one word.
fn words<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "a string or a list of strings")]
    enum Words {
        One(String),
        List(Vec<String>),
    }
    Ok(match Option::deserialize(deserializer)? {
        None => Vec::new(),
        Some(Words::One(word)) => vec![word],
        Some(Words::List(words)) => words,
    })
}

/// Reads labels, of which a null one is empty.
fn labels<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let labels: BTreeMap<String, Option<String>> = or_default(deserializer)?;
    let labels = labels.into_iter();
    Ok(labels
        .map(|(name, value)| (name, value.unwrap_or_default()))
        .collect())
}

impl Document {
    pub(super) fn read(bytes: &[u8]) -> Result<Self, ImageError> {
        serde_json::from_slice(bytes).map_err(|error| malformed("the image's configuration", error))
    }

    /// Serializes a configuration with these layers. The output is deterministic.
    pub(super) fn write(
        config: &ImageConfig,
        diff_ids: &[Digest],
        platform: &ImagePlatform,
        note: &ImportNote,
    ) -> Result<Vec<u8>, ImageError> {
        let document = Self {
            architecture: platform.architecture().to_owned(),
            variant: platform.variant().to_owned(),
            os: "linux".to_owned(),
            config: config.clone(),
            comment: note.comment.clone(),
            created: note.created.clone(),
            rootfs: RootfsIds {
                kind: "layers".to_owned(),
                diff_ids: diff_ids.iter().map(ToString::to_string).collect(),
            },
        };
        serde_json::to_vec(&document).map_err(|error| malformed("the configuration", error))
    }

    pub(super) fn diff_ids(&self) -> Result<Vec<Digest>, ImageError> {
        self.rootfs
            .diff_ids
            .iter()
            .map(|text| {
                text.parse()
                    .map_err(|error| malformed("the image's configuration", error))
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nulls_and_single_words_are_read_as_docker_reads_them() {
        let text = r#"{"architecture": null, "rootfs": {"type": "layers"}, "config": {
            "Entrypoint": "/run", "Cmd": null, "Labels": {"a": null},
            "Healthcheck": {"Test": ["CMD", "true"], "Interval": null, "Timeout": null, "Retries": null,
                "StartPeriod": null, "StartInterval": null}}}"#;
        let config = Document::read(text.as_bytes()).unwrap().config;
        assert_eq!(
            (config.entrypoint, config.cmd),
            (vec!["/run".into()], vec![])
        );
        assert_eq!(config.labels["a"], "");
        let expected = HealthCheck {
            test: Some(HealthTest::Command(vec!["true".into()])),
            ..HealthCheck::default()
        };
        assert_eq!(HealthCheck::from(&config.healthcheck.unwrap()), expected);
    }
}

//! The messages of `skep.v1` that have grown since their Rust types were released, and the services that use them.
//!
//! They have the same wire form and routes as their namesakes in [`super::v1`], and can grow like those of [`super::v2`].
//! Older peers lack the new fields, and use metadata or labels instead. The functions here write and read both forms.

use std::collections::BTreeMap;

use prost::Message;
use tonic::Response;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::v1;
use crate::host_problem::HostProblem;
use crate::volume_plugin::{self, NODE_LABEL_PREFIX};

#[expect(
    missing_docs,
    clippy::too_many_lines,
    clippy::large_enum_variant,
    clippy::allow_attributes,
    reason = "generated; the schema describes what needs it"
)]
mod generated {
    include!(concat!(env!("OUT_DIR"), "/successor/skep.v1.rs"));
}

pub use generated::*;

/// The engine label with the release of a node's kernel.
pub const KERNEL_LABEL: &str = "skep.kernel";
const SHUTDOWN_KEY: &str = "skep-shutdown";
const WARNING_KEY: &str = "skep-warning-bin";
/// Clients accept 16 KiB of metadata, in base64.
const MAX_WARNING_BYTES: usize = 6 << 10;

type Labels = BTreeMap<String, String>;

/// Converts a message into its successor, or back, as sending it would.
///
/// # Errors
/// Fails if the two types have different wire forms.
pub fn transcode<To: Message + Default>(from: &impl Message) -> Result<To, prost::DecodeError> {
    To::decode(from.encode_to_vec().as_slice())
}

/// Adds the older form of [`Hello::shutting_down`] or [`Welcome::shutdown_accepted`].
pub fn add_shutdown_metadata(metadata: &mut MetadataMap) {
    metadata.insert(SHUTDOWN_KEY, MetadataValue::from_static("1"));
}

/// Whether a session's request or response has what [`add_shutdown_metadata`] adds.
pub fn has_shutdown_metadata(metadata: &MetadataMap) -> bool {
    metadata.contains_key(SHUTDOWN_KEY)
}

/// A response message with warnings for the user.
pub trait Warnings: Sized {
    /// Returns its field for them.
    fn warnings_mut(&mut self) -> &mut Vec<String>;

    /// Returns a response with `warnings`. For older clients, its metadata has as many of them as fit.
    fn with_warnings(mut self, warnings: Vec<String>) -> Response<Self> {
        let metadata = warning_metadata(&warnings);
        *self.warnings_mut() = warnings;
        let mut response = Response::new(self);
        *response.metadata_mut() = metadata;
        response
    }

    /// Returns the message of a response, with the warnings that an older daemon has put into the metadata.
    fn from_response(response: Response<Self>) -> Self {
        let (metadata, mut message, _) = response.into_parts();
        if message.warnings_mut().is_empty() {
            *message.warnings_mut() = warnings_in(&metadata);
        }
        message
    }
}

macro_rules! with_warnings {
    ($($message:ty),+) => {
        $(impl Warnings for $message {
            fn warnings_mut(&mut self) -> &mut Vec<String> {
                &mut self.warnings
            }
        })+
    };
}

with_warnings!(
    DescribeAnswer,
    ListNodeImagesAnswer,
    ListVolumesAnswer,
    LoadImageAnswer,
    PruneImagesAnswer,
    RemoveImageAnswer,
    TagImageAnswer
);

fn warning_metadata(warnings: &[String]) -> MetadataMap {
    let mut bytes = 0;
    let fitting = warnings.iter().take_while(|warning| {
        bytes += warning.len();
        bytes <= MAX_WARNING_BYTES
    });
    let mut texts = Vec::from_iter(fitting.cloned());
    let omitted = warnings.len() - texts.len();
    texts.extend((omitted > 0).then(|| format!("{omitted} more warnings are in the daemon's log")));

    let mut metadata = MetadataMap::new();
    for text in texts {
        metadata.append_bin(WARNING_KEY, MetadataValue::from_bytes(text.as_bytes()));
    }
    metadata
}

/// Returns the warnings that a response has in the older form.
pub fn warnings_in(metadata: &MetadataMap) -> Vec<String> {
    let values = metadata.get_all_bin(WARNING_KEY).iter();
    let texts = values.filter_map(|value| value.to_bytes().ok());
    texts
        .map(|text| String::from_utf8_lossy(&text).into_owned())
        .collect()
}

impl Hello {
    /// Returns a hello with only a description, and the report that its engine labels stand for.
    pub fn describing(description: v1::NodeDescription) -> Self {
        let labels = &description.labels;
        let problems = HostProblem::read(labels).into_iter();
        let plugins = volume_plugin::on_node(labels);
        let host = HostReport {
            kernel: labels.get(KERNEL_LABEL).cloned().unwrap_or_default(),
            problems: problems
                .map(|(kind, found)| (kind.name().to_owned(), found))
                .collect(),
            volume_plugins: plugins
                .map(|(name, scope)| (name.to_owned(), scope.as_str().to_owned()))
                .collect(),
        };
        Self {
            description: Some(description),
            host: Some(host),
            ..Self::default()
        }
    }

    /// Takes the description, with the report as engine labels, which is how managers store and show it.
    pub fn take_description(&mut self) -> Option<v1::NodeDescription> {
        let mut description = self.description.take()?;
        if let Some(host) = self.host.take() {
            description.labels = host.into_labels(&description.labels);
        }
        Some(description)
    }
}

impl HostReport {
    /// Returns `labels` with exactly what this report says. A problem that only a newer worker knows is left out.
    fn into_labels(mut self, labels: &Labels) -> Labels {
        let kinds = HostProblem::ALL.iter();
        let problems = kinds.filter_map(|kind| Some((*kind, self.problems.remove(kind.name())?)));
        let mut labels = HostProblem::written(labels, &problems.collect());

        labels.retain(|key, _| !key.starts_with(NODE_LABEL_PREFIX));
        for (name, scope) in self.volume_plugins {
            labels.insert(format!("{NODE_LABEL_PREFIX}{name}"), scope);
        }
        if !self.kernel.is_empty() {
            labels.insert(KERNEL_LABEL.to_owned(), self.kernel);
        }
        labels
    }
}

impl Volume {
    /// Fills in the driver and the scope if they came only as labels, and removes those labels.
    #[must_use]
    pub fn without_driver_labels(mut self) -> Self {
        let (driver, scope) = volume_plugin::take_driver(&mut self.labels);
        if self.driver.is_empty() {
            self.driver = driver;
            self.scope = scope.as_str().to_owned();
        }
        self
    }
}

impl CreateVolumeRequest {
    /// Returns a request that names its driver in both forms.
    pub fn new(name: Option<String>, driver: &str, options: Labels, mut labels: Labels) -> Self {
        volume_plugin::request_driver(&mut labels, driver);
        Self {
            name,
            options,
            labels,
            driver: driver.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(pairs: &[(&str, &str)]) -> Labels {
        let owned = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        owned.collect()
    }

    #[test]
    fn an_older_client_gets_the_warnings_that_fit() {
        let all = vec!["ä".repeat(1000); 5];
        let response = TagImageAnswer::default().with_warnings(all.clone());

        let shown = warnings_in(response.metadata());
        assert_eq!(shown[..3], all[..3]);
        assert_eq!(shown[3..], ["2 more warnings are in the daemon's log"]);
        assert_eq!(TagImageAnswer::from_response(response).warnings, all);
    }

    #[test]
    fn the_warnings_of_an_older_daemon_are_read() {
        let sent = TagImageAnswer::default().with_warnings(vec!["damaged".to_owned()]);
        let received = sent.map(|_| transcode(&v1::TagImageAnswer {}).unwrap());
        assert_eq!(
            TagImageAnswer::from_response(received).warnings,
            ["damaged"]
        );
    }

    #[test]
    fn either_form_of_a_host_report_gives_the_same_labels() {
        let all = labels(&[
            ("skep.kernel", "6.1"),
            ("skep.problem.firewall", "ufw"),
            ("skep.volume-driver.rclone", "global"),
            ("zone", "a"),
        ]);
        let hello = Hello::describing(v1::NodeDescription {
            labels: all.clone(),
            ..Default::default()
        });

        let mut only_labels: Hello = transcode(&transcode::<v1::Hello>(&hello).unwrap()).unwrap();
        assert_eq!(only_labels.host, None);
        assert_eq!(only_labels.take_description().unwrap().labels, all);

        let mut only_fields = hello;
        only_fields.description.as_mut().unwrap().labels = labels(&[("zone", "a")]);
        assert_eq!(only_fields.take_description().unwrap().labels, all);
    }

    #[test]
    fn the_driver_of_a_volume_from_an_older_daemon_is_read() {
        let older = |pairs| Volume {
            labels: labels(pairs),
            ..Volume::default()
        };
        let local = older(&[]).without_driver_labels();
        assert_eq!((&*local.driver, &*local.scope), ("local", "local"));

        let plugin = older(&[
            ("skep.volume-driver", "rclone"),
            ("skep.volume-scope", "global"),
        ]);
        let plugin = plugin.without_driver_labels();
        assert_eq!((&*plugin.driver, &*plugin.scope), ("rclone", "global"));
        assert!(plugin.labels.is_empty());
    }
}

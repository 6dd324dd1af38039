//! What a worker reports of its host when it opens a session. Managers store and show that as engine labels.

use std::collections::BTreeMap;

use super::{Hello, HostReport, NodeDescription};
use crate::host_problem::HostProblem;
use crate::volume_plugin::{self, NODE_LABEL_PREFIX};

/// The engine label with the release of a node's kernel.
pub const KERNEL_LABEL: &str = "skep.kernel";

type Labels = BTreeMap<String, String>;

impl Hello {
    /// Returns a hello with only a description, and the report that its engine labels stand for.
    pub fn describing(description: NodeDescription) -> Self {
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
    pub fn take_description(&mut self) -> Option<NodeDescription> {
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
    fn a_host_report_gives_the_labels_that_it_was_made_from() {
        let all = labels(&[
            ("skep.kernel", "6.1"),
            ("skep.problem.firewall", "ufw"),
            ("skep.volume-driver.rclone", "global"),
            ("zone", "a"),
        ]);
        let hello = Hello::describing(NodeDescription {
            labels: all.clone(),
            ..Default::default()
        });

        let mut only_fields = hello;
        only_fields.description.as_mut().unwrap().labels = labels(&[("zone", "a")]);
        assert_eq!(only_fields.take_description().unwrap().labels, all);
    }
}

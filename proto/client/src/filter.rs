//! Matches objects against the filters of a list or a prune. An object must match every key, and one value of each.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};

/// The size limit of a compiled pattern, in bytes.
const MAX_PATTERN_SIZE: usize = 256 << 10;

type Labels = BTreeMap<String, String>;

/// Selects the rules where those of the `skep` command and of Docker differ.
///
/// | | `Skep` | `Docker` |
/// |---|---|---|
/// | A list with several `label` values shows objects that have | any | all |
/// | A prune with several `label!` values keeps objects that have | any | all |
/// | A part of a name is | text, optionally with `^` and `$` | a regular expression |
/// | A container prune removes the exited containers of tasks | no | yes |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// The rules of the `skep` command.
    Skep,
    /// The rules of the Docker Engine API.
    Docker,
}

/// The values of filters, by key. A front end decides which keys it accepts.
#[derive(Clone, Debug)]
pub struct Filters {
    pub(crate) dialect: Dialect,
    values: BTreeMap<String, Vec<String>>,
    /// The values of `name` and `id` that are regular expressions.
    patterns: BTreeMap<String, Regex>,
}

impl Filters {
    /// Prepares the values for matching.
    pub fn new(dialect: Dialect, values: BTreeMap<String, Vec<String>>) -> Self {
        let mut patterns = BTreeMap::new();
        for value in ["name", "id"]
            .into_iter()
            .filter_map(|key| values.get(key))
            .flatten()
        {
            let is_plain = value
                .chars()
                .all(|c| c.is_alphanumeric() || "-_".contains(c));
            if dialect == Dialect::Docker
                && !is_plain
                && let Ok(pattern) = RegexBuilder::new(value)
                    .size_limit(MAX_PATTERN_SIZE)
                    .build()
            {
                patterns.insert(value.clone(), pattern);
            }
        }
        Self {
            dialect,
            values,
            patterns,
        }
    }

    /// Returns the values of `key`.
    pub fn values(&self, key: &str) -> &[String] {
        self.values.get(key).map_or(&[], Vec::as_slice)
    }

    /// Whether `key` is absent or `test` accepts one of its values.
    pub fn any(&self, key: &str, test: impl Fn(&str) -> bool) -> bool {
        let values = self.values(key);
        values.is_empty() || values.iter().any(|value| test(value))
    }

    /// Like [`Self::any`], for a value that equals `text`.
    pub fn exact(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| value == text)
    }

    /// Like [`Self::any`], for a value that `text` starts with.
    pub fn prefix(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| text.starts_with(value))
    }

    /// Like [`Self::any`], for a value that matches a part of `text`.
    pub fn part(&self, key: &str, text: &str) -> bool {
        self.any(key, |value| match self.patterns.get(value) {
            Some(pattern) => pattern.is_match(text),
            None if self.dialect == Dialect::Skep => has_part(text, value),
            None => text.contains(value),
        })
    }

    /// Whether a list shows an object with `labels`. Each value of `key` is `NAME` or `NAME=VALUE`.
    pub fn labels(&self, key: &str, labels: &Labels) -> bool {
        match self.dialect {
            Dialect::Skep => self.any(key, |label| has_label(labels, label)),
            Dialect::Docker => self.all_labels(key, labels),
        }
    }

    /// Whether `labels` passes the `label` and `label!` filters of a prune.
    pub fn prunes(&self, labels: &Labels) -> bool {
        let is_excluded = !self.values("label!").is_empty() && self.labels("label!", labels);
        self.all_labels("label", labels) && !is_excluded
    }

    fn all_labels(&self, key: &str, labels: &Labels) -> bool {
        self.values(key)
            .iter()
            .all(|label| has_label(labels, label))
    }
}

fn has_label(labels: &Labels, label: &str) -> bool {
    match label.split_once('=') {
        Some((name, wanted)) => labels.get(name).is_some_and(|value| value == wanted),
        None => labels.contains_key(label),
    }
}

/// Returns whether `name` contains `pattern`, which may be anchored with `^` and `$`.
fn has_part(name: &str, pattern: &str) -> bool {
    let part = pattern.trim_prefix('^');
    let part = part.trim_suffix('$');
    // Docker's container names start with a slash.
    let part = part.trim_start_matches('/');

    match (pattern.starts_with('^'), pattern.ends_with('$')) {
        (true, true) => name == part,
        (true, false) => name.starts_with(part),
        (false, true) => name.ends_with(part),
        (false, false) => name.contains(part),
    }
}

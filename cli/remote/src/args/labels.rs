//! The result of flags whose values are stored as labels.

use std::collections::BTreeMap;

/// Changes to the labels of a service or a container.
#[derive(Debug, Default)]
pub(crate) struct LabelChanges {
    /// Names and values.
    pub(crate) add: Vec<(&'static str, String)>,
    /// Names of labels.
    pub(crate) remove: Vec<&'static str>,
}

impl LabelChanges {
    /// Call it after the labels of `--label` are set, so that a flag overrides its label.
    pub(crate) fn apply(&self, labels: &mut BTreeMap<String, String>) {
        for name in &self.remove {
            labels.remove(*name);
        }
        for (name, value) in &self.add {
            labels.insert((*name).to_owned(), value.clone());
        }
    }
}

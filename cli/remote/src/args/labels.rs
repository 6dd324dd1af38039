//! The result of flags whose values are stored as labels.

/// Changes to the labels of a service or a container.
#[derive(Debug, Default)]
pub(crate) struct LabelChanges {
    /// Labels as `NAME=VALUE`.
    pub(crate) add: Vec<String>,
    /// Names of labels.
    pub(crate) remove: Vec<String>,
}

//! Names and scopes of volume plugins, and the engine labels that list them. Pure.

use std::collections::BTreeMap;

/// The built-in driver.
pub const LOCAL: &str = "local";
/// A node has the engine label `skep.volume-driver.NAME`, with the scope as its value, for each plugin that responds.
pub const NODE_LABEL_PREFIX: &str = "skep.volume-driver.";
/// A client of 0.4.0 repeats the driver of a new volume in this label, which is not to be stored.
pub const DRIVER_LABEL: &str = "skep.volume-driver";
/// A socket's path, which contains the name, has 108 bytes at most.
const MAX_NAME: usize = 64;

type Labels = BTreeMap<String, String>;

/// Where the volumes of a driver can be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Scope {
    /// On one node.
    #[default]
    Local,
    /// On every node that has the driver.
    Global,
}

impl Scope {
    /// Parses a scope. As in Docker, an unknown one is local.
    pub fn of(text: &str) -> Self {
        if text.eq_ignore_ascii_case("global") {
            Self::Global
        } else {
            Self::Local
        }
    }

    /// Returns Docker's word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Global => "global",
        }
    }
}

/// Returns the plugin that a driver refers to, or `None` for the built-in one. The name of a plugin that Docker
/// installs from a registry, such as `vieux/sshfs:latest`, refers to `sshfs`.
pub fn plugin_of(driver: &str) -> Option<&str> {
    let last = driver.rsplit('/').next().unwrap_or(driver);
    let name = last.split(':').next().unwrap_or(last);
    (driver != LOCAL).then_some(name)
}

/// Whether a plugin can have this name.
pub fn is_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_allowed)
        && name.len() <= MAX_NAME
        && name != LOCAL
}

/// Returns the plugins among the engine labels of a node.
pub fn on_node(labels: &Labels) -> impl Iterator<Item = (&str, Scope)> {
    let named = labels.iter();
    named.filter_map(|(key, scope)| Some((key.strip_prefix(NODE_LABEL_PREFIX)?, Scope::of(scope))))
}

/// Returns the scope of a plugin on a node with these engine labels, or `None` if the node lacks it.
pub fn scope_on(labels: &Labels, plugin: &str) -> Option<Scope> {
    on_node(labels).find_map(|(name, scope)| (name == plugin).then_some(scope))
}

/// Returns the volume drivers of a node with these engine labels, the built-in one first.
pub fn drivers(labels: &Labels) -> impl Iterator<Item = &str> {
    std::iter::once(LOCAL).chain(on_node(labels).map(|it| it.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_refers_to_the_last_part_of_its_name() {
        for (driver, plugin, is_valid) in [
            ("local", None, false),
            ("rclone", Some("rclone"), true),
            ("rclone:latest", Some("rclone"), true),
            ("localhost:5000/vieux/sshfs:1.0", Some("sshfs"), true),
            ("vendor/local", Some("local"), false),
            ("../..", Some(".."), false),
            ("", Some(""), false),
        ] {
            assert_eq!(plugin_of(driver), plugin);
            assert_eq!(plugin.is_some_and(is_name), is_valid, "{driver}");
        }
    }
}

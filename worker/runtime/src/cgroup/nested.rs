//! Nested cgroups that a container created below its own, as systemd and Docker do in a privileged container.

use std::path::{Path, PathBuf};

/// Removes the cgroups below `top`, ignoring errors. Goes innermost first, since a cgroup with children cannot be
/// removed.
pub(super) fn remove(top: &Path) {
    for group in below(top).iter().rev() {
        let _ = std::fs::remove_dir(group);
    }
}

/// Returns all descendants of `top`, each after its parent.
pub(super) fn below(top: &Path) -> Vec<PathBuf> {
    let mut found = inside(top);
    let mut next = 0;
    while let Some(group) = found.get(next) {
        let inner = inside(group);
        found.extend(inner);
        next += 1;
    }
    found
}

/// Returns the children of `group`.
pub(super) fn inside(group: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(group).into_iter().flatten().flatten();
    let groups = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    groups.map(|entry| entry.path()).collect()
}

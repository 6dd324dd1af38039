//! Says what to expect where SELinux is enforcing.

use std::fs;
use std::path::Path;

use super::finding::Finding;

/// Holds 1 while the policy is enforced.
pub(super) const ENFORCE: &str = "/sys/fs/selinux/enforce";

pub(super) fn finding(enforce: &Path) -> Option<Finding> {
    (fs::read_to_string(enforce).ok()?.trim() == "1").then(|| {
        Finding::degraded(
            "selinux",
            "enforcing, which is untested: skep sets no labels, so SELinux does not separate containers, and :z and :Z do nothing",
            "if a container is denied access, find the rule with: ausearch -m avc -ts recent",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enforced_policy_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("enforce");
        assert_eq!(finding(&path), None);
        for (text, is_reported) in [("0", false), ("1", true)] {
            fs::write(&path, text).unwrap();
            assert_eq!(finding(&path).is_some(), is_reported);
        }
    }
}

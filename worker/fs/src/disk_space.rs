//! Formats file system sizes and free space for messages.

use std::fmt;
use std::path::Path;

/// A byte count, displayed in decimal units as in Docker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HumanBytes(pub u64);

impl fmt::Display for HumanBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (unit, name) in [(1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")] {
            if self.0 >= unit {
                let tenths = self.0 / (unit / 10);
                return write!(f, "{}.{} {name}", tenths / 10, tenths % 10);
            }
        }
        write!(f, "{} B", self.0)
    }
}

/// Formats a path with its free space, as `PATH (3.1 MB are free)`.
pub fn path_with_free_space(path: &Path) -> String {
    let path_text = path.display();
    match rustix::fs::statvfs(path) {
        Ok(about) => {
            let free = HumanBytes(about.f_bavail.saturating_mul(about.f_frsize));
            format!("{path_text} ({free} are free)")
        }
        Err(_) => path_text.to_string(),
    }
}

/// Returns whether the error means a full file system or an exceeded quota.
pub fn is_full(kind: std::io::ErrorKind) -> bool {
    use std::io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(kind, StorageFull | QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use super::HumanBytes;

    #[test]
    fn byte_counts_are_abbreviated() {
        for (bytes, expected) in [
            (0, "0 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (343_260_000, "343.2 MB"),
            (u64::MAX, "18446744073.7 GB"),
        ] {
            assert_eq!(HumanBytes(bytes).to_string(), expected.to_owned());
        }
    }
}

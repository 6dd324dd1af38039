//! Validation of secrets, configs and references to them. Pure.

use std::collections::BTreeMap;

use super::container::absolute;
use super::sizes::labels_within;
use super::{Invalid, invalid, named};
use crate::file::{FileKind, FileSpec};
use crate::limits::{FILE_LABELS_SIZE, FILE_NAME};
use crate::spec::{ContainerSpec, FileUse};

/// Checks the name and labels of a secret or config.
///
/// # Errors
/// Reports the rule that it breaks.
pub fn file(spec: &FileSpec) -> Result<(), Invalid> {
    named("NAME", &spec.name, FILE_NAME.max)?;
    file_labels(&spec.labels, None)
}

/// Checks the labels of a secret or config that are new or replace `old`.
///
/// # Errors
/// Names the limit that they are past.
pub fn file_labels(
    labels: &BTreeMap<String, String>,
    old: Option<&BTreeMap<String, String>>,
) -> Result<(), Invalid> {
    labels_within(FILE_LABELS_SIZE, "--label", labels, old)
}

/// Checks the size of a secret's or config's content.
///
/// # Errors
/// Fails if it is empty or too large, and reports the limit.
pub fn content(kind: FileKind, name: &str, size: usize) -> Result<(), Invalid> {
    let max = kind.max_bytes();
    if size == 0 {
        let reason = format!("{kind} \"{name}\" would be empty; it must have 1 to {max} bytes");
        return Err(invalid("FILE", reason));
    }
    if size > max {
        let reason = format!(
            "{kind} \"{name}\" would have {size} bytes; it can have at most {max} ({} KiB)",
            max / 1024
        );
        return Err(invalid("FILE", reason));
    }
    Ok(())
}

/// Checks that no secret or config shares its target with another one or with a mount.
pub(super) fn check(container: &ContainerSpec) -> Result<(), Invalid> {
    let secrets = container.secrets.iter().map(|it| ("--secret", bare(it)));
    let configs = container.configs.iter().map(|it| ("--config", bare(it)));
    let mut taken: BTreeMap<Vec<&str>, String> = BTreeMap::new();
    for mount in &container.mounts {
        taken.insert(parts(&mount.target), "a mount".to_owned());
    }
    for (field, used) in secrets.chain(configs) {
        absolute(field, used.target)?;
        let place = parts(used.target);
        if place.is_empty() || used.target.ends_with('/') {
            let reason = format!(
                "target \"{}\" of \"{}\" is a directory; specify a file path",
                used.target, used.name
            );
            return Err(invalid(field, reason));
        }
        if used.mode > 0o7777 {
            let reason = format!(
                "mode {:o} of \"{}\" has bits other than permission bits set",
                used.mode, used.name
            );
            return Err(invalid(field, reason));
        }
        let me = format!("\"{}\"", used.name);
        if let Some(other) = taken.insert(place, me) {
            let reason = format!(
                "\"{}\" and {other} both have the target {}; give one another target=",
                used.name, used.target
            );
            return Err(invalid(field, reason));
        }
    }
    Ok(())
}

/// A [`FileUse`] without its typed id.
struct UntypedFileUse<'a> {
    name: &'a str,
    target: &'a str,
    mode: u32,
}

fn bare<I>(used: &FileUse<I>) -> UntypedFileUse<'_> {
    UntypedFileUse {
        name: &used.name,
        target: &used.target,
        mode: used.mode,
    }
}

fn parts(path: &str) -> Vec<&str> {
    let parts = path.split('/');
    parts
        .filter(|part| !part.is_empty() && *part != ".")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ConfigId, SecretId};

    fn used<I>(id: I, name: &str, target: &str) -> FileUse<I> {
        FileUse {
            id,
            name: name.into(),
            target: target.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            revision: None,
        }
    }

    fn wrong(secrets: &[&str], configs: &[&str]) -> String {
        let mut container = ContainerSpec::new("x");
        let secret = |target: &&str| used(SecretId::new(1), "s", target);
        let config = |target: &&str| used(ConfigId::new(1), "c", target);
        container.secrets = secrets.iter().map(secret).collect();
        container.configs = configs.iter().map(config).collect();
        check(&container).map_or_else(|error| error.to_string(), |()| String::new())
    }

    #[test]
    fn file_targets_are_distinct() {
        assert_eq!(wrong(&["/run/secrets/a", "/run/secrets/b"], &["/c"]), "");
        let clash = wrong(&["/a"], &["//a"]);
        assert!(
            clash.contains("\"c\" and \"s\" both have the target //a"),
            "{clash}"
        );
        for bad in ["a", "/", "/a/", "/a/../b"] {
            assert_ne!(wrong(&[bad], &[]), "", "{bad}");
        }
    }

    #[test]
    fn size_errors_name_the_limit() {
        let big = content(FileKind::Secret, "s", 512_001)
            .unwrap_err()
            .to_string();
        assert!(big.contains("512001") && big.contains("512000"), "{big}");
        assert!(content(FileKind::Secret, "s", 512_000).is_ok());
        assert!(content(FileKind::Config, "c", 1_024_000).is_ok());
        assert!(content(FileKind::Config, "c", 1_024_001).is_err());
        assert!(content(FileKind::Config, "c", 0).is_err());
    }
}

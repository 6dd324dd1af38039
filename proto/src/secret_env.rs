//! Secrets as environment variables. Pure.
//!
//! A variable always comes from a secret that the container also has as a file, so it is delivered, pinned and revoked
//! like any other. Either the file is in [`DIRECTORY`], or a container label names it.

use crate::file::{Content, FileKind};
use crate::ids::SecretId;
use crate::spec::{ContainerSpec, FileUse};

/// A secret in this directory sets the variable with the name of its file.
pub const DIRECTORY: &str = "/run/skep-env/";
/// The container label `skep.secret-env.NAME=TARGET` sets `NAME` from the secret with that target.
pub const LABEL: &str = "skep.secret-env.";
/// The kernel's limit for `NAME=value` and its terminator.
const MAX_ENTRY: usize = 128 * 1024;

/// Returns the name and the secret of each valid variable.
pub fn variables(container: &ContainerSpec) -> impl Iterator<Item = (&str, &FileUse<SecretId>)> {
    let valid = declared(container).filter(|(name, _)| check_name(name).is_ok());
    valid.filter_map(|(name, target)| Some((name, secret_at(container, target)?)))
}

/// Returns the name and the target of each variable.
fn declared(container: &ContainerSpec) -> impl Iterator<Item = (&str, &str)> {
    let targets = container.secrets.iter().map(|it| it.target.as_str());
    let by_target = targets.filter_map(|target| Some((target.strip_prefix(DIRECTORY)?, target)));
    let labels = container.labels.iter();
    by_target.chain(labels.filter_map(|(key, target)| Some((key.strip_prefix(LABEL)?, &**target))))
}

fn secret_at<'a>(container: &'a ContainerSpec, target: &str) -> Option<&'a FileUse<SecretId>> {
    let in_default = FileKind::Secret.target(target);
    let mut secrets = container.secrets.iter();
    secrets.find(|it| it.target == target || it.target == in_default)
}

/// Checks the name of a variable.
///
/// # Errors
/// Says which characters are allowed.
pub fn check_name(name: &str) -> Result<(), String> {
    let allowed = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
    if name.starts_with(|it: char| it.is_ascii_alphabetic() || it == '_')
        && name.chars().all(allowed)
    {
        return Ok(());
    }
    Err(format!(
        "{name:?} is not a variable name; start with a letter or _, and use letters, digits and _ . -"
    ))
}

/// Checks the variables of a container that is new or replaces `old`. A fault that `old` has too is accepted.
///
/// # Errors
/// Names the variable and its fault.
pub fn check(container: &ContainerSpec, old: Option<&ContainerSpec>) -> Result<(), String> {
    let is_new = |fault: &String| old.is_none_or(|old| faults(old).all(|it| it != *fault));
    faults(container).find(is_new).map_or(Ok(()), Err)
}

fn faults(container: &ContainerSpec) -> impl Iterator<Item = String> {
    declared(container).filter_map(move |(name, target)| {
        let plain = container.env.iter().filter_map(|it| it.split_once('='));
        let setters = declared(container).chain(plain).filter(|it| it.0 == name);
        if secret_at(container, target).is_none() {
            Some(format!(
                "container label {LABEL}{name}: the service has no secret with the target {target:?}; add the \
                 secret, or remove the label"
            ))
        } else if setters.count() > 1 {
            Some(format!(
                "variable {name} is set by a secret and by --env or another secret; remove one of them"
            ))
        } else {
            check_name(name).err()
        }
    })
}

/// Returns `NAME=value`. Final line feeds are dropped, as by `$(cat FILE)`, so that the value equals what an image
/// reads through a variable such as `POSTGRES_PASSWORD_FILE`.
///
/// # Errors
/// Fails if a variable cannot hold the content. The error shows none of it.
pub fn entry(name: &str, content: &Content) -> Result<String, String> {
    let text = str::from_utf8(content.bytes()).ok();
    let Some(text) = text.filter(|it| !it.contains('\0')) else {
        return Err(format!(
            "variable {name} can hold only UTF-8 text without NUL bytes"
        ));
    };
    let entry = format!("{name}={}", text.trim_end_matches('\n'));
    if entry.len() >= MAX_ENTRY {
        return Err(format!(
            "variable {name} must be smaller than 128 KiB, with its name"
        ));
    }
    Ok(entry)
}

#[cfg(test)]
mod tests {
    use crate::secret_env::*;

    fn container(target: &str, label: Option<(&str, &str)>) -> ContainerSpec {
        let secret = FileUse {
            id: SecretId::new(1),
            name: "shop_db".into(),
            target: target.into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
            revision: None,
        };
        let label = label.map(|(name, target)| (format!("{LABEL}{name}"), target.into()));
        ContainerSpec {
            secrets: vec![secret],
            labels: label.into_iter().collect(),
            env: vec!["PLAIN=1".into()],
            ..ContainerSpec::new("app")
        }
    }

    #[test]
    fn a_target_or_a_label_declares_a_variable() {
        for (target, label, expected) in [
            ("/run/secrets/db", None, Ok("")),
            ("/run/skep-env/A", None, Ok("A")),
            ("/run/secrets/db", Some(("A", "db")), Ok("A")),
            ("/etc/db", Some(("A", "/etc/db")), Ok("A")),
            ("/etc/db", Some(("A", "db")), Err("no secret")),
            ("/run/skep-env/A=B", None, Err("not a variable name")),
            ("/run/skep-env/PLAIN", None, Err("remove one")),
        ] {
            let spec = container(target, label);
            match (check(&spec, None), expected) {
                (Ok(()), Ok(names)) => {
                    assert_eq!(variables(&spec).map(|it| it.0).collect::<String>(), names);
                }
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                other => panic!("{target} {label:?}: {other:?}"),
            }
            assert_eq!(check(&spec, Some(&spec)), Ok(()));
        }
    }

    #[test]
    fn a_value_is_text_that_the_kernel_accepts() {
        let of = |bytes: &[u8]| entry("A", &Content::new(bytes.to_vec())).ok();
        assert_eq!(of(b" a\n=b \n\n").as_deref(), Some("A= a\n=b "));
        assert_eq!((of(b"a\0b"), of(b"\xff")), (None, None));
        assert!(of(&vec![b'a'; MAX_ENTRY - 3]).is_some());
        assert!(of(&vec![b'a'; MAX_ENTRY - 2]).is_none());
    }
}

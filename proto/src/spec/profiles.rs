//! A container's own AppArmor and seccomp profiles, which are stored as container labels. Those of an image have no effect.

use serde_json::{Map, Value};

use super::{ContainerSpec, Seccomp};

/// The label with the name of an AppArmor profile, or [`UNCONFINED`].
pub const APPARMOR_LABEL: &str = "skep.apparmor";
/// The label in which a node records the AppArmor profile that a container was started with.
pub const APPLIED_LABEL: &str = "skep.apparmor.applied";
/// The labels that are shown as settings, so that no tool copies them from an image to a container.
pub const LABELS: [&str; 3] = [APPARMOR_LABEL, APPLIED_LABEL, Seccomp::PROFILE_LABEL];
/// The AppArmor profile that each node loads by itself.
pub const DEFAULT: &str = "skep-default";
/// The name that stands for no profile.
pub const UNCONFINED: &str = "unconfined";
/// The kernel takes a name in one write of at most a page.
const MAX_NAME: usize = 1024;

/// Whether this name stands for [`DEFAULT`].
pub fn is_default(name: &str) -> bool {
    [DEFAULT, "docker-default"].contains(&name)
}

/// Returns the AppArmor profile of a container on a node that has AppArmor.
pub fn apparmor(spec: &ContainerSpec) -> &str {
    match spec.labels.get(APPARMOR_LABEL) {
        Some(name) if !is_default(name) => name,
        None if spec.privileges.privileged => UNCONFINED,
        _ => DEFAULT,
    }
}

/// Checks the name of an AppArmor profile.
///
/// # Errors
/// Says what is expected.
pub fn check_apparmor(name: &str) -> Result<(), String> {
    if (1..=MAX_NAME).contains(&name.len())
        && name.trim() == name
        && !name.contains(char::is_control)
    {
        return Ok(());
    }
    Err("expected the name of an AppArmor profile, or unconfined".to_owned())
}

/// Returns a seccomp profile without its white space. The node checks its rules, which depend on the machine.
///
/// # Errors
/// Says why it is not a profile in Docker's format.
pub fn compact_seccomp(json: &[u8]) -> Result<String, String> {
    let profile: Map<String, Value> = serde_json::from_slice(json)
        .map_err(|error| format!("the seccomp profile is not a JSON object: {error}"))?;
    let action = profile.get("defaultAction").and_then(Value::as_str);
    if !action.is_some_and(|it| it.starts_with("SCMP_ACT_")) {
        return Err("the seccomp profile needs a defaultAction, such as SCMP_ACT_ERRNO".to_owned());
    }
    Ok(Value::Object(profile).to_string())
}

/// Checks the profiles that differ from those of `old`.
pub(crate) fn check(spec: &ContainerSpec, old: Option<&ContainerSpec>) -> Result<(), String> {
    let changed = |label| {
        let before = old.and_then(|it| it.labels.get(label));
        spec.labels.get(label).filter(|it| before != Some(it))
    };
    changed(APPARMOR_LABEL).map_or(Ok(()), |it| check_apparmor(it))?;
    changed(Seccomp::PROFILE_LABEL).map_or(Ok(()), |it| compact_seccomp(it.as_bytes()).map(drop))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labelled(label: &str, value: &str) -> ContainerSpec {
        let mut spec = ContainerSpec::new("app");
        spec.labels.insert(label.into(), value.into());
        spec
    }

    #[test]
    fn a_named_profile_also_confines_a_privileged_container() {
        for (label, value, privileged, expected) in [
            ("other", "", false, DEFAULT),
            ("other", "", true, UNCONFINED),
            (APPARMOR_LABEL, "docker-default", true, DEFAULT),
            (APPARMOR_LABEL, UNCONFINED, false, UNCONFINED),
            (APPARMOR_LABEL, "own", true, "own"),
        ] {
            let mut spec = labelled(label, value);
            spec.privileges.privileged = privileged;
            assert_eq!(apparmor(&spec), expected);
        }
    }

    #[test]
    fn an_invalid_label_is_refused_unless_it_is_stored() {
        for (label, value) in [
            (APPARMOR_LABEL, ""),
            (APPARMOR_LABEL, "a\0b"),
            (Seccomp::PROFILE_LABEL, "/profile.json"),
            (Seccomp::PROFILE_LABEL, r#"{"defaultAction":"allow"}"#),
        ] {
            let spec = labelled(label, value);
            assert!(check(&spec, None).is_err(), "{value}");
            assert_eq!(check(&spec, Some(&spec)), Ok(()));
        }
    }
}

//! Converts `security_opt`. Pure.

use skep_proto::spec::profiles::{self, APPARMOR_LABEL, UNCONFINED};
use skep_proto::spec::{ContainerSpec, Seccomp};

use super::Names;
use super::fields::Fields;
use crate::stack::location::ComposeError;

const KEY: &str = "security_opt";
pub(super) const GRANTED: &str =
    "is applied; docker stack ignores it, so the service has more rights than in Swarm";
const APPLIED: &str = "is applied; docker stack ignores it";

/// Applies the options; the last of each kind counts.
pub(super) fn apply(
    fields: &Fields<'_>,
    names: &Names<'_>,
    spec: &mut ContainerSpec,
) -> Result<(), ComposeError> {
    let (privileges, labels) = (&mut spec.privileges, &mut spec.labels);
    for text in fields.words(KEY)? {
        let warn = |what| fields.warn(KEY, format!("\"{text}\" {what}"));
        let wrong = |reason: String| fields.wrong_at(KEY, format!("\"{text}\": {reason}"));
        let (name, value) = text.split_once([':', '=']).unwrap_or((&text, ""));
        if name == "seccomp" {
            privileges.seccomp = Seccomp::Docker;
            labels.remove(Seccomp::PROFILE_LABEL);
        }
        match (name, value) {
            ("no-new-privileges", "" | "true" | "false") => {
                privileges.no_new_privileges = value != "false"
            }
            // Containers have no SELinux label.
            ("seccomp", "" | "builtin") | ("label", "disable") => {}
            ("seccomp", UNCONFINED) => {
                privileges.seccomp = Seccomp::Unconfined;
                warn(GRANTED);
            }
            ("seccomp", file) => {
                let json = (names.read)(file.as_ref())
                    .map_err(|error| wrong(format!("cannot read the file: {error}")))?;
                labels.insert(
                    Seccomp::PROFILE_LABEL.into(),
                    profiles::compact_seccomp(&json).map_err(wrong)?,
                );
                warn(APPLIED);
            }
            ("apparmor", _)
                if value.is_empty() || profiles::is_default(value) && !privileges.privileged =>
            {
                labels.remove(APPARMOR_LABEL);
            }
            ("apparmor", _) => {
                profiles::check_apparmor(value).map_err(wrong)?;
                labels.insert(APPARMOR_LABEL.into(), value.into());
                warn(if value == UNCONFINED {
                    GRANTED
                } else {
                    APPLIED
                });
            }
            ("label" | "systempaths" | "writable-cgroups" | "credentialspec", _) => {
                warn("is ignored, as in docker stack")
            }
            _ => {
                let reason = format!(
                    "\"{text}\" is not understood; the supported options are no-new-privileges, apparmor and seccomp"
                );
                return Err(fields.wrong_at(KEY, reason));
            }
        }
    }
    Ok(())
}

//! Docker's `Privileges`, which has fields for some of the profiles that skep stores as labels. Pure.

use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use skep_proto::spec::profiles::{self, APPARMOR_LABEL, UNCONFINED};
use skep_proto::spec::{ContainerSpec, Seccomp};

use crate::model::{Privileges, Profile, Table};
use crate::names::{SECCOMP_MODES, name};

/// Returns the privileges of a container, and the labels that they do not stand for.
pub(crate) fn split(spec: &ContainerSpec) -> (Privileges, Table) {
    let mut labels = spec.labels.clone();
    let mode = |mode| Profile {
        mode,
        profile: None,
    };
    let seccomp = match labels.remove(Seccomp::PROFILE_LABEL) {
        Some(json) => Profile {
            mode: "custom".into(),
            profile: Some(BASE64.encode(json.as_bytes())),
        },
        None => mode(name(SECCOMP_MODES, spec.privileges.seccomp)),
    };
    let is_disabled =
        profiles::apparmor(spec) == UNCONFINED && labels.remove(APPARMOR_LABEL).is_some();
    let privileges = Privileges {
        no_new_privileges: Some(spec.privileges.no_new_privileges),
        seccomp: Some(seccomp),
        apparmor: is_disabled.then(|| mode("disabled".into())),
        ..Default::default()
    };
    (privileges, labels)
}

impl Profile {
    /// Returns the JSON of a custom seccomp profile.
    ///
    /// # Errors
    /// Fails if it is invalid, or does not fit the mode.
    pub fn custom(&self) -> Result<Option<String>> {
        let encoded = self.profile.as_deref().unwrap_or_default();
        if !self.mode.eq_ignore_ascii_case("custom") {
            ensure!(encoded.is_empty(), "it needs the mode custom");
            return Ok(None);
        }
        let json = BASE64
            .decode(encoded.as_bytes())
            .context("expected base64")?;
        profiles::compact_seccomp(&json).map_err(anyhow::Error::msg)?;
        Ok(Some(String::from_utf8(json)?))
    }
}

//! Reads the labels and `Privileges` of a service's container, either of which can set a profile. Pure.

use anyhow::{Context, Result, ensure};
use skep_proto::spec::profiles::{APPARMOR_LABEL, UNCONFINED};
use skep_proto::spec::{ContainerSpec, Seccomp};

use super::{Reader, named};
use crate::model::{self, Table};
use crate::names::SECCOMP_MODES;

const AT: &str = "/TaskTemplate/ContainerSpec/Privileges";
/// The minor API version that added these fields. An older client drops them, which must not remove a profile.
const SINCE: u32 = 44;

pub(super) fn read(
    reader: &mut Reader,
    it: model::Privileges,
    labels: Table,
    spec: &mut ContainerSpec,
) -> Result<()> {
    reader.set(
        &mut spec.privileges.no_new_privileges,
        it.no_new_privileges,
        SINCE,
    );
    let mut seccomp = spec.labels.remove(Seccomp::PROFILE_LABEL);
    if reader.decides(&it.seccomp, SINCE) {
        let profile = it.seccomp.unwrap_or_default();
        let modes = [
            SECCOMP_MODES[0],
            SECCOMP_MODES[1],
            ("custom", Seccomp::Docker),
        ];
        spec.privileges.seccomp = named("Mode", &profile.mode, &modes).context("Seccomp")?;
        seccomp = profile.custom().context("Seccomp.Profile")?;
    }
    let mut apparmor = spec.labels.remove(APPARMOR_LABEL);
    apparmor.take_if(|name| name != UNCONFINED || reader.decides(&it.apparmor, SINCE));
    if let Some(mut profile) = it.apparmor {
        ensure!(
            profile.profile.is_none(),
            "AppArmor.Profile: name a profile with the container label {APPARMOR_LABEL}"
        );
        if named(
            "Mode",
            &profile.mode,
            &[("default", false), ("disabled", true)],
        )
        .context("AppArmor")?
        {
            apparmor = Some(UNCONFINED.to_owned());
        } else {
            "default".clone_into(&mut profile.mode);
            reader.echo(&format!("{AT}/AppArmor"), model::to_json(&profile));
        }
    }
    let profiles = [
        (Seccomp::PROFILE_LABEL, seccomp),
        (APPARMOR_LABEL, apparmor),
    ]
    .into_iter();
    spec.labels = profiles
        .filter_map(|(label, value)| Some((label.to_owned(), value?)))
        .collect();
    // A client that adds a label also sends the fields as it has read them.
    spec.labels.extend(labels);
    // Containers have no SELinux label.
    if it.selinux.is_some_and(|it| it.disable) {
        reader.echo(&format!("{AT}/SELinuxContext/Disable"), true);
    }
    Ok(())
}

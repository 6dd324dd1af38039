//! Says whether containers get the default AppArmor profile, where the kernel has AppArmor.

use skep_proto::spec::profiles::DEFAULT;
use skep_runtime::apparmor::{self, Support};

use super::finding::Finding;

const CHECK: &str = "apparmor";

pub(super) fn finding() -> Option<Finding> {
    let unconfined = |cause, fix| {
        Finding::degraded(
            CHECK,
            format!("{cause}, so containers get no default profile"),
            fix,
        )
    };
    Some(match apparmor::support() {
        Support::On => match apparmor::check_default() {
            Ok(()) => Finding::ok(CHECK, format!("containers get the profile {DEFAULT}")),
            Err(error) => Finding::missing(
                CHECK,
                format!("containers cannot start: {error}"),
                "reinstall the package apparmor",
            ),
        },
        Support::NoParser => unconfined(
            "apparmor_parser is not installed",
            "install the package apparmor",
        ),
        Support::NoAccess => unconfined(
            "the policy cannot be read",
            "as root on the host: mount -t securityfs securityfs /sys/kernel/security",
        ),
        _ => return None,
    })
}

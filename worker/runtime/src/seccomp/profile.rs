//! Reads a seccomp profile in Docker's format: an OCI policy whose rules may depend on the architecture, the kernel and
//! the container's capabilities.

use std::collections::HashSet;

use oci_spec::runtime::{
    Capability, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArg, LinuxSeccompFilterFlag,
    LinuxSyscall,
};
use serde::Deserialize;

/// This architecture in a rule's conditions, and in `archMap`.
const NATIVE: (&str, &str) = if cfg!(target_arch = "aarch64") {
    ("arm64", "SCMP_ARCH_AARCH64")
} else {
    ("amd64", "SCMP_ARCH_X86_64")
};

/// Go writes an empty list as `null`.
type List<T> = Option<Vec<T>>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: LinuxSeccompAction,
    default_errno_ret: Option<u32>,
    architectures: List<String>,
    arch_map: List<Family>,
    flags: List<LinuxSeccompFilterFlag>,
    syscalls: List<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Family {
    architecture: String,
    sub_architectures: List<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Rule {
    name: Option<String>,
    names: List<String>,
    action: LinuxSeccompAction,
    errno_ret: Option<u32>,
    args: List<LinuxSeccompArg>,
    includes: Option<Conditions>,
    excludes: Option<Conditions>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase")]
struct Conditions {
    arches: List<String>,
    caps: List<String>,
    min_kernel: Option<String>,
}

impl Conditions {
    /// Returns whether each holds.
    fn evaluate(self, held: &HashSet<Capability>) -> Result<Vec<bool>, String> {
        let is_held = |name: &String| {
            name.trim_start_matches("CAP_")
                .parse()
                .is_ok_and(|it: Capability| held.contains(&it))
        };
        let mut results: Vec<bool> = self.caps.iter().flatten().map(is_held).collect();
        let arches = self.arches.filter(|it| !it.is_empty());
        results.extend(arches.map(|all| all.iter().any(|it| it == NATIVE.0)));
        if let Some(text) = self.min_kernel.filter(|it| !it.is_empty()) {
            let least =
                version(&text).ok_or_else(|| format!("minKernel {text:?} is not MAJOR.MINOR"))?;
            results
                .push(version(&rustix::system::uname().release().to_string_lossy()) >= Some(least));
        }
        Ok(results)
    }
}

fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text
        .split(|c: char| !c.is_ascii_digit())
        .map(|it| it.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

/// Returns the policy for a container with these capabilities on this machine.
///
/// # Errors
/// Says what is invalid in `json`.
pub fn read(json: &str, capabilities: &HashSet<Capability>) -> Result<LinuxSeccomp, String> {
    let profile: Profile = serde_json::from_str(json).map_err(|it| it.to_string())?;
    let mut rules = Vec::new();
    for rule in profile.syscalls.into_iter().flatten() {
        let names = Vec::from_iter(rule.names.into_iter().flatten().chain(rule.name));
        if names.is_empty() {
            return Err("a rule has no \"names\"".to_owned());
        }
        let required = rule.includes.unwrap_or_default().evaluate(capabilities)?;
        let forbidden = rule.excludes.unwrap_or_default().evaluate(capabilities)?;
        if !required.contains(&false) && !forbidden.contains(&true) {
            let mut call = LinuxSyscall::default();
            call.set_names(names)
                .set_action(rule.action)
                .set_errno_ret(rule.errno_ret)
                .set_args(rule.args);
            rules.push(call);
        }
    }
    let family = profile
        .arch_map
        .into_iter()
        .flatten()
        .find(|it| it.architecture == NATIVE.1);
    let listed = [
        profile.architectures,
        family.and_then(|it| it.sub_architectures),
    ];
    // One that is not known is of another machine.
    let known = listed
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|it| serde_json::from_value(it.into()).ok());
    let mut policy = LinuxSeccomp::default();
    policy
        .set_default_action(profile.default_action)
        .set_default_errno_ret(profile.default_errno_ret)
        .set_architectures(Some(known.collect()))
        .set_flags(profile.flags)
        .set_syscalls(Some(rules));
    Ok(policy)
}

#[cfg(test)]
mod tests {
    use oci_spec::runtime::Arch;

    use super::*;

    fn with(fields: &str) -> Result<LinuxSeccomp, String> {
        read(
            &format!(r#"{{"defaultAction": "SCMP_ACT_ERRNO", {fields}}}"#),
            &[Capability::SysAdmin].into(),
        )
    }

    #[test]
    fn a_rule_needs_all_includes_and_no_excludes() {
        for (conditions, included, excluded) in [
            (r#""caps": null, "arches": []"#, true, false),
            (r#""caps": ["CAP_SYS_ADMIN"]"#, true, true),
            (r#""caps": ["CAP_SYS_ADMIN", "CAP_BPF"]"#, false, true),
            (r#""arches": ["amd64", "arm64"]"#, true, true),
            (r#""arches": ["s390x"]"#, false, false),
            (r#""minKernel": "4.8""#, true, true),
            (r#""minKernel": "100.0""#, false, false),
        ] {
            for (key, applies) in [("includes", included), ("excludes", !excluded)] {
                let rule = format!(
                    r#""syscalls": [{{"name": "bpf", "action": "SCMP_ACT_ALLOW", "{key}": {{{conditions}}}}}]"#
                );
                let count = with(&rule).unwrap().syscalls().iter().flatten().count();
                assert_eq!(count, usize::from(applies), "{rule}");
            }
        }
    }

    #[test]
    fn only_this_machines_family_is_allowed() {
        let family =
            |name, sub| format!(r#"{{"architecture": "{name}", "subArchitectures": ["{sub}"]}}"#);
        let (other, own) = (
            family("SCMP_ARCH_NEW", "SCMP_ARCH_X32"),
            family(NATIVE.1, "SCMP_ARCH_X86"),
        );
        let policy = with(&format!(r#""archMap": [{other}, {own}]"#)).unwrap();
        assert_eq!(policy.architectures(), &Some(vec![Arch::ScmpArchX86]));
    }

    #[test]
    fn a_mistake_is_not_taken_for_no_restriction() {
        assert!(read("{}", &HashSet::new()).is_err());
        assert!(with(r#""syscalls": [{"nmes": ["bpf"], "action": "SCMP_ACT_KILL"}]"#).is_err());
        assert!(with(r#""syscalls": [{"names": ["bpf"], "action": "DENY"}]"#).is_err());
    }
}

//! Converts a container's capabilities, ulimits and seccomp setting to the runtime's types.

use std::collections::HashSet;

use oci_spec::runtime::{Capability, PosixRlimit, PosixRlimitBuilder, PosixRlimitType};
use skep_proto::spec::{CAPABILITIES, Privileges, Seccomp as SeccompSpec, Ulimit};
use skep_runtime::bundle::{ContainerPlan, Seccomp};
use skep_runtime::seccomp::profile;

use super::super::{ContainerRequest, ExecError};

/// Computes the capabilities as Docker does. If `ALL` is added: all except the dropped ones. If `ALL` is dropped: only
/// the added ones. Otherwise: Docker's defaults minus the dropped ones, plus the added ones.
pub(super) fn capabilities(privileges: &Privileges) -> HashSet<Capability> {
    let named = |names: &[String]| -> Vec<&'static str> {
        let known = names
            .iter()
            .filter_map(|name| skep_proto::spec::capability(name));
        known.collect()
    };
    let (added, dropped) = (named(&privileges.cap_add), named(&privileges.cap_drop));
    let all = privileges.privileged || added.contains(&"ALL");
    let mut kept: HashSet<Capability> = if all {
        CAPABILITIES
            .iter()
            .filter_map(|name| capability(name))
            .collect()
    } else if dropped.contains(&"ALL") {
        HashSet::new()
    } else {
        ContainerPlan::default().capabilities
    };
    for gone in dropped.iter().filter_map(|name| capability(name)) {
        kept.remove(&gone);
    }
    if !all {
        kept.extend(added.iter().filter_map(|name| capability(name)));
    }
    kept
}

fn capability(name: &str) -> Option<Capability> {
    name.parse().ok()
}

/// Returns the seccomp policy; a privileged container without its own profile is unconfined.
pub(super) fn seccomp(request: &ContainerRequest) -> Result<Seccomp, ExecError> {
    let privileges = &request.spec.privileges;
    if let Some(json) = request.spec.labels.get(SeccompSpec::PROFILE_LABEL) {
        let policy = profile::read(json, &capabilities(privileges))
            .map_err(|cause| ExecError::new(format!("invalid seccomp profile: {cause}")))?;
        return Ok(Seccomp::Policy(Box::new(policy)));
    }
    Ok(match privileges.seccomp {
        _ if privileges.privileged => Seccomp::Unconfined,
        SeccompSpec::Unconfined => Seccomp::Unconfined,
        SeccompSpec::Docker => Seccomp::Default,
    })
}

/// Converts ulimits to rlimits.
pub(super) fn rlimits(limits: &[Ulimit]) -> Result<Vec<PosixRlimit>, ExecError> {
    // -1 means unlimited, which the kernel represents as the largest value.
    let amount = |value: i64| u64::try_from(value).unwrap_or(u64::MAX);
    let one = |limit: &Ulimit| {
        let kind = rlimit(&limit.name)
            .ok_or_else(|| ExecError::new(format!("unknown ulimit {}", limit.name)))?;
        let built = PosixRlimitBuilder::default()
            .typ(kind)
            .soft(amount(limit.soft))
            .hard(amount(limit.hard))
            .build();
        built.map_err(|error| ExecError::from_chain(&error))
    };
    // The daemon has raised its own limit; a container gets the one that the daemon was started with.
    let inherited = skep_netd::descriptors::inherited_limit();
    let inherited = inherited.filter(|_| limits.iter().all(|limit| limit.name != "nofile"));
    let inherited = inherited.map(|(soft, hard)| Ulimit {
        name: "nofile".to_owned(),
        soft: i64::try_from(soft).unwrap_or(-1),
        hard: i64::try_from(hard).unwrap_or(-1),
    });
    limits.iter().chain(&inherited).map(one).collect()
}

fn rlimit(name: &str) -> Option<PosixRlimitType> {
    Some(match name {
        "core" => PosixRlimitType::RlimitCore,
        "cpu" => PosixRlimitType::RlimitCpu,
        "data" => PosixRlimitType::RlimitData,
        "fsize" => PosixRlimitType::RlimitFsize,
        "locks" => PosixRlimitType::RlimitLocks,
        "memlock" => PosixRlimitType::RlimitMemlock,
        "msgqueue" => PosixRlimitType::RlimitMsgqueue,
        "nice" => PosixRlimitType::RlimitNice,
        "nofile" => PosixRlimitType::RlimitNofile,
        "nproc" => PosixRlimitType::RlimitNproc,
        "rss" => PosixRlimitType::RlimitRss,
        "rtprio" => PosixRlimitType::RlimitRtprio,
        "rttime" => PosixRlimitType::RlimitRttime,
        "sigpending" => PosixRlimitType::RlimitSigpending,
        "stack" => PosixRlimitType::RlimitStack,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(add: &[&str], drop: &[&str], expected: usize, without: &[&str]) {
        let texts = |list: &[&str]| list.iter().map(|text| (*text).to_owned()).collect();
        let set = capabilities(&Privileges {
            cap_add: texts(add),
            cap_drop: texts(drop),
            ..Privileges::default()
        });
        assert_eq!(set.len(), expected, "{add:?} {drop:?}");
        for name in without {
            assert!(!set.contains(&capability(name).unwrap()), "{name}");
        }
    }

    #[test]
    fn capabilities_are_computed_as_docker_does() {
        check(&[], &[], 14, &["NET_ADMIN"]);
        check(&["net_admin", "CAP_SYS_PTRACE"], &[], 16, &[]);
        check(&["NET_ADMIN"], &["ALL"], 1, &["CHOWN"]);
        check(&["ALL"], &["CHOWN"], 40, &["CHOWN"]);
        check(&["NET_RAW"], &["NET_RAW"], 14, &[]);
        check(&[], &["CHOWN", "NET_ADMIN"], 13, &["CHOWN"]);
    }

    #[test]
    fn every_known_name_has_its_number() {
        let known = CAPABILITIES.map(|name| capability(name).is_some());
        assert!(known.iter().all(|known| *known), "{known:?}");
        for name in skep_proto::validate::ULIMITS {
            assert!(rlimit(name).is_some(), "{name}");
        }
    }
}

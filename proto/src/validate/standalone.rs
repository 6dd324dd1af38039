//! Validation of standalone containers. Pure.

use super::{Invalid, invalid, ports, service_sizes, task};
use crate::log::LogConfig;
use crate::network::Predefined;
use crate::spec::ServiceSpec;
use crate::standalone::{NetworkMode, Restart, StandaloneSpec};

/// Maximum length of a container's name.
const MAX_NAME: usize = 255;
/// Every node of an overlay gets these names with each change of it.
const MAX_DNS_NAMES: usize = 64;

/// Checks the name of a standalone container by Docker's rule.
///
/// # Errors
/// Says what is accepted.
pub fn container_name(name: &str) -> Result<(), Invalid> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
    let starts_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
    if starts_well && name.len() <= MAX_NAME && name.chars().all(is_allowed) {
        return Ok(());
    }
    let reason = format!(
        "\"{name}\" is not a container name; use up to {MAX_NAME} letters, digits, '_', '.' and '-', starting with a \
         letter or digit"
    );
    Err(invalid("--name", reason))
}

/// Checks the DNS names of a container on one network.
///
/// # Errors
/// Says what is accepted.
pub fn dns_names<'a>(names: impl Iterator<Item = &'a String>) -> Result<(), Invalid> {
    let is_odd = |c: char| c.is_control() || c.is_whitespace();
    for (count, name) in names.enumerate() {
        if count >= MAX_DNS_NAMES {
            let reason = format!("a container can have at most {MAX_DNS_NAMES} names on a network");
            return Err(invalid("--network-alias", reason));
        }
        if name.is_empty() || name.len() > MAX_NAME || name.contains(is_odd) {
            let reason =
                format!("{name:?} is not a DNS name; use 1 to {MAX_NAME} bytes without spaces");
            return Err(invalid("--network-alias", reason));
        }
    }
    Ok(())
}

/// Checks the spec of a standalone container. It has no templates, so its texts are taken literally.
///
/// # Errors
/// Reports the first invalid field.
pub fn standalone(spec: &StandaloneSpec) -> Result<(), Invalid> {
    let (container, options) = (&spec.task.container, &spec.options);
    let mut sized = ServiceSpec::new("standalone", spec.task.clone());
    sized.ports.clone_from(&options.ports);
    service_sizes(&sized, None)?;
    task(&spec.task, container).map_err(|error| Invalid {
        field: match error.field {
            "--limit-memory" => "--memory",
            "--limit-cpu" => "--cpus",
            other => other,
        },
        ..error
    })?;
    crate::spec::profiles::check(container, None)
        .map_err(|reason| invalid("--security-opt", reason))?;
    LogConfig::of(spec.task.log.as_ref()).map_err(|reason| invalid("--log-driver", reason))?;
    let fixed = options
        .ports
        .iter()
        .enumerate()
        .filter(|(index, _)| !options.range_ends.contains_key(index));
    ports(&Vec::from_iter(fixed.map(|(_, port)| port.clone())))?;
    for used in &options.endpoints {
        dns_names(used.aliases.iter().chain(&container.hostname))?;
    }
    check_conflicts(spec)
}

fn check_conflicts(spec: &StandaloneSpec) -> Result<(), Invalid> {
    let (container, options) = (&spec.task.container, &spec.options);
    let is_odd = |c: char| c.is_control() || c.is_whitespace();
    let publishes = options.publish_all || !options.ports.is_empty();
    let shares_network = matches!(
        options.network,
        NetworkMode::Container(_) | NetworkMode::Predefined(Predefined::Host)
    );
    let conflicts = [
        (
            options.domainname.len() > 64 || options.domainname.contains(is_odd),
            "--domainname",
            "use up to 64 bytes without spaces",
        ),
        (
            options.host_uts && (container.hostname.is_some() || !options.domainname.is_empty()),
            "--uts",
            "the container has the node's names; omit this option, or --hostname and --domainname",
        ),
        (
            shares_network && !options.endpoints.is_empty(),
            "--network",
            "a container that shares another network stack cannot be on other networks",
        ),
        (
            !container.secrets.is_empty() || !container.configs.is_empty(),
            "--secret",
            "only services can use secrets and configs; mount a file instead",
        ),
        (
            options.auto_remove && options.restart != Restart::No,
            "--restart",
            "a container that is removed when it exits cannot be restarted; omit this option or --rm",
        ),
        (
            publishes && !options.is_bridged(),
            "--publish",
            "ports can be published only on a bridge; omit this option or --network",
        ),
        (
            shares_network && container.sysctls.keys().any(|it| it.starts_with("net.")),
            "--sysctl",
            "net.* would change a network that is not the container's own; omit it",
        ),
        (
            matches!(options.network, NetworkMode::Container(_))
                && !container.dns.servers.is_empty(),
            "--dns",
            "with --network container:NAME, that container's DNS servers are used; omit this option",
        ),
    ];
    match conflicts.into_iter().find(|(applies, ..)| *applies) {
        Some((_, field, reason)) => Err(invalid(field, reason)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{ContainerSpec, TaskSpec};
    use crate::standalone::StandaloneOptions;

    fn refused(change: impl FnOnce(&mut StandaloneSpec)) -> Option<&'static str> {
        let mut spec = StandaloneSpec {
            task: TaskSpec::new(ContainerSpec::new("nginx")),
            options: StandaloneOptions::default(),
        };
        change(&mut spec);
        standalone(&spec).err().map(|error| error.field)
    }

    #[test]
    fn conflicting_options_are_refused_by_their_flag() {
        let host = || NetworkMode::Predefined(Predefined::Host);
        let template = refused(|it| it.task.container.env.push("A={{.Unknown".into()));
        assert_eq!(template, None);
        assert_eq!(
            refused(|it| it.task.limits.memory = Some(1)),
            Some("--memory")
        );
        let both =
            refused(|it| (it.options.auto_remove, it.options.restart) = (true, Restart::Always));
        assert_eq!(both, Some("--restart"));
        let published = refused(|it| (it.options.publish_all, it.options.network) = (true, host()));
        assert_eq!(published, Some("--publish"));
        let tuned = refused(|it| {
            it.options.network = host();
            it.task.container.sysctls = [("net.core.somaxconn".into(), "9".into())].into();
        });
        assert_eq!(tuned, Some("--sysctl"));
    }

    #[test]
    fn a_name_follows_dockers_rule() {
        for (name, is_valid) in [("a_b.c-", true), ("", false), ("-a", false), ("a/b", false)] {
            assert_eq!(container_name(name).is_ok(), is_valid, "{name}");
        }
    }
}

//! Validation of specs that needs no cluster state. Pure.

mod container;
mod failover;
mod file;
mod image;
mod isolation;
mod mount;
mod network;
mod sizes;
mod standalone;
mod token;

use std::collections::BTreeSet;

pub use crate::invalid::Invalid;
pub use crate::limits::{MAX_NAME, MAX_REPLICAS, MAX_SPREADS};
pub use container::{ULIMITS, is_namespaced_sysctl};
pub use file::{content, file, file_labels};
pub use image::{image, image_path, image_tag};
pub use isolation::remapped;
pub use mount::{add_tmpfs_option, volume_driver, volume_name};
pub use network::{
    Ipv4Only, encryption_warning, is_encrypted, network, network_options, refuse_ipv6,
};
pub use sizes::{duration, labels, node_description, node_volumes, service_sizes, volume_sizes};
pub use standalone::{container_name, dns_names, standalone};
pub use token::token;

use crate::expand::{self, TemplateContext};
use crate::limits;
use crate::log::LogRetention;
use crate::spec::{
    ContainerSpec, EndpointMode, FailureAction, Mode, PortSpec, PublishMode, ServiceSpec, TaskSpec,
    UpdateConfig,
};

/// Smallest memory limit in bytes: Docker's 6 MiB.
pub const MINIMUM_MEMORY: u64 = 6 * 1024 * 1024;
/// Smallest CPU limit: a hundredth of a core, the kernel's minimum quota at its default period.
pub const MINIMUM_NANO_CPUS: u64 = 10_000_000;
fn invalid(field: &'static str, reason: impl Into<String>) -> Invalid {
    Invalid {
        field,
        reason: reason.into(),
    }
}

/// Checks the name of a service or network: letters, digits, `-`, `_` and `.`, with a letter or digit at both ends.
///
/// # Errors
/// Reports the rule that `name` breaks.
pub fn name(field: &'static str, name: &str) -> Result<(), Invalid> {
    named(field, name, MAX_NAME)
}

fn named(field: &'static str, name: &str, longest: usize) -> Result<(), Invalid> {
    if name.len() > limits::REFERENCE.max {
        let reason = format!("must have 1 to {longest} characters, it has {}", name.len());
        return Err(invalid(field, reason));
    }
    if name.is_empty() || name.len() > longest {
        return Err(invalid(
            field,
            format!(
                "\"{name}\" must have 1 to {longest} characters, it has {}",
                name.len()
            ),
        ));
    }
    let ends = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if ends(name.chars().next()) && ends(name.chars().next_back()) && name.chars().all(inner) {
        Ok(())
    } else {
        Err(invalid(
            field,
            format!(
                "\"{name}\" may contain only letters, digits, \"-\", \"_\" and \".\", and must begin and end with \
                 a letter or digit"
            ),
        ))
    }
}

/// Checks a service's spec.
///
/// # Errors
/// Reports the first invalid field.
pub fn service(spec: &ServiceSpec) -> Result<(), Invalid> {
    changed_service(spec, None)
}

/// Checks a service's spec that replaces `old`. Unchanged values that were accepted in `old` stay accepted.
///
/// # Errors
/// Reports the first invalid field.
pub fn changed_service(spec: &ServiceSpec, old: Option<&ServiceSpec>) -> Result<(), Invalid> {
    name("--name", &spec.name)?;
    service_sizes(spec, old)?;
    references(&spec.task, old.map(|old| &old.task))?;
    expand::check_spec_templates(&spec.task.container, old.map(|old| &old.task.container))?;
    crate::spec::profiles::check(&spec.task.container, old.map(|old| &old.task.container))
        .map_err(|reason| invalid("--security-opt", reason))?;
    mode(spec)?;
    LogRetention::of(spec.task.log.as_ref()).map_err(|reason| invalid("--log-driver", reason))?;
    if expand::has_templates(&spec.task.container) {
        mount::sticky_is_named(&spec.task.container.mounts)?;
        let container = TemplateContext::sample(spec).container(&spec.task.container)?;
        let mut filled = spec.clone();
        filled.task.container = container;
        if old.is_none_or(|old| old.task.container != spec.task.container) {
            service_sizes(&filled, old)?;
        }
        task(&spec.task, &filled.task.container)?;
    } else {
        task(&spec.task, &spec.task.container)?;
    }
    isolation::check_service(&spec.task.container)?;
    placement(&spec.task)?;
    updates(spec)?;
    failover::autoscale(spec)?;
    failover::fencing(spec)?;
    ports(&spec.ports)?;
    network::check_service(spec)?;
    let ingress = |port: &&PortSpec| port.mode == PublishMode::Ingress;
    match spec.ports.iter().find(ingress) {
        Some(port) if spec.endpoint == EndpointMode::Dnsrr => Err(invalid(
            "--endpoint-mode",
            format!(
                "port {} cannot be published in ingress mode: a dnsrr service has no address (VIP) to route to; \
                 use vip, or publish with mode=host",
                port.target
            ),
        )),
        _ => Ok(()),
    }
}

/// Checks the image and the network aliases, unless the stored spec has them already.
fn references(spec: &TaskSpec, old: Option<&TaskSpec>) -> Result<(), Invalid> {
    let name = &spec.container.image.name;
    if !name.is_empty() && old.is_none_or(|old| old.container.image.name != *name) {
        image("IMAGE", name)?;
    }
    if old.is_some_and(|old| old.networks == spec.networks) {
        return Ok(());
    }
    let odd = |c: char| c.is_control() || c.is_whitespace();
    let mut aliases = spec.networks.iter().flat_map(|used| &used.aliases);
    match aliases.find(|alias| alias.contains(odd)) {
        Some(alias) => Err(invalid(
            "--network",
            format!("alias {alias:?} holds a space or a control character"),
        )),
        None => Ok(()),
    }
}

fn mode(spec: &ServiceSpec) -> Result<(), Invalid> {
    let max = |field, number: u32| {
        let reason = format!("{number} exceeds the limit of {MAX_REPLICAS} per service");
        invalid(field, reason)
    };
    match spec.mode {
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. }
            if wanted > MAX_REPLICAS =>
        {
            return Err(max("--replicas", wanted));
        }
        Mode::ReplicatedJob {
            max_concurrent: 0, ..
        } => {
            return Err(invalid(
                "--max-concurrent",
                "at least one task must be allowed to run at a time",
            ));
        }
        Mode::Global | Mode::GlobalJob if spec.task.max_per_node.is_some() => {
            return Err(invalid(
                "--replicas-max-per-node",
                "a global service has one task on each node; use it with replicated or replicated-job",
            ));
        }
        Mode::Global | Mode::GlobalJob if !spec.task.spread.is_empty() => {
            return Err(invalid(
                "--placement-pref",
                "a global service has one task on each node; use it with replicated or replicated-job",
            ));
        }
        _ => {}
    }
    Ok(())
}

fn placement(spec: &TaskSpec) -> Result<(), Invalid> {
    if spec.max_per_node == Some(0) {
        return Err(invalid(
            "--replicas-max-per-node",
            "with 0, no node could run a task; omit the option for no limit",
        ));
    }
    if spec.spread.len() > MAX_SPREADS {
        return Err(invalid(
            "--placement-pref",
            format!("at most {MAX_SPREADS} preferences are allowed"),
        ));
    }
    let bad = spec
        .generic
        .iter()
        .find(|(kind, amount)| kind.is_empty() || **amount == 0);
    match bad {
        Some((kind, amount)) => Err(invalid(
            "--generic-resource",
            format!("\"{kind}={amount}\" is not KIND=AMOUNT with an amount of at least 1"),
        )),
        None => Ok(()),
    }
}

fn updates(spec: &ServiceSpec) -> Result<(), Invalid> {
    let ratios = [
        ("--update-max-failure-ratio", &spec.update),
        ("--rollback-max-failure-ratio", &spec.rollback),
    ];
    for (field, config) in ratios {
        if config.max_failure_millionths > 1_000_000 {
            return Err(invalid(field, "the ratio must be from 0 to 1"));
        }
    }
    if spec.rollback.failure_action == FailureAction::Rollback {
        return Err(invalid(
            "--rollback-failure-action",
            "a failed rollback cannot be rolled back; choose pause or continue",
        ));
    }
    for (field, settings) in [
        ("--update-*", &spec.update),
        ("--rollback-*", &spec.rollback),
    ] {
        if spec.mode.is_job() && *settings != UpdateConfig::default() {
            return Err(invalid(
                field,
                "a job is not updated task by task: a change restarts the whole job; omit these options",
            ));
        }
    }
    Ok(())
}

/// Checks the options of a container after template expansion.
///
/// # Errors
/// Reports the first invalid option.
pub fn container(spec: &ContainerSpec) -> Result<(), Invalid> {
    for entry in &spec.env {
        if entry.starts_with('=') || entry.is_empty() || entry.contains('\0') {
            return Err(invalid("--env", format!("\"{entry}\" is not NAME=VALUE")));
        }
    }
    if spec.args.iter().any(|arg| arg.contains('\0')) {
        return Err(invalid("ARGS", "an argument contains a zero byte"));
    }
    container::check(spec)?;
    mount::check(&spec.mounts)?;
    file::check(spec)
}

/// `container` is the spec's container after template expansion.
fn task(spec: &TaskSpec, container: &ContainerSpec) -> Result<(), Invalid> {
    if container.image.name.is_empty() {
        return Err(invalid("IMAGE", "an image is required"));
    }
    self::container(container)?;
    isolation::check(spec)?;
    let bounds = [
        (
            "--limit-memory",
            spec.limits.memory,
            spec.reservations.memory,
            MINIMUM_MEMORY,
        ),
        (
            "--limit-cpu",
            spec.limits.nano_cpus,
            spec.reservations.nano_cpus,
            MINIMUM_NANO_CPUS,
        ),
    ];
    for (field, limit, reserved, minimum) in bounds {
        let Some(limit) = limit else { continue };
        if limit < minimum {
            let least = if field == "--limit-memory" {
                "6MiB"
            } else {
                "0.01"
            };
            return Err(invalid(field, format!("the minimum is {least}")));
        }
        if limit < reserved {
            return Err(invalid(
                field,
                "is lower than the reservation; raise the limit or lower the reservation",
            ));
        }
    }
    let mut networks = BTreeSet::new();
    match spec
        .networks
        .iter()
        .find(|used| !networks.insert(used.network))
    {
        Some(_) => Err(invalid("--network", "the same network is specified twice")),
        None => Ok(()),
    }
}

fn ports(ports: &[PortSpec]) -> Result<(), Invalid> {
    let mut taken = BTreeSet::new();
    for port in ports {
        if port.target == 0 || port.published == Some(0) {
            return Err(invalid(
                "--publish",
                "a port must be a number from 1 to 65535",
            ));
        }
        let Some(published) = port.published else {
            continue;
        };
        if !taken.insert((port.protocol, published)) {
            return Err(invalid(
                "--publish",
                format!(
                    "port {published} is published twice; a port can be published on one address or on all"
                ),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_dns() {
        for good in ["a", "web", "web-1", "a.b_c", "9lives"] {
            assert_eq!(name("--name", good), Ok(()), "{good}");
        }
        let long = "x".repeat(64);
        for bad in ["", "-a", "a-", "a b", "ä", ".a", long.as_str()] {
            assert!(name("--name", bad).is_err(), "{bad}");
        }
    }
}

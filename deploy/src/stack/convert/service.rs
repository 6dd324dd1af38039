//! Converts the services of a stack. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::network::Predefined;
use skep_proto::option::{AUTO, SCHEDULE};
use skep_proto::port::host_address;
use skep_proto::spec::{
    EndpointMode, FileUse, Mode, PLATFORM_LABEL, PortSpec, Protocol, PublishMode, RestartCondition,
    RestartPolicy, STACK_IMAGE_LABEL, ServiceSpec, TaskSpec, UpdateConfig,
};

use super::fields::Fields;
use super::{Names, container, deploy};
use crate::stack::compose;
use crate::stack::desired::ServiceKeys;
use crate::stack::desired::{Condition, Dependency, DesiredService, NAMESPACE};
use crate::stack::location::ComposeError;

/// Default permission bits of a secret or config.
const MODE: u32 = 0o444;
/// The `depends_on` condition that waits for a service to complete.
const COMPLETED: &str = "service_completed_successfully";

/// Converts all services, ordered so that each follows its dependencies.
pub fn all(root: &Fields<'_>, names: &Names<'_>) -> Result<Vec<DesiredService>, ComposeError> {
    let mut found = BTreeMap::new();
    let mut waits = BTreeMap::new();
    let services = root.named("services")?;
    let jobs = jobs(&services)?;
    let keys = Vec::from_iter(services.iter().map(|(key, _)| *key));
    let full_name = |name: &str| {
        if keys.contains(&name) {
            return Ok(names.prefixed(name));
        }
        // The manager checks the names of services outside the stack.
        match name.strip_prefix(&names.prefixed("")) {
            Some(key) if !keys.contains(&key) => Err(format!("this stack has no service {key:?}")),
            _ => Ok(name.to_owned()),
        }
    };
    for (key, fields) in services {
        let mut service = one(key, &fields, names)?;
        if implies_job(&fields, &service.spec)? {
            convert_to_job(&mut service.spec);
        }
        if let Some(extension) = fields.below("x-skep")? {
            super::options::apply(&extension, &mut service.spec, &names.secrets, full_name)?;
            super::options::secret_variables(&extension, &mut service)?;
        }
        if let Some(extension) = root.below("x-skep")? {
            super::options::inherit(&extension, fields.get("x-skep"), &mut service.spec)?;
        }
        // A service that is not always restarted completes anyway, and one created by an earlier deploy cannot become a
        // job.
        if jobs.contains(key) && service.spec.task.restart.condition == RestartCondition::Any {
            convert_to_job(&mut service.spec);
        }
        service.keys = ServiceKeys::of(key, root.get("services").and_then(|all| all.get(key)));
        service.validate(Some(&service.with_any_ids()))?;
        let before = service.after.iter().map(|after| after.service.clone());
        waits.insert(service.spec.name.clone(), before.collect());
        found.insert(service.spec.name.clone(), service);
    }
    // Loading the project has already broken cycles.
    let order = compose::order(&waits).unwrap_or_else(|_| found.keys().cloned().collect());
    Ok(order.iter().filter_map(|name| found.remove(name)).collect())
}

/// Returns the services that others wait for to complete and that have no `deploy.mode`. Compose runs them once; as
/// services they would restart on every exit, and their dependents would wait forever.
fn jobs(services: &[(&str, Fields<'_>)]) -> Result<BTreeSet<String>, ComposeError> {
    let mut found = BTreeSet::new();
    for (_, fields) in services {
        for (other, item) in fields.named("depends_on")? {
            if item.text("condition")? == Some(COMPLETED) {
                found.insert(other.to_owned());
            }
        }
    }
    for (key, fields) in services {
        let deploy = fields.below("deploy")?;
        if deploy.is_some_and(|deploy| deploy.text("mode").is_ok_and(|mode| mode.is_some())) {
            found.remove(*key);
        }
    }
    Ok(found)
}

/// Whether a service has a schedule, and no `deploy.mode`.
fn implies_job(fields: &Fields<'_>, spec: &ServiceSpec) -> Result<bool, ComposeError> {
    let text = |section: &str, key: &str| match fields.below(section)? {
        Some(section) => section.owned(key),
        None => Ok(None),
    };
    let schedule = text("x-skep", SCHEDULE.key)?.filter(|text| !text.eq_ignore_ascii_case(AUTO));
    let has_schedule = schedule.is_some() || spec.labels.contains_key(SCHEDULE.label);
    Ok(has_schedule && text("deploy", "mode")?.is_none())
}

fn convert_to_job(spec: &mut ServiceSpec) {
    if let Mode::Replicated { replicas } = spec.mode {
        spec.mode = Mode::ReplicatedJob {
            total: replicas,
            max_concurrent: replicas.max(1),
        };
        // These may come from an anchor shared by all services, and a job has no rolling updates.
        spec.update = UpdateConfig::default();
        spec.rollback = UpdateConfig::default();
    }
}

fn one(key: &str, fields: &Fields<'_>, names: &Names<'_>) -> Result<DesiredService, ComposeError> {
    let deploy = fields.below("deploy")?;
    let mut spec = ServiceSpec::new(
        names.prefixed(key),
        TaskSpec::new(container::container(fields, names)?),
    );
    let image = fields.text("image")?.unwrap_or_default();
    if let Some(deploy) = &deploy {
        spec.labels = deploy.table("labels")?.into();
    }
    spec.labels.insert(NAMESPACE.into(), names.stack.to_owned());
    spec.labels
        .insert(STACK_IMAGE_LABEL.into(), image.to_owned());
    old_limits(fields, &mut spec.task)?;
    spec.task.log = container::log(fields)?;
    spec.task.platforms = container::platform(fields)?;
    if let Some(platform) = spec.task.platforms.first() {
        spec.labels
            .insert(PLATFORM_LABEL.into(), platform.to_string());
    }
    spec.task.restart = restart(fields)?;
    if let Some(replicas) = fields.number("scale")? {
        spec.mode = Mode::Replicated { replicas };
    }
    if let Some(deploy) = &deploy {
        deploy::apply(deploy, &mut spec)?;
    }
    super::isolation::swap(fields, &mut spec.task)?;
    if let Some(extension) = fields.below("x-skep")? {
        deploy::apply_extension(&extension, &mut spec)?;
    }
    spec.ports = ports(fields)?;
    if spec.endpoint == EndpointMode::Dnsrr
        && spec
            .ports
            .iter()
            .any(|port| port.mode == PublishMode::Ingress)
    {
        return Err(fields.wrong(
            "endpoint_mode dnsrr has no VIP for a port in ingress mode; publish with mode: host",
        ));
    }
    Ok(DesiredService {
        at: fields.place().clone(),
        keys: ServiceKeys::default(),
        networks: networks(key, fields, names)?,
        secrets: uses(fields, "secrets", &names.secrets, "/run/secrets/")?,
        configs: uses(fields, "configs", &names.configs, "/")?,
        after: after(fields, names)?,
        spec,
    })
}

/// Reads the service-level resource keys. Those under `deploy` take precedence.
fn old_limits(fields: &Fields<'_>, task: &mut TaskSpec) -> Result<(), ComposeError> {
    task.limits.nano_cpus = fields.cpus("cpus")?.filter(|cpus| *cpus > 0);
    task.limits.memory = fields.bytes("mem_limit")?.filter(|bytes| *bytes > 0);
    task.reservations.memory = fields.bytes("mem_reservation")?.unwrap_or(0);
    let pids: Option<i64> = fields.number("pids_limit")?;
    task.limits.pids = pids
        .and_then(|pids| u64::try_from(pids).ok())
        .filter(|pids| *pids > 0);
    Ok(())
}

/// Reads `restart`. `deploy.restart_policy` takes precedence.
fn restart(fields: &Fields<'_>) -> Result<RestartPolicy, ComposeError> {
    let mut policy = RestartPolicy::default();
    let Some(text) = fields.text("restart")? else {
        return Ok(policy);
    };
    let (word, max) = text.split_once(':').unwrap_or((text, ""));
    policy.condition = match word {
        "no" | "false" => RestartCondition::None,
        "always" | "unless-stopped" => RestartCondition::Any,
        "on-failure" => RestartCondition::OnFailure,
        _ => {
            let reason =
                format!("\"{text}\" is none of no, always, unless-stopped, on-failure[:TIMES]");
            return Err(fields.wrong_at("restart", reason));
        }
    };
    let overridden = fields
        .get("deploy")
        .is_some_and(|deploy| deploy.get("restart_policy").is_some());
    if policy.condition == RestartCondition::None && !overridden {
        fields.warn(
            "restart",
            "a task that exits is not restarted, as in Compose; docker stack would restart it",
        );
    }
    if !max.is_empty() {
        let max: u32 = max.parse().map_err(|_| {
            fields.wrong_at("restart", format!("\"{max}\" is not a number of attempts"))
        })?;
        policy.max_attempts = Some(max).filter(|max| *max > 0);
    }
    Ok(policy)
}

fn ports(fields: &Fields<'_>) -> Result<Vec<PortSpec>, ComposeError> {
    let (mut ports, mut taken) = (Vec::new(), BTreeMap::new());
    for item in fields.items("ports")? {
        let published = item.read("published", port)?;
        let port = PortSpec {
            protocol: item
                .word(
                    "protocol",
                    &[("tcp", Protocol::Tcp), ("udp", Protocol::Udp)],
                )?
                .unwrap_or(Protocol::Tcp),
            target: item
                .read("target", port)?
                .flatten()
                .ok_or_else(|| item.wrong("target is missing"))?,
            published: published.flatten(),
            mode: item
                .word(
                    "mode",
                    &[
                        ("ingress", PublishMode::Ingress),
                        ("host", PublishMode::Host),
                    ],
                )?
                .unwrap_or(PublishMode::Ingress),
            address: item.read("host_ip", host_address)?.flatten(),
        };
        if let Some(published) = port.published {
            match taken.insert(
                (published, port.protocol),
                (port.target, port.mode, port.address),
            ) {
                None => {}
                Some(same) if same == (port.target, port.mode, port.address) => continue,
                Some((other, ..)) => {
                    return Err(item.wrong(format!(
                        "port {published} is published twice, also for target port {other}"
                    )));
                }
            }
        }
        ports.push(port);
    }
    Ok(ports)
}

/// Parses a port. 0 lets the manager choose one.
fn port(text: &str) -> Result<Option<u16>, String> {
    let port: u16 = text
        .parse()
        .map_err(|_| format!("\"{text}\" is not a port from 1 to 65535"))?;
    Ok(Some(port).filter(|port| *port > 0))
}

/// Returns the networks by descending priority, then by name. The service's key is an alias on each.
fn networks(
    key: &str,
    fields: &Fields<'_>,
    names: &Names<'_>,
) -> Result<Vec<(String, Vec<String>)>, ComposeError> {
    let edit =
        "remove the key and connect by the service's name, or run both programs in one service";
    super::isolation::refuse_joining(fields, "network_mode", edit)?;
    let mode = fields.text("network_mode")?;
    if let Some(network) = mode.and_then(Predefined::named) {
        if !fields.named("networks")?.is_empty() {
            return Err(fields.wrong_at("network_mode", "cannot be combined with networks"));
        }
        return Ok(vec![(network.name().to_owned(), Vec::new())]);
    } else if let Some(mode) = mode {
        fields.warn(
            "network_mode",
            format!("{mode} is ignored: only host and none apply to services"),
        );
    }
    let mut found = Vec::new();
    for (network, used) in fields.named("networks")? {
        let priority: i64 = used.number("priority")?.unwrap_or(0);
        let name = names.networks.get(network).cloned().unwrap_or_default();
        let mut aliases = vec![key.to_owned()];
        for alias in used.words("aliases")? {
            if !aliases.contains(&alias) {
                aliases.push(alias);
            }
        }
        found.push((priority, name, aliases));
    }
    found.sort_by(|one, other| other.0.cmp(&one.0).then_with(|| one.1.cmp(&other.1)));
    let used = found.into_iter();
    Ok(used.map(|(_, name, aliases)| (name, aliases)).collect())
}

fn uses(
    fields: &Fields<'_>,
    section: &str,
    names: &BTreeMap<String, String>,
    folder: &str,
) -> Result<Vec<FileUse<String>>, ComposeError> {
    let mut found: Vec<FileUse<String>> = Vec::new();
    for item in fields.items(section)? {
        let source = item.needed("source")?;
        let name = names.get(source).cloned().unwrap_or_default();
        let target = item.text("target")?.unwrap_or(source);
        let target = if target.starts_with('/') {
            target.to_owned()
        } else {
            format!("{folder}{target}")
        };
        if let Some(at) = found.iter().position(|other| other.target == target) {
            item.warn(
                "source",
                format!("it replaces an earlier entry for the file {target}"),
            );
            found.remove(at);
        }
        found.push(FileUse {
            id: name.clone(),
            name,
            target,
            uid: item.number("uid")?.unwrap_or(0),
            gid: item.number("gid")?.unwrap_or(0),
            mode: item.mode("mode")?.unwrap_or(MODE),
            revision: None,
        });
    }
    found.sort_by(|one, other| one.target.cmp(&other.target));
    Ok(found)
}

fn after(fields: &Fields<'_>, names: &Names<'_>) -> Result<Vec<Dependency>, ComposeError> {
    let mut found = Vec::new();
    for (service, item) in fields.named("depends_on")? {
        let words = [
            ("service_started", Condition::Started),
            ("service_healthy", Condition::Healthy),
            (COMPLETED, Condition::Completed),
        ];
        found.push(Dependency {
            service: names.prefixed(service),
            condition: item
                .word("condition", &words)?
                .unwrap_or(Condition::Started),
            is_required: item.get("required").is_none() || item.flag("required")?,
        });
    }
    Ok(found)
}

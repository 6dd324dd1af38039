//! Reads Docker's `ServiceSpec`. Pure.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use skep_proto::ids::NetworkId;
use skep_proto::spec::{
    ContainerSpec, EndpointMode, FailureAction, LogDriver, Mode, NetworkUse, PortSpec, Protocol,
    PublishMode, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
};

use super::{Reader, choice, container, finish_strictly, nonzero, number, parse};
use crate::{DockerFields, omit_empty, service_spec};

/// What a service spec is read against.
pub struct ServiceSource<'a> {
    /// The spec that it replaces. Its settings that Docker's JSON does not have are kept.
    pub current: Option<&'a ServiceSpec>,
    /// Finds a network by name or ID.
    pub network: &'a dyn Fn(&str) -> Result<NetworkId>,
}

/// Reads a service spec. If its task template means the same as the current one, the result has exactly the current
/// one, so no task is replaced.
///
/// # Errors
/// Names the field that is invalid or unsupported.
pub fn service(
    reader: &mut Reader,
    json: Value,
    source: &ServiceSource<'_>,
) -> Result<ServiceSpec> {
    let mut spec = read(reader, json, source)?;
    if let Some(current) = source.current {
        let mut written = service_spec(current);
        omit_empty(&mut written);
        let echo = read(&mut Reader::new(reader.version), written, source);
        if echo.is_ok_and(|echo| echo.task == spec.task) {
            spec.task = current.task.clone();
        }
    }
    Ok(spec)
}

fn read(reader: &mut Reader, json: Value, source: &ServiceSource<'_>) -> Result<ServiceSpec> {
    let mut fields = DockerFields::new(json);
    let blank = || ServiceSpec::new("", TaskSpec::new(ContainerSpec::new("")));
    let mut spec = source.current.cloned().unwrap_or_else(blank);
    spec.name = fields.text("Name").unwrap_or(spec.name);
    spec.labels = fields.table("Labels");
    spec.mode = mode(fields.below("Mode"))?;
    let mut template = fields.below("TaskTemplate");
    // Before version 1.25, networks were a field of the service.
    let (own, legacy) = (template.items("Networks"), fields.items("Networks"));
    let used = if own.is_empty() { legacy } else { own };
    spec.task.networks = networks(reader, used, source)?;
    task(reader, template, &mut spec.task)?;
    update(reader, "UpdateConfig", &mut fields, &mut spec.update)?;
    update(reader, "RollbackConfig", &mut fields, &mut spec.rollback)?;
    endpoint(reader, fields.below("EndpointSpec"), &mut spec)?;
    reader.finish("", fields)?;
    Ok(spec)
}

fn mode(mut fields: DockerFields) -> Result<Mode> {
    let mut modes = Vec::new();
    if let Some(mut replicated) = fields.object("Replicated") {
        let replicas = number(&mut replicated, "Replicas")?.unwrap_or(1);
        modes.push(Mode::Replicated { replicas });
        finish_strictly("Mode.Replicated", replicated)?;
    }
    if let Some(mut job) = fields.object("ReplicatedJob") {
        let max_concurrent = number(&mut job, "MaxConcurrent")?.unwrap_or(1);
        let total = number(&mut job, "TotalCompletions")?.unwrap_or(max_concurrent);
        modes.push(Mode::ReplicatedJob {
            total,
            max_concurrent,
        });
        finish_strictly("Mode.ReplicatedJob", job)?;
    }
    modes.extend(fields.object("Global").map(|_| Mode::Global));
    modes.extend(fields.object("GlobalJob").map(|_| Mode::GlobalJob));
    finish_strictly("Mode", fields)?;
    ensure!(modes.len() <= 1, "Mode: specify only one mode");
    Ok(modes.pop().unwrap_or(Mode::Replicated { replicas: 1 }))
}

fn networks(
    reader: &mut Reader,
    used: Vec<DockerFields>,
    source: &ServiceSource<'_>,
) -> Result<Vec<NetworkUse>> {
    let mut networks = Vec::new();
    for mut fields in used {
        networks.push(NetworkUse {
            network: (source.network)(&fields.text("Target").unwrap_or_default())?,
            aliases: fields.texts("Aliases"),
        });
        reader.finish("Networks", fields)?;
    }
    Ok(networks)
}

fn task(reader: &mut Reader, mut fields: DockerFields, task: &mut TaskSpec) -> Result<()> {
    choice(&mut fields, "Runtime", &[("container", ())])?;
    let container = fields.object("ContainerSpec");
    let container = container.context("TaskTemplate.ContainerSpec: an object is required")?;
    container::read(reader, container, &mut task.container)?;
    resources(reader, fields.below("Resources"), task)?;
    task.restart = restart(reader, fields.below("RestartPolicy"))?;
    placement(reader, fields.below("Placement"), task)?;
    let mut log = fields.below("LogDriver");
    let (name, options) = (log.text("Name"), log.table("Options"));
    task.log = (name.is_some() || !options.is_empty()).then(|| LogDriver {
        name: name.unwrap_or_default(),
        options,
    });
    reader.finish("LogDriver", log)?;
    task.force = number(&mut fields, "ForceUpdate")?.unwrap_or_default();
    reader.finish("TaskTemplate", fields)
}

fn resources(reader: &mut Reader, mut fields: DockerFields, task: &mut TaskSpec) -> Result<()> {
    let mut limits = fields.below("Limits");
    task.limits.nano_cpus = nonzero(&mut limits, "NanoCPUs")?;
    task.limits.memory = nonzero(&mut limits, "MemoryBytes")?;
    if reader.decides(&limits, "Pids", 41) {
        // -1 also means no limit.
        task.limits.pids = limits.positive("Pids").map(i64::unsigned_abs);
    }
    reader.finish("Resources.Limits", limits)?;
    let mut reserved = fields.below("Reservations");
    task.reservations.nano_cpus = number(&mut reserved, "NanoCPUs")?.unwrap_or_default();
    task.reservations.memory = number(&mut reserved, "MemoryBytes")?.unwrap_or_default();
    if reader.decides(&reserved, "GenericResources", 32) {
        task.generic = generic(reserved.items("GenericResources"))?;
    }
    reader.finish("Resources.Reservations", reserved)?;
    reader.finish("Resources", fields)
}

fn generic(items: Vec<DockerFields>) -> Result<BTreeMap<String, u64>> {
    let mut amounts = BTreeMap::new();
    for mut item in items {
        let mut amount = item.below("DiscreteResourceSpec");
        finish_strictly("GenericResources", item)?;
        let kind = amount.text("Kind").unwrap_or_default();
        let value = number(&mut amount, "Value")?.unwrap_or_default();
        finish_strictly("DiscreteResourceSpec", amount)?;
        if amounts.insert(kind.clone(), value).is_some() {
            bail!("GenericResources: \"{kind}\" is given twice");
        }
    }
    Ok(amounts)
}

fn restart(reader: &mut Reader, mut fields: DockerFields) -> Result<RestartPolicy> {
    let default = RestartPolicy::default();
    let conditions = [
        ("any", RestartCondition::Any),
        ("on-failure", RestartCondition::OnFailure),
        ("none", RestartCondition::None),
    ];
    let policy = RestartPolicy {
        condition: choice(&mut fields, "Condition", &conditions)?,
        delay: reader
            .duration(&mut fields, "Delay")?
            .unwrap_or(default.delay),
        max_attempts: nonzero(&mut fields, "MaxAttempts")?,
        window: reader
            .duration(&mut fields, "Window")?
            .unwrap_or(default.window),
    };
    reader.finish("RestartPolicy", fields)?;
    Ok(policy)
}

fn placement(reader: &mut Reader, mut fields: DockerFields, task: &mut TaskSpec) -> Result<()> {
    let constraints = fields.texts("Constraints");
    let constraints = constraints.iter().map(|it| parse("Constraints", it));
    task.constraints = constraints.collect::<Result<_>>()?;
    if reader.decides(&fields, "Preferences", 27) {
        task.spread.clear();
    }
    for mut preference in fields.items("Preferences") {
        let key = preference.below("Spread").text("SpreadDescriptor");
        let key = parse("SpreadDescriptor", &key.unwrap_or_default())?;
        task.spread.push(key);
        reader.finish("Placement.Preferences", preference)?;
    }
    if reader.decides(&fields, "MaxReplicas", 40) {
        task.max_per_node = nonzero(&mut fields, "MaxReplicas")?;
    }
    // Clients copy the platforms from the image when they pin its digest, and so does the manager.
    let derived = task.container.image.digest.is_some() || !task.platforms.is_empty();
    if !fields.items("Platforms").is_empty() && !derived {
        let warning = "Placement.Platforms was ignored: platforms come from the image; use a node.platform constraint";
        reader.warnings.push(warning.to_owned());
    }
    reader.finish("Placement", fields)
}

fn update(
    reader: &mut Reader,
    key: &str,
    service: &mut DockerFields,
    config: &mut UpdateConfig,
) -> Result<()> {
    let default = UpdateConfig::default();
    let Some(mut fields) = service.object(key) else {
        *config = UpdateConfig {
            progress_deadline: config.progress_deadline,
            ..default
        };
        return Ok(());
    };
    let actions = [
        ("pause", FailureAction::Pause),
        ("continue", FailureAction::Continue),
        ("rollback", FailureAction::Rollback),
    ];
    let orders = [
        ("stop-first", UpdateOrder::StopFirst),
        ("start-first", UpdateOrder::StartFirst),
    ];
    config.parallelism = number(&mut fields, "Parallelism")?.unwrap_or_default();
    config.delay = reader.duration(&mut fields, "Delay")?.unwrap_or_default();
    config.failure_action = choice(&mut fields, "FailureAction", &actions)?;
    config.order = choice(&mut fields, "Order", &orders)?;
    // Clients leave out a monitor of zero, both when it is unset and when they write it back.
    let unset = match config.monitor.is_zero() {
        true => config.monitor,
        false => default.monitor,
    };
    config.monitor = reader
        .nonzero_duration(&mut fields, "Monitor")?
        .unwrap_or(unset);
    let ratio = fields.fraction("MaxFailureRatio");
    let ratio: f64 = parse("MaxFailureRatio", ratio.as_deref().unwrap_or("0"))?;
    ensure!(
        (0.0..=1.0).contains(&ratio),
        "{key}.MaxFailureRatio: {ratio} is not between 0 and 1"
    );
    config.max_failure_millionths = parse("MaxFailureRatio", &format!("{:.0}", ratio.abs() * 1e6))?;
    reader.finish(key, fields)
}

fn endpoint(reader: &mut Reader, mut fields: DockerFields, spec: &mut ServiceSpec) -> Result<()> {
    let modes = [("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
    let protocols = [("tcp", Protocol::Tcp), ("udp", Protocol::Udp)];
    let publish = [
        ("ingress", PublishMode::Ingress),
        ("host", PublishMode::Host),
    ];
    spec.endpoint = choice(&mut fields, "Mode", &modes)?;
    let mut ports = Vec::new();
    for mut port in fields.items("Ports") {
        ports.push(PortSpec {
            protocol: choice(&mut port, "Protocol", &protocols)?,
            target: number(&mut port, "TargetPort")?.unwrap_or_default(),
            published: nonzero(&mut port, "PublishedPort")?,
            mode: choice(&mut port, "PublishMode", &publish)?,
            address: None,
        });
        reader.finish("EndpointSpec.Ports", port)?;
    }
    // Clients sort the ports, and another order would replace the tasks.
    let sorted = |ports: &[PortSpec]| {
        let key = |it: &PortSpec| {
            (
                it.target,
                it.published,
                it.protocol,
                it.mode == PublishMode::Host,
            )
        };
        let mut keys: Vec<_> = ports.iter().map(key).collect();
        keys.sort_unstable();
        keys
    };
    if sorted(&ports) != sorted(&spec.ports) {
        // Docker's JSON has no host address. A port that loses it would open at all addresses.
        let key = |it: &PortSpec| (it.protocol, it.published.ok_or(it.target));
        let limited = spec
            .ports
            .iter()
            .filter_map(|it| Some((key(it), it.address?)));
        let limited: std::collections::BTreeMap<_, _> = limited.collect();
        for port in &mut ports {
            port.address = limited.get(&key(port)).copied();
        }
        spec.ports = ports;
    }
    reader.finish("EndpointSpec", fields)
}

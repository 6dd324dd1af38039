//! Reads Docker's `ServiceSpec`. Pure.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_proto::ids::NetworkId;
use skep_proto::spec::{
    ContainerSpec, EndpointMode, FailureAction, LogDriver, Mode, NetworkUse, PortSpec, Protocol,
    PublishMode, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder,
};

use super::{Reader, choice, container, finish_strictly, nonzero, number, parse, placement};
use crate::echo::{self, OPTIONAL};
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
    let explicit = explicit(&json);
    let mut spec = read(reader, json, source)?;
    if let Some(current) = source.current {
        let mut written = service_spec(current);
        omit_empty(&mut written);
        let again = read(&mut Reader::new(reader.version), written, source);
        let is_same = |mut again: ServiceSpec| {
            // The manager's digest stays until the client changes the tasks in some other way.
            if spec.task.container.image.digest.is_none() && echo::follows_tag(current) {
                again.task.container.image.digest = None;
            }
            again.task == spec.task
        };
        if again.is_ok_and(is_same) {
            spec.task = current.task.clone();
        }
    }
    echo::record(&mut spec, std::mem::take(&mut reader.written), &explicit);
    // Spelling out a default is no change: clients write back what they have read with `insertDefaults`.
    let essential = |spec: &ServiceSpec| {
        let mut spec = spec.clone();
        let is_unpinned = spec.task.container.image.digest.is_none();
        spec.echoes.retain(|pointer, it| {
            let is_plain_tag = pointer == echo::IMAGE && is_unpinned && it.written == it.applied;
            !(is_plain_tag || echo::is_default(pointer, it))
        });
        spec
    };
    let same = source
        .current
        .filter(|it| essential(it) == essential(&spec));
    Ok(same.cloned().unwrap_or(spec))
}

/// Returns the optional settings that a request has.
fn explicit(json: &Value) -> Vec<&'static str> {
    let has = |pointer: &&str| {
        let found = pointer.split('/').skip(1).try_fold(json, |parent, key| {
            let mut fields = parent.as_object()?.iter();
            Some(fields.find(|(name, _)| name.eq_ignore_ascii_case(key))?.1)
        });
        found.is_some_and(|it| !it.is_null())
    };
    OPTIONAL.into_iter().filter(has).collect()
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
    let is_legacy = own.is_empty() && !legacy.is_empty();
    let has_both = !own.is_empty() && !legacy.is_empty();
    spec.task.networks = networks(reader, if is_legacy { legacy } else { own }, source)?;
    // A client that writes a spec back sends both fields.
    let echoed = spec.echoes.contains_key("/Networks")
        && source
            .current
            .is_some_and(|it| it.task.networks == spec.task.networks);
    if is_legacy || (has_both && echoed) {
        let mut used = crate::task_spec(&spec.task)["Networks"].take();
        omit_empty(&mut used);
        reader.written.push(("/Networks".to_owned(), used));
    }
    task(reader, template, &mut spec.task)?;
    update(reader, "UpdateConfig", &mut fields, &mut spec.update)?;
    update(reader, "RollbackConfig", &mut fields, &mut spec.rollback)?;
    endpoint(reader, fields.below("EndpointSpec"), &mut spec)?;
    drop_inapplicable(reader, &mut spec);
    reader.finish("", fields)?;
    Ok(spec)
}

/// Drops the settings that Docker accepts although they mean nothing in the service's mode.
fn drop_inapplicable(reader: &mut Reader, spec: &mut ServiceSpec) {
    let mut json = service_spec(spec);
    omit_empty(&mut json);
    let mut dropped = |pointer: &str, reason: &str| {
        let value = json.pointer(pointer).cloned().unwrap_or_default();
        let name = pointer.trim_start_matches('/').replace('/', ".");
        let warning = format!("{name} has no effect: {reason}");
        // An echo that is there already has the request's own value.
        reader.written.insert(0, (pointer.to_owned(), value));
        reader.warnings.push(warning);
    };
    let global = "a global service has one task on each node";
    if spec.mode.is_global() && spec.task.max_per_node.take().is_some() {
        dropped("/TaskTemplate/Placement/MaxReplicas", global);
    }
    if spec.mode.is_global() && !std::mem::take(&mut spec.task.spread).is_empty() {
        dropped("/TaskTemplate/Placement/Preferences", global);
    }
    for (pointer, config) in [
        ("/UpdateConfig", &mut spec.update),
        ("/RollbackConfig", &mut spec.rollback),
    ] {
        if spec.mode.is_job() && std::mem::take(config) != UpdateConfig::default() {
            dropped(pointer, "a change restarts the whole job");
        }
    }
    if spec.rollback.failure_action == FailureAction::Rollback {
        spec.rollback.failure_action = FailureAction::Pause;
        dropped(
            "/RollbackConfig/FailureAction",
            "a rollback that fails is paused",
        );
    }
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
    placement::resources(reader, fields.below("Resources"), task)?;
    task.restart = restart(reader, fields.below("RestartPolicy"))?;
    placement::read(reader, fields.below("Placement"), task)?;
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
    let (mut ports, mut rests) = (Vec::new(), Vec::new());
    for mut port in fields.items("Ports") {
        let read = PortSpec {
            protocol: choice(&mut port, "Protocol", &protocols)?,
            target: number(&mut port, "TargetPort")?.unwrap_or_default(),
            published: nonzero(&mut port, "PublishedPort")?,
            mode: choice(&mut port, "PublishMode", &publish)?,
            address: None,
        };
        ports.push(read.clone());
        rests.push((read, port));
    }
    // Clients sort the ports, and another order would replace the tasks.
    let sorted = |ports: &[PortSpec]| {
        let mut keys: Vec<_> = ports.iter().map(identity).collect();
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
        let limited: BTreeMap<_, _> = limited.collect();
        for port in &mut ports {
            port.address = limited.get(&key(port)).copied();
        }
        spec.ports = ports;
    }
    let positions = spec.ports.iter().enumerate();
    let positions: BTreeMap<_, _> = positions.map(|(at, it)| (identity(it), at)).collect();
    for (port, mut rest) in rests {
        let at = positions.get(&identity(&port)).copied().unwrap_or_default();
        rest.pointer = format!("/EndpointSpec/Ports/{at}");
        reader.finish("EndpointSpec.Ports", rest)?;
    }
    reader.finish("EndpointSpec", fields)
}

/// What Docker's JSON has of a port.
fn identity(port: &PortSpec) -> (u16, Option<u16>, Protocol, bool) {
    (
        port.target,
        port.published,
        port.protocol,
        port.mode == PublishMode::Host,
    )
}

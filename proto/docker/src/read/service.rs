//! Reads Docker's `ServiceSpec`. Pure.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use skep_proto::ids::NetworkId;
use skep_proto::spec::{
    ContainerSpec, FailureAction, LogDriver, Mode, NetworkUse, PortSpec, Protocol, PublishMode,
    RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig,
};

use super::{Reader, container, named, parse, placement};
use crate::model::{self, Model, Unread, given};
use crate::service_as_submitted::{self, OPTIONAL};
use crate::{DockerFields, names, omit_empty, service_spec};

/// What a service spec is read against.
pub struct ServiceSource<'a> {
    /// The spec that it replaces. Its settings that Docker's JSON does not have are kept.
    pub current: Option<&'a ServiceSpec>,
    /// Finds a network by name or ID.
    pub network: &'a dyn Fn(&str) -> Result<NetworkId>,
}

/// Reads a service spec. If its task template means the same as the current one, the result has exactly the current
/// one, so no task is replaced. As in Swarm, a job runs again after every update.
///
/// # Errors
/// Names the field that is invalid or unsupported.
pub fn service(
    reader: &mut Reader,
    json: Value,
    source: &ServiceSource<'_>,
) -> Result<ServiceSpec> {
    let model = || model::ServiceSpec::read(DockerFields::new(json.clone()));
    let (written, unread) = model();
    let mut request = crate::fields::known_part(&json, &model::to_json(&written));
    unread.restore_ignorable(&mut request);
    let explicit = explicit(&written);
    let mut spec = read(reader, written, unread, source)?;
    if let Some(current) = source.current {
        if spec.mode.is_job() && spec.task.force <= current.task.force {
            reader.echo("/TaskTemplate/ForceUpdate", spec.task.force);
            spec.task.force = current.task.force.saturating_add(1);
        }
        let mut written = service_spec(current);
        omit_empty(&mut written);
        let (written, unread) = Model::read(DockerFields::new(written));
        let again = read(&mut Reader::new(reader.version), written, unread, source);
        let is_same = |mut again: ServiceSpec| {
            // The manager's digest stays until the client changes the tasks in some other way.
            if spec.task.container.image.digest.is_none()
                && service_as_submitted::follows_tag(current)
            {
                again.task.container.image.digest = None;
            }
            again.task == spec.task
        };
        if again.is_ok_and(is_same) {
            spec.task = current.task.clone();
        }
    }
    service_as_submitted::record(&mut spec, std::mem::take(&mut reader.written), &explicit);
    let (written, unread) = model();
    let first = ServiceSource {
        current: None,
        ..*source
    };
    let alone = read(&mut Reader::new(reader.version), written, unread, &first)?;
    service_as_submitted::spelling::record(&mut spec, &alone, &request);
    Ok(spec)
}

/// Returns the optional settings that a request has.
fn explicit(it: &model::ServiceSpec) -> Vec<&'static str> {
    let container = it.task.container.as_ref();
    let are_given = [
        it.update.is_some(),
        it.rollback.is_some(),
        it.task.restart.is_some(),
        container.is_some_and(|it| it.stop_grace_period.is_some()),
    ];
    let all = OPTIONAL.into_iter().zip(are_given);
    all.filter_map(|(it, is_given)| is_given.then_some(it))
        .collect()
}

fn read(
    reader: &mut Reader,
    it: model::ServiceSpec,
    mut unread: Unread,
    source: &ServiceSource<'_>,
) -> Result<ServiceSpec> {
    unread.refuse_invalid()?;
    let blank = || ServiceSpec::new("", TaskSpec::new(ContainerSpec::new("")));
    let mut spec = source.current.cloned().unwrap_or_else(blank);
    spec.name = given(it.name).unwrap_or(spec.name);
    spec.labels = it.labels.into();
    spec.mode = mode(it.mode)?;
    let (own, legacy) = (&it.task.networks, &it.networks.unwrap_or_default());
    let is_legacy = own.is_empty() && !legacy.is_empty();
    let has_both = !own.is_empty() && !legacy.is_empty();
    if has_both {
        unread
            .fields
            .retain(|it| !it.parent.starts_with("/Networks/"));
    }
    let network = |used: &model::NetworkUse| {
        Ok(NetworkUse {
            network: (source.network)(&used.target)?,
            aliases: used.aliases.clone(),
        })
    };
    let used = if is_legacy { legacy } else { own };
    spec.task.networks = used.iter().map(network).collect::<Result<_>>()?;
    // A client that writes a spec back sends both fields.
    let echoed = spec.echoes.contains_key("/Networks")
        && source
            .current
            .is_some_and(|it| it.task.networks == spec.task.networks);
    if is_legacy || (has_both && echoed) {
        let mut used = crate::task_spec(&spec.task)["Networks"].take();
        omit_empty(&mut used);
        reader.echo("/Networks", used);
    }
    task(reader, it.task, &mut spec.task)?;
    update(reader, "UpdateConfig", it.update, &mut spec.update)?;
    update(reader, "RollbackConfig", it.rollback, &mut spec.rollback)?;
    endpoint(it.endpoint, &mut unread, &mut spec)?;
    drop_inapplicable(reader, &mut spec);
    reader.finish_request(unread)?;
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
        spec.rollback.failure_action = FailureAction::Auto;
        dropped(
            "/RollbackConfig/FailureAction",
            "a rollback that fails is paused",
        );
    }
}

fn mode(it: model::Mode) -> Result<Mode> {
    let replicated = |replicas: Option<u32>| Mode::Replicated {
        replicas: replicas.unwrap_or(1),
    };
    let job = |job: model::ReplicatedJob| Mode::ReplicatedJob {
        total: job.total.or(job.max_concurrent).unwrap_or(1),
        max_concurrent: job.max_concurrent.unwrap_or(1),
    };
    let modes = [
        it.replicated.map(|it| replicated(it.replicas)),
        it.replicated_job.map(job),
        it.global.map(|_| Mode::Global),
        it.global_job.map(|_| Mode::GlobalJob),
    ];
    let mut modes = modes.into_iter().flatten();
    let mode = modes.next().unwrap_or(replicated(None));
    ensure!(modes.next().is_none(), "Mode: specify only one mode");
    Ok(mode)
}

fn task(reader: &mut Reader, it: model::TaskSpec, task: &mut TaskSpec) -> Result<()> {
    named("Runtime", &it.runtime, &[("container", ())])?;
    let missing = "TaskTemplate.ContainerSpec: an object is required";
    container::read(reader, it.container.context(missing)?, &mut task.container)?;
    placement::resources(reader, it.resources, task)?;
    task.restart = restart(reader, it.restart.unwrap_or_default())?;
    placement::read(reader, it.placement, task)?;
    let model::Driver { name, options } = it.log.unwrap_or_default();
    let name = name.unwrap_or_default();
    task.log = (!name.is_empty() || !options.is_empty()).then_some(LogDriver { name, options });
    task.force = it.force_update;
    Ok(())
}

fn restart(reader: &mut Reader, it: model::RestartPolicy) -> Result<RestartPolicy> {
    let default = RestartPolicy::default();
    let mut duration = |key, nanos| reader.duration("/TaskTemplate/RestartPolicy", key, nanos);
    Ok(RestartPolicy {
        condition: named("Condition", &it.condition, names::CONDITIONS)?,
        delay: it.delay.map_or(default.delay, |it| duration("Delay", it)),
        max_attempts: given(it.max_attempts),
        window: it
            .window
            .map_or(default.window, |it| duration("Window", it)),
    })
}

fn update(
    reader: &mut Reader,
    key: &str,
    written: Option<model::UpdateConfig>,
    config: &mut UpdateConfig,
) -> Result<()> {
    let default = UpdateConfig::default();
    let Some(it) = written else {
        *config = UpdateConfig {
            progress_deadline: config.progress_deadline,
            ..default
        };
        return Ok(());
    };
    let parent = format!("/{key}");
    let was_default = config.failure_action == FailureAction::Auto;
    config.parallelism = it.parallelism.unwrap_or_default();
    config.delay = reader.duration(&parent, "Delay", it.delay);
    let action = named("FailureAction", &it.failure_action, names::FAILURE_ACTIONS)?;
    let is_default = match action {
        _ if it.failure_action.is_empty() => true,
        FailureAction::Pause => key == "RollbackConfig",
        // A client writes back what it was shown for the default.
        FailureAction::Rollback => key == "UpdateConfig" && was_default,
        FailureAction::Auto | FailureAction::Continue => false,
    };
    config.failure_action = if is_default {
        FailureAction::Auto
    } else {
        action
    };
    config.order = named("Order", &it.order, names::ORDERS)?;
    // Clients leave out a monitor of zero, both when it is unset and when they write it back.
    if it.monitor > 0 || !config.monitor.is_zero() {
        let monitor = reader.duration(&parent, "Monitor", it.monitor);
        config.monitor = given(monitor).unwrap_or(default.monitor);
    }
    let ratio = it.max_failure_ratio.unwrap_or_default();
    ensure!(
        (0.0..=1.0).contains(&ratio),
        "{key}.MaxFailureRatio: {ratio} is not between 0 and 1"
    );
    config.max_failure_millionths = parse("MaxFailureRatio", &format!("{:.0}", ratio.abs() * 1e6))?;
    Ok(())
}

fn endpoint(it: model::EndpointSpec, unread: &mut Unread, spec: &mut ServiceSpec) -> Result<()> {
    spec.endpoint = named("Mode", &it.mode, names::ENDPOINT_MODES)?;
    let port = |port: &model::Port| {
        Ok(PortSpec {
            protocol: named("Protocol", &port.protocol, names::PROTOCOLS)?,
            target: port.target,
            published: given(port.published),
            mode: named("PublishMode", &port.mode, names::PUBLISH_MODES)?,
            address: None,
        })
    };
    let mut ports: Vec<PortSpec> = it.ports.iter().map(port).collect::<Result<_>>()?;
    let written = Vec::from_iter(ports.iter().map(identity));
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
    // An echo follows its port to the position that the spec has it in.
    for field in &mut unread.fields {
        let index = field.parent.strip_prefix("/EndpointSpec/Ports/");
        let port = index.and_then(|it| written.get(it.parse::<usize>().ok()?));
        if let Some(at) = port.and_then(|it| positions.get(it)) {
            field.parent = format!("/EndpointSpec/Ports/{at}");
        }
    }
    Ok(())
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

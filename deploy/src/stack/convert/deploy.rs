//! Converts a service's `deploy` section: mode, updates, restart policy, resources and placement. Pure.

use std::collections::BTreeMap;

use skep_proto::constraint::{Constraint, Key};
use skep_proto::spec::{
    Autoscale, EndpointMode, FailureAction, Mode, RestartCondition, ServiceSpec, TaskSpec,
    UpdateConfig, UpdateOrder,
};
use skep_proto::unit;

use super::fields::Fields;
use crate::stack::location::ComposeError;

/// The modes of a service.
#[derive(Clone, Copy)]
enum Kind {
    Replicated,
    Global,
    ReplicatedJob,
    GlobalJob,
}

/// Applies the `deploy` section to the spec.
pub fn apply(deploy: &Fields<'_>, spec: &mut ServiceSpec) -> Result<(), ComposeError> {
    spec.mode = mode(deploy, spec.mode)?;
    let endpoints = [("vip", EndpointMode::Vip), ("dnsrr", EndpointMode::Dnsrr)];
    spec.endpoint = deploy
        .word("endpoint_mode", &endpoints)?
        .unwrap_or(EndpointMode::Vip);
    if let Some(fields) = deploy.below("update_config")? {
        spec.update = update(&fields)?;
    }
    if let Some(fields) = deploy.below("rollback_config")? {
        spec.rollback = update(&fields)?;
        if spec.rollback.failure_action == FailureAction::Rollback {
            fields.warn(
                "failure_action",
                "a rollback cannot be rolled back; it pauses if it fails",
            );
        }
        spec.rollback.failure_action = spec.rollback.failure_action.for_rollback();
    }
    if let Some(fields) = deploy.below("restart_policy")? {
        restart(&fields, &mut spec.task)?;
    }
    if let Some(fields) = deploy.below("resources")? {
        resources(&fields, &mut spec.task)?;
    }
    if let Some(fields) = deploy.below("placement")? {
        placement(&fields, &mut spec.task)?;
    }
    drop_inapplicable(deploy, spec);
    Ok(())
}

/// Applies the `x-skep` section to the spec.
pub fn apply_extension(fields: &Fields<'_>, spec: &mut ServiceSpec) -> Result<(), ComposeError> {
    let actions = [("keep", false), ("stop", true)];
    spec.task.fenced = fields.word("on_partition", &actions)?.unwrap_or_default();
    spec.lost_after = fields.duration("lost_after")?;

    if let Some(fields) = fields.below("autoscale")? {
        let missing = |key: &str| fields.wrong(format!("{key} is missing"));
        spec.autoscale = Some(Autoscale {
            min: fields.number("min")?.unwrap_or(1),
            max: fields.number("max")?.ok_or_else(|| missing("max"))?,
            cpu_percent: fields
                .read("cpu", Autoscale::percent)?
                .ok_or_else(|| missing("cpu"))?,
            window: fields.duration("window")?.unwrap_or(Autoscale::WINDOW),
        });
    }
    Ok(())
}

/// Drops the settings that mean nothing in the service's mode. They often come from an anchor that all services share.
fn drop_inapplicable(deploy: &Fields<'_>, spec: &mut ServiceSpec) {
    if matches!(spec.mode, Mode::Global | Mode::GlobalJob) {
        // One task on a node is within every limit.
        spec.task.max_per_node = None;
        if !std::mem::take(&mut spec.task.spread).is_empty() {
            deploy.warn(
                "placement",
                "preferences are ignored: a global service has one task on each node",
            );
        }
    }
    for (key, config) in [
        ("update_config", &mut spec.update),
        ("rollback_config", &mut spec.rollback),
    ] {
        if spec.mode.is_job() && std::mem::take(config) != UpdateConfig::default() {
            deploy.warn(key, "it is ignored: a change restarts the whole job");
        }
    }
}

fn mode(deploy: &Fields<'_>, declared: Mode) -> Result<Mode, ComposeError> {
    let kinds = [
        ("replicated", Kind::Replicated),
        ("global", Kind::Global),
        ("replicated-job", Kind::ReplicatedJob),
        ("global-job", Kind::GlobalJob),
    ];
    let kind = deploy.word("mode", &kinds)?.unwrap_or(Kind::Replicated);
    let replicas: Option<u32> = deploy.number("replicas")?;
    if matches!(kind, Kind::Global | Kind::GlobalJob) && replicas.is_some() {
        deploy.warn(
            "replicas",
            "it is ignored: a global service has one task on each node",
        );
    }
    match kind {
        Kind::Replicated => Ok(replicas.map_or(declared, |replicas| Mode::Replicated { replicas })),
        Kind::ReplicatedJob => {
            let total = replicas.or(declared.replicas()).unwrap_or(1);
            Ok(Mode::ReplicatedJob {
                total,
                max_concurrent: total.max(1),
            })
        }
        Kind::Global => Ok(Mode::Global),
        Kind::GlobalJob => Ok(Mode::GlobalJob),
    }
}

fn update(fields: &Fields<'_>) -> Result<UpdateConfig, ComposeError> {
    let usual = UpdateConfig::default();
    let actions = [
        ("pause", FailureAction::Pause),
        ("continue", FailureAction::Continue),
        ("rollback", FailureAction::Rollback),
    ];
    let orders = [
        ("stop-first", UpdateOrder::StopFirst),
        ("start-first", UpdateOrder::StartFirst),
    ];
    Ok(UpdateConfig {
        parallelism: fields.number("parallelism")?.unwrap_or(usual.parallelism),
        delay: fields.duration("delay")?.unwrap_or(usual.delay),
        failure_action: fields
            .word("failure_action", &actions)?
            .unwrap_or(usual.failure_action),
        // As in Docker, zero means the default.
        monitor: fields
            .duration("monitor")?
            .filter(|monitor| !monitor.is_zero())
            .unwrap_or(usual.monitor),
        max_failure_millionths: fields
            .read("max_failure_ratio", unit::share)?
            .unwrap_or(usual.max_failure_millionths),
        order: fields.word("order", &orders)?.unwrap_or(usual.order),
        progress_deadline: usual.progress_deadline,
    })
}

fn restart(fields: &Fields<'_>, task: &mut TaskSpec) -> Result<(), ComposeError> {
    let policy = &mut task.restart;
    let conditions = [
        ("none", RestartCondition::None),
        ("on-failure", RestartCondition::OnFailure),
        ("any", RestartCondition::Any),
        // Compose takes the words of `restart` too.
        ("no", RestartCondition::None),
        ("always", RestartCondition::Any),
        ("unless-stopped", RestartCondition::Any),
    ];
    if let Some(condition) = fields.word("condition", &conditions)? {
        policy.condition = condition;
    }
    if let Some(delay) = fields.duration("delay")? {
        policy.delay = delay;
    }
    if let Some(window) = fields.duration("window")? {
        policy.window = window;
    }
    if let Some(max) = fields.number::<u32>("max_attempts")? {
        policy.max_attempts = Some(max).filter(|max| *max > 0);
    }
    Ok(())
}

fn resources(fields: &Fields<'_>, task: &mut TaskSpec) -> Result<(), ComposeError> {
    if let Some(limits) = fields.below("limits")? {
        let (cpus, memory) = (limits.cpus("cpus")?, limits.bytes("memory")?);
        task.limits.nano_cpus = cpus.or(task.limits.nano_cpus).filter(|cpus| *cpus > 0);
        task.limits.memory = memory.or(task.limits.memory).filter(|bytes| *bytes > 0);
        if let Some(pids) = limits.number::<i64>("pids")? {
            task.limits.pids = u64::try_from(pids).ok().filter(|pids| *pids > 0);
        }
    }
    if let Some(reserved) = fields.below("reservations")? {
        if let Some(cpus) = reserved.cpus("cpus")? {
            task.reservations.nano_cpus = cpus;
        }
        if let Some(memory) = reserved.bytes("memory")? {
            task.reservations.memory = memory;
        }
        task.generic = generic(&reserved)?;
    }
    Ok(())
}

fn generic(reserved: &Fields<'_>) -> Result<BTreeMap<String, u64>, ComposeError> {
    let mut found = BTreeMap::new();
    for item in reserved.items("generic_resources")? {
        let Some(discrete) = item.below("discrete_resource_spec")? else {
            return Err(item.wrong("discrete_resource_spec is missing"));
        };
        let kind = discrete.needed("kind")?.to_owned();
        let value = discrete.number("value")?;
        let value = value.ok_or_else(|| discrete.wrong("value is missing"))?;
        if found.insert(kind.clone(), value).is_some() {
            return Err(discrete.wrong(format!("\"{kind}\" is reserved twice")));
        }
    }
    Ok(found)
}

fn placement(fields: &Fields<'_>, task: &mut TaskSpec) -> Result<(), ComposeError> {
    task.constraints = fields.each("constraints", |text| {
        let read = Constraint::from_any_case(text);
        read.map_err(|error| error.to_string())
    })?;
    for item in fields.items("preferences")? {
        let spread = item.read("spread", |text| {
            // Parse it as the key of a constraint, which has the same syntax.
            let read = Constraint::from_any_case(&format!("{text}==any"));
            read.map(|constraint| constraint.key)
                .map_err(|_| format!("\"{text}\" is not a key such as node.labels.zone"))
        })?;
        let spread: Key = spread.ok_or_else(|| item.wrong("spread is missing"))?;
        task.spread.push(spread);
    }
    let max: Option<u32> = fields.number("max_replicas_per_node")?;
    task.max_per_node = max.filter(|max| *max > 0);
    Ok(())
}

//! A service in the format of Docker's API.

use std::collections::BTreeMap;

use anyhow::Context;
use serde_json::Value;
use skep_proto::service::{PortBinding, Service};
use skep_proto::spec::{
    FailureAction, Mode, PortSpec, Protocol, PublishMode, ServiceSpec, TaskSpec, UpdateConfig,
};
use skep_proto::wire;

use crate::container::container;
use crate::model::{self, Empty, to_json};
use crate::names::{self, name};
use crate::values::{nanoseconds, rfc3339, texts};

/// Converts a service entry.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn service(entry: &wire::ServiceEntry) -> anyhow::Result<Value> {
    let message = entry.service.clone();
    let it = Service::try_from(message.context("the response has no service")?)?;
    let mut shown = model::Service::from(&it);
    shown.status = Some(model::ServiceStatus {
        running: entry.running,
        desired: entry.desired,
    });
    Ok(to_json(&shown))
}

/// Converts a service, without its task counts.
pub fn service_of(it: &Service) -> Value {
    to_json(&model::Service::from(it))
}

impl From<&Service> for model::Service {
    fn from(it: &Service) -> Self {
        let vips = it.vips.iter().map(|(network, address)| model::VirtualIp {
            network: network.to_string(),
            address: address.to_string(),
        });
        Self {
            id: it.id.to_string(),
            version: it.version.into(),
            created: rfc3339(it.created),
            updated: rfc3339(it.updated),
            spec: spec(&it.spec),
            endpoint: model::Endpoint {
                spec: endpoint(&it.spec),
                ports: it.ports.iter().map(binding).collect(),
                vips: vips.collect(),
            },
            update: it.update.as_ref().map(|update| model::UpdateStatus {
                state: update.state.to_string(),
                started: rfc3339(update.started),
                completed: update.ended.map(rfc3339),
                message: Some(update.message.clone()),
            }),
            status: None,
            job: None,
        }
    }
}

/// Converts a service spec.
pub fn service_spec(spec: &ServiceSpec) -> Value {
    to_json(&self::spec(spec))
}

fn spec(spec: &ServiceSpec) -> model::ServiceSpec {
    model::ServiceSpec {
        name: spec.name.clone(),
        labels: spec.labels.to_map(),
        task: template(&spec.task),
        mode: mode(spec.mode),
        update: Some(update(&spec.update, FailureAction::Rollback)),
        rollback: Some(update(&spec.rollback, FailureAction::Pause)),
        networks: None,
        endpoint: endpoint(spec),
    }
}

/// Converts a task spec.
pub fn task_spec(spec: &TaskSpec) -> Value {
    to_json(&template(spec))
}

fn template(spec: &TaskSpec) -> model::TaskSpec {
    let (limits, restart, cgroup) = (&spec.limits, &spec.restart, &spec.container.cgroup);
    let preferences = spec.spread.iter().map(|key| model::Preference {
        spread: model::Spread {
            descriptor: key.to_string(),
        },
    });
    let platforms = spec.platforms.iter().map(|it| model::Platform {
        arch: it.arch.clone(),
        os: it.os.clone(),
    });
    let networks = spec.networks.iter().map(|used| model::NetworkUse {
        target: used.network.to_string(),
        aliases: used.aliases.clone(),
    });
    model::TaskSpec {
        container: Some(container(&spec.container)),
        resources: model::TaskResources {
            limits: model::Limits {
                nano_cpus: limits.nano_cpus.unwrap_or_default(),
                memory: limits.memory.unwrap_or_default(),
                pids: Some(limits.pids.map_or(0, crate::values::signed)),
            },
            reservations: model::Resources {
                nano_cpus: spec.reservations.nano_cpus,
                memory: spec.reservations.memory,
                generic: Some(generic(&spec.generic)),
            },
            swap: cgroup.swap.map(|it| it.plus(0)),
            swappiness: crate::isolation::swappiness(cgroup),
        },
        restart: Some(model::RestartPolicy {
            condition: name(names::CONDITIONS, restart.condition),
            delay: Some(nanoseconds(restart.delay)),
            max_attempts: restart.max_attempts.unwrap_or_default(),
            window: Some(nanoseconds(restart.window)),
        }),
        placement: model::Placement {
            constraints: texts(&spec.constraints),
            preferences: Some(preferences.collect()),
            max_replicas: Some(spec.max_per_node.unwrap_or_default()),
            platforms: Some(platforms.collect()),
        },
        networks: networks.collect(),
        log: spec.log.clone().map(|log| model::Driver {
            name: Some(log.name),
            options: log.options,
        }),
        force_update: spec.force,
        runtime: "container".to_owned(),
    }
}

pub(super) fn generic(amounts: &BTreeMap<String, u64>) -> Vec<model::GenericResource> {
    let shown = |(kind, value)| model::GenericResource {
        discrete: Some(model::DiscreteResource { kind, value }),
        named: None,
    };
    amounts.clone().into_iter().map(shown).collect()
}

fn mode(mode: Mode) -> model::Mode {
    let mut shown = model::Mode::default();
    match mode {
        Mode::Replicated { replicas } => {
            shown.replicated.get_or_insert_default().replicas = Some(replicas)
        }
        Mode::Global => shown.global = Some(Empty::new()),
        Mode::ReplicatedJob {
            total,
            max_concurrent,
        } => {
            let job = shown.replicated_job.get_or_insert_default();
            (job.total, job.max_concurrent) = (Some(total), Some(max_concurrent));
        }
        Mode::GlobalJob => shown.global_job = Some(Empty::new()),
    }
    shown
}

/// `usual` is what the default failure action mostly does.
fn update(config: &UpdateConfig, usual: FailureAction) -> model::UpdateConfig {
    let action = match config.failure_action {
        FailureAction::Auto => usual,
        chosen => chosen,
    };

    model::UpdateConfig {
        parallelism: Some(config.parallelism),
        delay: nanoseconds(config.delay),
        failure_action: name(names::FAILURE_ACTIONS, action),
        monitor: nanoseconds(config.monitor),
        max_failure_ratio: Some(f64::from(config.max_failure_millionths) / 1e6),
        order: name(names::ORDERS, config.order),
    }
}

fn endpoint(spec: &ServiceSpec) -> model::EndpointSpec {
    let shown = |it: &PortSpec| port(it.protocol, it.target, it.published.unwrap_or(0), it.mode);
    model::EndpointSpec {
        mode: name(names::ENDPOINT_MODES, spec.endpoint),
        ports: spec.ports.iter().map(shown).collect(),
    }
}

/// Converts a published port.
pub fn port_binding(port: &PortBinding) -> Value {
    to_json(&binding(port))
}

fn binding(it: &PortBinding) -> model::Port {
    port(it.protocol, it.target, it.published, it.mode)
}

fn port(protocol: Protocol, target: u16, published: u16, mode: PublishMode) -> model::Port {
    model::Port {
        protocol: name(names::PROTOCOLS, protocol),
        target,
        published,
        mode: name(names::PUBLISH_MODES, mode),
    }
}

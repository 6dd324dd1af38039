//! Wire conversions for service and task specs.

use std::time::Duration;

use super::field::{digest, enumeration, id, list, message, millis, number, optional};
use super::{WireError, WireId};
use crate::constraint::{Constraint, Key};
use crate::image::{Image, ImageRef};
use crate::resources::{Limits, Resources};
use crate::spec::{
    Autoscale, Echo, EndpointMode, FailureAction, LogDriver, Mode, NetworkUse, Platform, PortSpec,
    RestartPolicy, ServiceSpec, TaskSpec, UpdateConfig,
};
use crate::wire;

impl From<&ServiceSpec> for wire::ServiceSpec {
    fn from(spec: &ServiceSpec) -> Self {
        Self {
            name: spec.name.clone(),
            labels: spec.labels.to_map(),
            mode: Some(spec.mode.into()),
            autoscale: spec.autoscale.map(Into::into),
            task: Some((&spec.task).into()),
            ports: spec.ports.iter().map(Into::into).collect(),
            endpoint: Some(wire::EndpointMode::from(spec.endpoint).into()),
            update: Some((&spec.update).into()),
            rollback: Some((&spec.rollback).into()),
            lost_after_ms: spec.lost_after.map(millis),
            echoes: (spec.echoes.iter())
                .map(|(pointer, echo)| (pointer.clone(), echo.into()))
                .collect(),
        }
    }
}

impl TryFrom<wire::ServiceSpec> for ServiceSpec {
    type Error = WireError;

    fn try_from(from: wire::ServiceSpec) -> Result<Self, WireError> {
        let mode = from.mode.ok_or_else(|| WireError::missing("mode"))?;
        let endpoint = from
            .endpoint
            .map(|mode| enumeration::<wire::EndpointMode, _>(mode, "endpoint"));
        Ok(Self {
            name: from.name,
            labels: from.labels.into(),
            mode: mode.into(),
            autoscale: from.autoscale.map(Into::into),
            task: message(from.task, "task")?,
            ports: list(from.ports, "ports")?,
            endpoint: endpoint.transpose()?.unwrap_or(EndpointMode::Vip),
            update: optional(from.update, "update")?.unwrap_or_default(),
            rollback: optional(from.rollback, "rollback")?.unwrap_or_default(),
            lost_after: from.lost_after_ms.map(Duration::from_millis),
            echoes: (from.echoes.into_iter())
                .map(|(pointer, echo)| (pointer, echo.into()))
                .collect(),
        })
    }
}

impl From<Autoscale> for wire::Autoscale {
    fn from(from: Autoscale) -> Self {
        Self {
            min: from.min,
            max: from.max,
            cpu_percent: from.cpu_percent,
            window_ms: millis(from.window),
        }
    }
}

impl From<wire::Autoscale> for Autoscale {
    fn from(from: wire::Autoscale) -> Self {
        let window = Duration::from_millis(from.window_ms);
        Self {
            min: from.min,
            max: from.max,
            cpu_percent: from.cpu_percent,
            window,
        }
    }
}

impl From<&Echo> for wire::Echo {
    fn from(echo: &Echo) -> Self {
        let Echo { written, applied } = echo.clone();
        Self { written, applied }
    }
}

impl From<wire::Echo> for Echo {
    fn from(wire::Echo { written, applied }: wire::Echo) -> Self {
        Self { written, applied }
    }
}

impl From<Mode> for wire::service_spec::Mode {
    fn from(mode: Mode) -> Self {
        match mode {
            Mode::Replicated { replicas } => Self::Replicated(wire::Replicated { replicas }),
            Mode::Global => Self::Global(wire::Global {}),
            Mode::ReplicatedJob {
                total,
                max_concurrent,
            } => Self::ReplicatedJob(wire::ReplicatedJob {
                total,
                max_concurrent,
            }),
            Mode::GlobalJob => Self::GlobalJob(wire::GlobalJob {}),
        }
    }
}

impl From<wire::service_spec::Mode> for Mode {
    fn from(mode: wire::service_spec::Mode) -> Self {
        use wire::service_spec::Mode as Wire;
        match mode {
            Wire::Replicated(wire::Replicated { replicas }) => Self::Replicated { replicas },
            Wire::Global(wire::Global {}) => Self::Global,
            Wire::ReplicatedJob(wire::ReplicatedJob {
                total,
                max_concurrent,
            }) => Self::ReplicatedJob {
                total,
                max_concurrent,
            },
            Wire::GlobalJob(wire::GlobalJob {}) => Self::GlobalJob,
        }
    }
}

impl From<&UpdateConfig> for wire::UpdateConfig {
    fn from(config: &UpdateConfig) -> Self {
        let action = match config.failure_action {
            FailureAction::Auto | FailureAction::Pause => wire::FailureAction::Pause,
            FailureAction::Continue => wire::FailureAction::Continue,
            FailureAction::Rollback => wire::FailureAction::Rollback,
        };

        Self {
            parallelism: config.parallelism,
            delay_ms: millis(config.delay),
            failure_action: action.into(),
            is_action_chosen: config.failure_action == FailureAction::Pause,
            monitor_ms: millis(config.monitor),
            max_failure_millionths: config.max_failure_millionths,
            order: wire::UpdateOrder::from(config.order).into(),
            progress_deadline_ms: config.progress_deadline.map(millis),
        }
    }
}

impl TryFrom<wire::UpdateConfig> for UpdateConfig {
    type Error = WireError;

    fn try_from(from: wire::UpdateConfig) -> Result<Self, WireError> {
        let failure_action = match from.failure_action() {
            wire::FailureAction::Pause if from.is_action_chosen => FailureAction::Pause,
            wire::FailureAction::Pause => FailureAction::Auto,
            wire::FailureAction::Continue => FailureAction::Continue,
            wire::FailureAction::Rollback => FailureAction::Rollback,
            wire::FailureAction::Unspecified => {
                return Err(WireError::new("failure_action", "has no known value"));
            }
        };

        Ok(Self {
            parallelism: from.parallelism,
            delay: Duration::from_millis(from.delay_ms),
            failure_action,
            monitor: Duration::from_millis(from.monitor_ms),
            max_failure_millionths: from.max_failure_millionths,
            order: enumeration::<wire::UpdateOrder, _>(from.order, "order")?,
            progress_deadline: from.progress_deadline_ms.map(Duration::from_millis),
        })
    }
}

impl From<&TaskSpec> for wire::TaskSpec {
    fn from(spec: &TaskSpec) -> Self {
        Self {
            container: Some((&spec.container).into()),
            limits: Some(spec.limits.into()),
            reservations: Some(spec.reservations.into()),
            restart: Some((&spec.restart).into()),
            constraints: spec.constraints.iter().map(Into::into).collect(),
            networks: spec.networks.iter().map(Into::into).collect(),
            spread: spec.spread.iter().map(Into::into).collect(),
            max_per_node: spec.max_per_node,
            platforms: spec.platforms.iter().map(Into::into).collect(),
            generic: spec.generic.clone(),
            log: spec.log.as_ref().map(Into::into),
            force: spec.force,
            fenced: spec.fenced,
        }
    }
}

impl TryFrom<wire::TaskSpec> for TaskSpec {
    type Error = WireError;

    fn try_from(from: wire::TaskSpec) -> Result<Self, WireError> {
        Ok(Self {
            container: message(from.container, "container")?,
            limits: message(from.limits, "limits")?,
            reservations: message(from.reservations, "reservations")?,
            restart: message(from.restart, "restart")?,
            constraints: list(from.constraints, "constraints")?,
            networks: list(from.networks, "networks")?,
            spread: list(from.spread, "spread")?,
            max_per_node: from.max_per_node,
            platforms: from.platforms.into_iter().map(Into::into).collect(),
            generic: from.generic,
            log: from.log.map(Into::into),
            force: from.force,
            fenced: from.fenced,
        })
    }
}

impl From<&Platform> for wire::Platform {
    fn from(platform: &Platform) -> Self {
        Self {
            os: platform.os.clone(),
            arch: platform.arch.clone(),
        }
    }
}

impl From<wire::Platform> for Platform {
    fn from(from: wire::Platform) -> Self {
        Self {
            os: from.os,
            arch: from.arch,
        }
    }
}

impl From<&LogDriver> for wire::LogDriver {
    fn from(driver: &LogDriver) -> Self {
        Self {
            name: driver.name.clone(),
            options: driver.options.clone(),
        }
    }
}

impl From<wire::LogDriver> for LogDriver {
    fn from(from: wire::LogDriver) -> Self {
        Self {
            name: from.name,
            options: from.options,
        }
    }
}

impl From<&ImageRef> for wire::ImageRef {
    fn from(image: &ImageRef) -> Self {
        Self {
            name: image.name.clone(),
            digest: image.digest.map(|digest| digest.0.to_vec()),
        }
    }
}

impl TryFrom<wire::ImageRef> for ImageRef {
    type Error = WireError;

    fn try_from(from: wire::ImageRef) -> Result<Self, WireError> {
        Ok(Self {
            name: from.name,
            digest: from
                .digest
                .map(|bytes| digest(&bytes, "digest"))
                .transpose()?,
        })
    }
}

impl From<&Image> for wire::Image {
    fn from(image: &Image) -> Self {
        Self {
            name: image.name.clone(),
            digest: image.digest.0.to_vec(),
            size: image.size,
            named_by: image.named_by.map(WireId::to_bytes),
        }
    }
}

impl TryFrom<wire::Image> for Image {
    type Error = WireError;

    fn try_from(from: wire::Image) -> Result<Self, WireError> {
        let named_by = from.named_by.map(|bytes| id(&bytes, "named_by"));
        Ok(Self {
            name: from.name,
            digest: digest(&from.digest, "digest")?,
            size: from.size,
            named_by: named_by.transpose()?,
        })
    }
}

impl From<Resources> for wire::Resources {
    fn from(resources: Resources) -> Self {
        Self {
            nano_cpus: resources.nano_cpus,
            memory: resources.memory,
        }
    }
}

impl TryFrom<wire::Resources> for Resources {
    type Error = WireError;

    fn try_from(from: wire::Resources) -> Result<Self, WireError> {
        Ok(Self {
            nano_cpus: from.nano_cpus,
            memory: from.memory,
        })
    }
}

impl From<Limits> for wire::Limits {
    fn from(limits: Limits) -> Self {
        Self {
            nano_cpus: limits.nano_cpus,
            memory: limits.memory,
            pids: limits.pids,
        }
    }
}

impl TryFrom<wire::Limits> for Limits {
    type Error = WireError;

    fn try_from(from: wire::Limits) -> Result<Self, WireError> {
        Ok(Self {
            nano_cpus: from.nano_cpus,
            memory: from.memory,
            pids: from.pids,
        })
    }
}

impl From<&RestartPolicy> for wire::RestartPolicy {
    fn from(policy: &RestartPolicy) -> Self {
        Self {
            condition: wire::RestartCondition::from(policy.condition).into(),
            delay_ms: millis(policy.delay),
            max_attempts: policy.max_attempts,
            window_ms: millis(policy.window),
        }
    }
}

impl TryFrom<wire::RestartPolicy> for RestartPolicy {
    type Error = WireError;

    fn try_from(from: wire::RestartPolicy) -> Result<Self, WireError> {
        Ok(Self {
            condition: enumeration::<wire::RestartCondition, _>(from.condition, "condition")?,
            delay: Duration::from_millis(from.delay_ms),
            max_attempts: from.max_attempts,
            window: Duration::from_millis(from.window_ms),
        })
    }
}

impl From<&Constraint> for wire::Constraint {
    fn from(constraint: &Constraint) -> Self {
        let (key, label) = key_out(&constraint.key);
        Self {
            key,
            label,
            operator: wire::ConstraintOperator::from(constraint.operator).into(),
            value: constraint.value.clone(),
            or: constraint.or.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Constraint> for Constraint {
    type Error = WireError;

    fn try_from(from: wire::Constraint) -> Result<Self, WireError> {
        Ok(Self {
            key: key_in(from.key, from.label)?,
            operator: enumeration::<wire::ConstraintOperator, _>(from.operator, "operator")?,
            value: from.value,
            or: list(from.or, "or")?,
        })
    }
}

impl From<&Key> for wire::Spread {
    fn from(key: &Key) -> Self {
        let (key, label) = key_out(key);
        Self { key, label }
    }
}

impl TryFrom<wire::Spread> for Key {
    type Error = WireError;

    fn try_from(from: wire::Spread) -> Result<Self, WireError> {
        key_in(from.key, from.label)
    }
}

fn key_out(key: &Key) -> (i32, String) {
    let (key, label) = match key {
        Key::Id => (wire::ConstraintKey::Id, ""),
        Key::Hostname => (wire::ConstraintKey::Hostname, ""),
        Key::Ip => (wire::ConstraintKey::Ip, ""),
        Key::Role => (wire::ConstraintKey::Role, ""),
        Key::Os => (wire::ConstraintKey::Os, ""),
        Key::Arch => (wire::ConstraintKey::Arch, ""),
        Key::Label(label) => (wire::ConstraintKey::Label, label.as_str()),
        Key::EngineLabel(label) => (wire::ConstraintKey::EngineLabel, label.as_str()),
    };
    (key.into(), label.to_owned())
}

fn key_in(key: i32, label: String) -> Result<Key, WireError> {
    Ok(match wire::ConstraintKey::try_from(key) {
        Ok(wire::ConstraintKey::Id) => Key::Id,
        Ok(wire::ConstraintKey::Hostname) => Key::Hostname,
        Ok(wire::ConstraintKey::Ip) => Key::Ip,
        Ok(wire::ConstraintKey::Role) => Key::Role,
        Ok(wire::ConstraintKey::Os) => Key::Os,
        Ok(wire::ConstraintKey::Arch) => Key::Arch,
        Ok(wire::ConstraintKey::Label) => Key::Label(label),
        Ok(wire::ConstraintKey::EngineLabel) => Key::EngineLabel(label),
        Ok(wire::ConstraintKey::Unspecified) => return Err(WireError::new("key", "has no value")),
        Err(_) => return Err(WireError::new("key", format!("unknown value {key}"))),
    })
}

impl From<&NetworkUse> for wire::NetworkUse {
    fn from(used: &NetworkUse) -> Self {
        Self {
            network: used.network.to_bytes(),
            aliases: used.aliases.clone(),
        }
    }
}

impl TryFrom<wire::NetworkUse> for NetworkUse {
    type Error = WireError;

    fn try_from(from: wire::NetworkUse) -> Result<Self, WireError> {
        Ok(Self {
            network: id(&from.network, "network")?,
            aliases: from.aliases,
        })
    }
}

impl From<&PortSpec> for wire::PortSpec {
    fn from(port: &PortSpec) -> Self {
        Self {
            protocol: wire::Protocol::from(port.protocol).into(),
            target: u32::from(port.target),
            published: port.published.map(u32::from),
            address: port.address.map(super::field::address_bytes),
            mode: wire::PublishMode::from(port.mode).into(),
        }
    }
}

impl TryFrom<wire::PortSpec> for PortSpec {
    type Error = WireError;

    fn try_from(from: wire::PortSpec) -> Result<Self, WireError> {
        Ok(Self {
            protocol: enumeration::<wire::Protocol, _>(from.protocol, "protocol")?,
            target: number(from.target, "target")?,
            published: from
                .published
                .map(|port| number(port, "published"))
                .transpose()?,
            address: super::field::optional_address(from.address, "address")?,
            mode: enumeration::<wire::PublishMode, _>(from.mode, "mode")?,
        })
    }
}

//! Wire conversions for stored services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use super::field::{enumeration, id, ipv4, list, message, number, optional};
use super::registry::logins;
use super::{WireError, WireId};
use crate::ids::NetworkId;
use crate::service::{PortBinding, PreUpdateJob, Rebalance, Revision, Service, TaskMove, Update};
use crate::spec::{ServiceSpec, TaskSpec};
use crate::task::Slot;
use crate::time::{ClusterTime, WallTime};
use crate::wire;

impl From<&Service> for wire::Service {
    fn from(service: &Service) -> Self {
        Self {
            id: service.id.to_bytes(),
            version: service.version,
            created_ms: service.created.unix_millis(),
            updated_ms: service.updated.unix_millis(),
            spec: Some(service.spec.as_ref().into()),
            revision: service.revision,
            template: service.template,
            templates: service
                .templates
                .iter()
                .map(|(revision, spec)| (*revision, spec.as_ref().into()))
                .collect(),
            vips: service
                .vips
                .iter()
                .map(|(network, address)| network_address(*network, *address))
                .collect(),
            ports: service.ports.iter().map(Into::into).collect(),
            removed_ms: service.removed.map(ClusterTime::millis),
            // Credentials go only into the Raft log and snapshots: see `with_auth`.
            registry_auth: None,
            logins: Vec::new(),
            history: service.history.iter().map(Into::into).collect(),
            update: service.update.as_ref().map(Into::into),
            moving: service.moving.iter().map(|id| id.to_bytes()).collect(),
            rebalance: service.rebalance.as_ref().map(Into::into),
            scale_reason: service.scale_reason.clone(),
        }
    }
}

impl TryFrom<wire::Service> for Service {
    type Error = WireError;

    fn try_from(from: wire::Service) -> Result<Self, WireError> {
        let template = |(revision, spec): (u64, wire::TaskSpec)| {
            let spec = TaskSpec::try_from(spec)
                .map_err(|error| error.within(format_args!("templates[{revision}]")))?;
            Ok((revision, Arc::new(spec)))
        };
        let mut vips = BTreeMap::new();
        for vip in &from.vips {
            let (network, address) = read_network_address(vip)?;
            if vips.insert(network, address).is_some() {
                return Err(WireError::new(
                    "vips",
                    format!("duplicate network {network}"),
                ));
            }
        }
        let spec: Arc<ServiceSpec> = Arc::new(message(from.spec, "spec")?);
        let image = &spec.task.container.image.name;
        let logins = logins(image, from.registry_auth, from.logins)?;
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            updated: WallTime::from_unix_millis(from.updated_ms),
            spec,
            revision: from.revision,
            template: from.template,
            templates: from
                .templates
                .into_iter()
                .map(template)
                .collect::<Result<_, _>>()?,
            vips,
            ports: list(from.ports, "ports")?,
            removed: from.removed_ms.map(ClusterTime::from_millis),
            logins,
            history: list(from.history, "history")?,
            update: optional(from.update, "update")?,
            moving: from
                .moving
                .iter()
                .map(|task| id(task, "moving"))
                .collect::<Result<_, _>>()?,
            rebalance: optional(from.rebalance, "rebalance")?,
            scale_reason: from.scale_reason,
            condition: None,
        })
    }
}

impl From<&Rebalance> for wire::Rebalance {
    fn from(rebalance: &Rebalance) -> Self {
        let message = |it: &TaskMove| wire::TaskMove {
            task: it.task.to_bytes(),
            to: it.to.to_bytes(),
        };
        Self {
            waiting: rebalance.waiting.iter().map(message).collect(),
            active: rebalance.active.iter().map(message).collect(),
            started_ms: rebalance.started.millis(),
            next_ms: rebalance.next.millis(),
        }
    }
}

impl TryFrom<wire::Rebalance> for Rebalance {
    type Error = WireError;

    fn try_from(from: wire::Rebalance) -> Result<Self, WireError> {
        Ok(Self {
            waiting: list(from.waiting, "waiting")?,
            active: list(from.active, "active")?,
            started: ClusterTime::from_millis(from.started_ms),
            next: ClusterTime::from_millis(from.next_ms),
        })
    }
}

impl TryFrom<wire::TaskMove> for TaskMove {
    type Error = WireError;

    fn try_from(from: wire::TaskMove) -> Result<Self, WireError> {
        Ok(Self {
            task: id(&from.task, "task")?,
            to: id(&from.to, "to")?,
        })
    }
}

impl From<&Revision> for wire::Revision {
    fn from(revision: &Revision) -> Self {
        Self {
            number: revision.number,
            spec: Some(revision.spec.as_ref().into()),
            at_ms: revision.at.unix_millis(),
            by: revision.by.clone(),
            why: revision.why.clone(),
            abandoned: revision.abandoned,
        }
    }
}

impl TryFrom<wire::Revision> for Revision {
    type Error = WireError;

    fn try_from(from: wire::Revision) -> Result<Self, WireError> {
        Ok(Self {
            number: from.number,
            spec: Arc::new(message(from.spec, "spec")?),
            at: WallTime::from_unix_millis(from.at_ms),
            by: from.by,
            why: from.why,
            abandoned: from.abandoned,
        })
    }
}

impl From<&Update> for wire::Update {
    fn from(update: &Update) -> Self {
        let slots = |slots: &BTreeSet<Slot>| slots.iter().map(|slot| (*slot).into()).collect();
        Self {
            state: wire::UpdateState::from(update.state).into(),
            from: update.from,
            to: update.to,
            started_ms: update.started.unix_millis(),
            ended_ms: update.ended.map(WallTime::unix_millis),
            message: update.message.clone(),
            config: Some((&update.config).into()),
            total: update.total,
            replacing: slots(&update.replacing),
            failed: slots(&update.failed),
            canary: update.canary,
            before: update.before.map(|before| wire::Before {
                job: before.job.to_bytes(),
                done: before.done,
            }),
        }
    }
}

impl TryFrom<wire::Before> for PreUpdateJob {
    type Error = WireError;

    fn try_from(from: wire::Before) -> Result<Self, WireError> {
        Ok(Self {
            job: id(&from.job, "job")?,
            done: from.done,
        })
    }
}

impl TryFrom<wire::Update> for Update {
    type Error = WireError;

    fn try_from(from: wire::Update) -> Result<Self, WireError> {
        Ok(Self {
            state: enumeration::<wire::UpdateState, _>(from.state, "state")?,
            from: from.from,
            to: from.to,
            started: WallTime::from_unix_millis(from.started_ms),
            ended: from.ended_ms.map(WallTime::from_unix_millis),
            message: from.message,
            config: message(from.config, "config")?,
            total: from.total,
            replacing: list(from.replacing, "replacing")?.into_iter().collect(),
            failed: list(from.failed, "failed")?.into_iter().collect(),
            canary: from.canary,
            before: optional(from.before, "before")?,
        })
    }
}

pub(super) fn network_address(network: NetworkId, address: Ipv4Addr) -> wire::NetworkAddress {
    wire::NetworkAddress {
        network: network.to_bytes(),
        address: address.octets().to_vec(),
    }
}

pub(super) fn read_network_address(
    from: &wire::NetworkAddress,
) -> Result<(NetworkId, Ipv4Addr), WireError> {
    Ok((
        id(&from.network, "network")?,
        ipv4(&from.address, "address")?,
    ))
}

impl From<&PortBinding> for wire::PortBinding {
    fn from(port: &PortBinding) -> Self {
        Self {
            protocol: wire::Protocol::from(port.protocol).into(),
            target: u32::from(port.target),
            published: u32::from(port.published),
            mode: wire::PublishMode::from(port.mode).into(),
        }
    }
}

impl TryFrom<wire::PortBinding> for PortBinding {
    type Error = WireError;

    fn try_from(from: wire::PortBinding) -> Result<Self, WireError> {
        Ok(Self {
            protocol: enumeration::<wire::Protocol, _>(from.protocol, "protocol")?,
            target: number(from.target, "target")?,
            published: number(from.published, "published")?,
            mode: enumeration::<wire::PublishMode, _>(from.mode, "mode")?,
        })
    }
}

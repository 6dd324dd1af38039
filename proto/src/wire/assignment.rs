//! Wire conversions for assignments and worker reports.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::field::{digest, enumeration, id, ipv4, list, message, network_port};
use super::{WireError, WireId};
use crate::assignment::{
    AssignedAttachment, AssignedTask, Assignment, Generation, MountData, Report, SlotData,
    TaskData, TaskLease, TemplateInputs,
};
use crate::ids::{NetworkId, NodeId, TaskId};
use crate::image::Digest;
use crate::spec::Protocol;
use crate::task::TaskStatus;
use crate::wire;

impl From<Generation> for wire::Generation {
    fn from(generation: Generation) -> Self {
        Self {
            incarnation: generation.incarnation,
            term: generation.term,
            index: generation.index,
        }
    }
}

impl TryFrom<wire::Generation> for Generation {
    type Error = WireError;

    fn try_from(from: wire::Generation) -> Result<Self, WireError> {
        Ok(Self {
            incarnation: from.incarnation,
            term: from.term,
            index: from.index,
        })
    }
}

impl From<&Assignment> for wire::Assignment {
    fn from(assignment: &Assignment) -> Self {
        Self {
            generation: Some(assignment.generation.into()),
            tasks: assignment
                .tasks
                .values()
                .map(|task| task.as_ref().into())
                .collect(),
            view: Some(assignment.view.as_ref().into()),
        }
    }
}

impl TryFrom<wire::Assignment> for Assignment {
    type Error = WireError;

    fn try_from(from: wire::Assignment) -> Result<Self, WireError> {
        let mut tasks = BTreeMap::new();
        for task in list::<_, AssignedTask>(from.tasks, "tasks")? {
            let id = task.id;
            if tasks.insert(id, Arc::new(task)).is_some() {
                return Err(WireError::new("tasks", format!("duplicate task {id}")));
            }
        }
        Ok(Self {
            generation: message(from.generation, "generation")?,
            tasks,
            view: Arc::new(message(from.view, "view")?),
        })
    }
}

impl From<&AssignedTask> for wire::AssignedTask {
    fn from(task: &AssignedTask) -> Self {
        Self {
            id: task.id.to_bytes(),
            service: task.service.to_bytes(),
            service_name: task.service_name.clone(),
            slot: Some(task.slot.into()),
            spec: Some(task.spec.as_ref().into()),
            desired: wire::TaskState::from(task.desired).into(),
            attachments: task.attachments.iter().map(Into::into).collect(),
            drained: task.drained,
            registry_auth: task.auth.as_deref().map(Into::into),
            files: task.files.iter().map(Into::into).collect(),
            surroundings: task.surroundings.as_deref().map(Into::into),
            data: task.data.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<wire::AssignedTask> for AssignedTask {
    type Error = WireError;

    fn try_from(from: wire::AssignedTask) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            service: id(&from.service, "service")?,
            service_name: from.service_name,
            slot: message(from.slot, "slot")?,
            spec: Arc::new(message(from.spec, "spec")?),
            desired: enumeration::<wire::TaskState, _>(from.desired, "desired")?,
            attachments: list(from.attachments, "attachments")?,
            drained: from.drained,
            auth: from.registry_auth.map(|auth| Arc::new(auth.into())),
            files: list(from.files, "files")?,
            surroundings: from
                .surroundings
                .map(|it| TemplateInputs::try_from(it).map(Arc::new))
                .transpose()
                .map_err(|error| error.within("surroundings"))?,
            data: super::field::optional(from.data, "data")?,
        })
    }
}

impl From<&SlotData> for wire::SlotData {
    fn from(data: &SlotData) -> Self {
        Self {
            keeps_anonymous: data.keeps_anonymous,
            volumes: data.volumes.clone(),
            is_only_writer: data.is_only_writer,
            is_new_writer: data.is_new_writer,
            lease: data.lease.as_ref().map(|lease| wire::TaskLease {
                witnesses: lease.witnesses.iter().copied().map(Into::into).collect(),
                voters: lease.voters,
                report: Some(lease.report.as_slice().into()),
            }),
        }
    }
}

impl TryFrom<wire::SlotData> for SlotData {
    type Error = WireError;

    fn try_from(from: wire::SlotData) -> Result<Self, WireError> {
        Ok(Self {
            keeps_anonymous: from.keeps_anonymous,
            volumes: from.volumes,
            is_only_writer: from.is_only_writer,
            is_new_writer: from.is_new_writer,
            lease: super::field::optional(from.lease, "lease")?,
        })
    }
}

impl TryFrom<wire::TaskLease> for TaskLease {
    type Error = WireError;

    fn try_from(from: wire::TaskLease) -> Result<Self, WireError> {
        Ok(Self {
            witnesses: list(from.witnesses, "witnesses")?,
            voters: from.voters,
            report: message(from.report, "report")?,
        })
    }
}

impl From<&[NodeId]> for wire::LeaseNodes {
    fn from(nodes: &[NodeId]) -> Self {
        let nodes = nodes.iter().map(|node| node.to_bytes()).collect();
        Self { nodes }
    }
}

impl TryFrom<wire::LeaseNodes> for Vec<NodeId> {
    type Error = WireError;

    fn try_from(from: wire::LeaseNodes) -> Result<Self, WireError> {
        from.nodes.iter().map(|node| id(node, "nodes")).collect()
    }
}

impl wire::TaskData {
    /// Creates the message about a task.
    pub fn new(task: TaskId, data: &TaskData) -> Self {
        let mounts = data.mounts.iter().map(|mount| wire::MountData {
            source: mount.source.clone(),
            target: mount.target.clone(),
            unwritten: mount.is_unwritten,
        });
        Self {
            task: task.to_bytes(),
            mounts: mounts.collect(),
            lease: data.lease.as_deref().map(Into::into),
        }
    }
}

impl TryFrom<wire::TaskData> for (TaskId, TaskData) {
    type Error = WireError;

    fn try_from(from: wire::TaskData) -> Result<Self, WireError> {
        let mounts = from.mounts.into_iter().map(|mount| MountData {
            source: mount.source,
            target: mount.target,
            is_unwritten: mount.unwritten,
        });
        let data = TaskData {
            mounts: mounts.collect(),
            lease: super::field::optional(from.lease, "lease")?,
        };
        Ok((id(&from.task, "task")?, data))
    }
}

impl From<&TemplateInputs> for wire::Surroundings {
    fn from(around: &TemplateInputs) -> Self {
        Self {
            node: around.node.to_bytes(),
            hostname: around.hostname.clone(),
            os: around.os.clone(),
            arch: around.arch.clone(),
            labels: around.labels.clone(),
        }
    }
}

impl TryFrom<wire::Surroundings> for TemplateInputs {
    type Error = WireError;

    fn try_from(from: wire::Surroundings) -> Result<Self, WireError> {
        Ok(Self {
            node: id(&from.node, "node")?,
            hostname: from.hostname,
            os: from.os,
            arch: from.arch,
            labels: from.labels,
        })
    }
}

impl From<&AssignedAttachment> for wire::AssignedAttachment {
    fn from(attachment: &AssignedAttachment) -> Self {
        Self {
            network: attachment.network.to_bytes(),
            address: attachment.address.octets().to_vec(),
            subnet: Some(attachment.subnet.into()),
            aliases: attachment.aliases.clone(),
            ingress: attachment.ingress,
        }
    }
}

impl TryFrom<wire::AssignedAttachment> for AssignedAttachment {
    type Error = WireError;

    fn try_from(from: wire::AssignedAttachment) -> Result<Self, WireError> {
        Ok(Self {
            network: id(&from.network, "network")?,
            address: ipv4(&from.address, "address")?,
            subnet: message(from.subnet, "subnet")?,
            aliases: from.aliases,
            ingress: from.ingress,
        })
    }
}

impl From<&Report> for wire::Report {
    fn from(report: &Report) -> Self {
        Self {
            tasks: report
                .tasks
                .iter()
                .map(|(task, status)| wire::TaskReport {
                    task: task.to_bytes(),
                    status: Some(status.into()),
                })
                .collect(),
            networks: report
                .networks
                .iter()
                .map(|(network, revision)| wire::NetworkRevision {
                    network: network.to_bytes(),
                    revision: *revision,
                })
                .collect(),
            images: report.images.as_deref().map(Into::into),
            taken_ports: report.taken_ports.as_deref().map(ports_out),
            network: report.network.as_ref().map(Into::into),
            firewall: report.firewall.as_ref().map(Into::into),
            volumes: report
                .volumes
                .clone()
                .map(|names| wire::VolumeNames { names }),
            data: (report.data.iter())
                .map(|(task, data)| wire::TaskData::new(*task, data))
                .collect(),
        }
    }
}

impl TryFrom<wire::Report> for Report {
    type Error = WireError;

    fn try_from(from: wire::Report) -> Result<Self, WireError> {
        let task = |report: wire::TaskReport| -> Result<(TaskId, TaskStatus), WireError> {
            Ok((id(&report.task, "task")?, message(report.status, "status")?))
        };
        let network = |known: wire::NetworkRevision| -> Result<(NetworkId, u64), WireError> {
            Ok((id(&known.network, "network")?, known.revision))
        };
        Ok(Self {
            tasks: from
                .tasks
                .into_iter()
                .map(|report| task(report).map_err(|error| error.within("tasks")))
                .collect::<Result<_, _>>()?,
            networks: from
                .networks
                .into_iter()
                .map(|known| network(known).map_err(|error| error.within("networks")))
                .collect::<Result<_, _>>()?,
            images: from.images.map(Vec::<Digest>::try_from).transpose()?,
            taken_ports: from.taken_ports.map(ports_in).transpose()?,
            network: super::field::optional(from.network, "network")?,
            firewall: super::field::optional(from.firewall, "firewall")?,
            volumes: from.volumes.map(|volumes| volumes.names),
            data: list(from.data, "data")?,
        })
    }
}

fn ports_out(ports: &[(Protocol, u16)]) -> wire::NodePorts {
    let port = |(protocol, port): &(Protocol, u16)| wire::NodePort {
        protocol: wire::Protocol::from(*protocol).into(),
        port: (*port).into(),
    };
    wire::NodePorts {
        ports: ports.iter().map(port).collect(),
    }
}

fn ports_in(from: wire::NodePorts) -> Result<Vec<(Protocol, u16)>, WireError> {
    let port = |from: wire::NodePort| {
        let protocol = enumeration::<wire::Protocol, _>(from.protocol, "protocol")?;
        Ok((protocol, network_port(from.port, "port")?))
    };
    let ports = from
        .ports
        .into_iter()
        .map(port)
        .collect::<Result<_, WireError>>();
    ports.map_err(|error| error.within("taken_ports"))
}

impl From<&[Digest]> for wire::ImageDigests {
    fn from(digests: &[Digest]) -> Self {
        Self {
            digests: digests.iter().map(|digest| digest.0.to_vec()).collect(),
        }
    }
}

impl TryFrom<wire::ImageDigests> for Vec<Digest> {
    type Error = WireError;

    fn try_from(from: wire::ImageDigests) -> Result<Self, WireError> {
        from.digests
            .iter()
            .map(|bytes| digest(bytes, "digests"))
            .collect()
    }
}

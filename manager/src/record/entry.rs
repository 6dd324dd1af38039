//! Converts log entries and their changes to and from protobuf messages.

use std::net::Ipv4Addr;
use std::sync::Arc;

use skep_proto::file::{Content, File};
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId, TokenId};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::change::Change as Wire;
use skep_proto::wire::{
    self, WireError, WireId, content, content_message, digest, enumeration, id, ipv4, message,
    with_auth,
};

use super::patch;
use crate::state::{Answer, Change, Entry};

pub(super) fn write(entry: &Entry) -> wire::Entry {
    wire::Entry {
        time_ms: entry.time.millis(),
        wall_ms: entry.wall.unix_millis(),
        request: entry.request.map(WireId::to_bytes),
        answer: Some(write_answer(&entry.answer)),
        looked: entry.looked,
        atomic: entry.atomic,
        by: entry.by.clone(),
        changes: entry
            .changes
            .iter()
            .map(|change| wire::Change {
                change: Some(write_change(change)),
            })
            .collect(),
    }
}

pub(super) fn read(from: wire::Entry) -> Result<Entry, WireError> {
    let changes = from.changes.into_iter().enumerate().map(|(at, change)| {
        read_change(change).map_err(|error| error.within(format_args!("changes[{at}]")))
    });
    Ok(Entry {
        time: ClusterTime::from_millis(from.time_ms),
        wall: WallTime::from_unix_millis(from.wall_ms),
        request: from
            .request
            .map(|bytes| id(&bytes, "request"))
            .transpose()?,
        answer: read_answer(from.answer)?,
        looked: from.looked,
        atomic: from.atomic,
        by: from.by,
        changes: changes.collect::<Result<_, _>>()?,
    })
}

pub(super) fn write_answer(response: &Answer) -> wire::Answer {
    use wire::answer::Answer as Wire;
    wire::Answer {
        answer: Some(match response {
            Answer::Done => Wire::Done(wire::Done {}),
            Answer::Cluster(id) => Wire::Cluster(id.to_bytes()),
            Answer::Node(id) => Wire::Node(id.to_bytes()),
            Answer::Service(id) => Wire::Service(id.to_bytes()),
            Answer::Network(id) => Wire::Network(id.to_bytes()),
            Answer::Image(digest) => Wire::Image(digest.0.to_vec()),
            Answer::File(id) => Wire::File((*id).into()),
            Answer::Drill(id) => Wire::Drill(id.to_bytes()),
        }),
    }
}

pub(super) fn read_answer(from: Option<wire::Answer>) -> Result<Answer, WireError> {
    use wire::answer::Answer as Wire;
    let response = from
        .and_then(|response| response.answer)
        .ok_or_else(|| WireError::missing("answer"))?;
    Ok(match response {
        Wire::Done(wire::Done {}) => Answer::Done,
        Wire::Cluster(bytes) => Answer::Cluster(id(&bytes, "answer.cluster")?),
        Wire::Node(bytes) => Answer::Node(id(&bytes, "answer.node")?),
        Wire::Service(bytes) => Answer::Service(id(&bytes, "answer.service")?),
        Wire::Network(bytes) => Answer::Network(id(&bytes, "answer.network")?),
        Wire::Image(bytes) => Answer::Image(digest(&bytes, "answer.image")?),
        Wire::File(it) => Answer::File(convert(it, "answer.file")?),
        Wire::Drill(bytes) => Answer::Drill(id(&bytes, "answer.drill")?),
    })
}

fn versioned<T: WireId>(id: T, version: u64) -> wire::VersionedId {
    wire::VersionedId {
        id: id.to_bytes(),
        version,
    }
}

pub(super) fn write_change(change: &Change) -> Wire {
    match change {
        Change::PutCluster(cluster) => Wire::PutCluster(Box::new(cluster.as_ref().into())),
        Change::PutNode(node) => Wire::PutNode(Box::new(node.as_ref().into())),
        Change::DeleteNode { node, version } => Wire::DeleteNode(versioned(*node, *version)),
        Change::Turned { node, status } => Wire::Turned(wire::Turned {
            node: node.to_bytes(),
            status: Some(status.into()),
        }),
        Change::GaveIngress { node, address } => write_gateway(*node, *address),
        Change::PutService(service) => Wire::PutService(Box::new(with_auth(service))),
        Change::Revised { service, kept } => Wire::Revised(Box::new(wire::Revised {
            service: Some(with_auth(service)),
            kept: kept.clone(),
        })),
        Change::PatchService(it) => Wire::PatchService(Box::new(patch::write(it))),
        Change::Progressed {
            service,
            version,
            update,
        } => Wire::Progressed(wire::Progressed {
            service: service.to_bytes(),
            version: *version,
            update: Some(update.as_ref().into()),
        }),
        Change::DeleteService { service, version } => {
            Wire::DeleteService(versioned(*service, *version))
        }
        Change::PutTask(task) => Wire::PutTask(task.as_ref().into()),
        Change::DeleteTask { task, version } => Wire::DeleteTask(versioned(*task, *version)),
        Change::SetDesired { task, desired } => Wire::SetDesired(wire::SetDesired {
            task: task.to_bytes(),
            desired: wire::TaskState::from(*desired).into(),
        }),
        Change::Replaced { task, revision } => Wire::Replaced(wire::Replaced {
            task: task.to_bytes(),
            revision: *revision,
        }),
        Change::Observed { task, status } => Wire::Observed(wire::Observed {
            task: task.to_bytes(),
            status: Some(status.into()),
        }),
        Change::Drained { task } => Wire::Drained(task.to_bytes()),
        Change::Released { task } => Wire::Released(task.to_bytes()),
        Change::PutNetwork(network) => Wire::PutNetwork(network.as_ref().into()),
        Change::DeleteNetwork { network, version } => {
            Wire::DeleteNetwork(versioned(*network, *version))
        }
        Change::PutEndpoint(it) => Wire::PutEndpoint(it.as_ref().into()),
        Change::DeleteEndpoint {
            network,
            address,
            version,
        } => write_address(*network, *address, *version),
        Change::PutFile { file, content } => write_file(file, content.as_ref()),
        Change::DeleteFile { file, version } => Wire::DeleteFile(wire::VersionedFile {
            id: Some((*file).into()),
            version: *version,
        }),
        Change::DropContent { file, revision } => Wire::DropContent(wire::FileRevisionKey {
            file: Some((*file).into()),
            revision: *revision,
        }),
        Change::PutToken(stored) => Wire::PutToken(stored.as_ref().into()),
        Change::DeleteToken { token, version } => Wire::DeleteToken(versioned(*token, *version)),
        Change::PutDrill(drill) => Wire::PutDrill(Box::new(drill.as_ref().into())),
        Change::PutImage(image) => Wire::PutImage(image.as_ref().into()),
        Change::DeleteImage { name } => Wire::DeleteImage(name.clone()),
    }
}

fn write_gateway(node: NodeId, address: Ipv4Addr) -> Wire {
    Wire::GaveIngress(wire::GatewayAddress {
        node: node.to_bytes(),
        address: address.octets().to_vec(),
    })
}

fn write_address(network: NetworkId, address: Ipv4Addr, version: u64) -> Wire {
    Wire::DeleteEndpoint(wire::VersionedAddress {
        network: network.to_bytes(),
        address: address.octets().to_vec(),
        version,
    })
}

fn write_file(file: &File, content: Option<&Content>) -> Wire {
    Wire::PutFile(wire::PutFile {
        file: Some(file.into()),
        content: content.map(|content| content_message(file.id, file.newest(), content)),
    })
}

/// Converts a message that is known to be present. Errors name `field`.
fn convert<W, T>(from: W, field: &str) -> Result<T, WireError>
where
    T: TryFrom<W, Error = WireError>,
{
    message(Some(from), field)
}

fn read_change(from: wire::Change) -> Result<Change, WireError> {
    let change = from.change.ok_or_else(|| super::unknown_kind("change"))?;
    Ok(match change {
        Wire::PutCluster(cluster) => {
            Change::PutCluster(Arc::new(convert(*cluster, "put_cluster")?))
        }
        Wire::PutNode(node) => Change::PutNode(Arc::new(convert(*node, "put_node")?)),
        Wire::DeleteNode(it) => Change::DeleteNode {
            node: id::<NodeId>(&it.id, "delete_node.id")?,
            version: it.version,
        },
        Wire::Turned(it) => Change::Turned {
            node: id(&it.node, "turned.node")?,
            status: message(it.status, "turned.status")?,
        },
        Wire::GaveIngress(it) => Change::GaveIngress {
            node: id(&it.node, "gave_ingress.node")?,
            address: ipv4(&it.address, "gave_ingress.address")?,
        },
        Wire::PutService(service) => {
            Change::PutService(Arc::new(convert(*service, "put_service")?))
        }
        Wire::Revised(it) => revised(*it)?,
        Wire::PatchService(it) => Change::PatchService(Arc::new(patch::read(*it)?)),
        Wire::Progressed(it) => progressed(it)?,
        Wire::DeleteService(it) => Change::DeleteService {
            service: id::<ServiceId>(&it.id, "delete_service.id")?,
            version: it.version,
        },
        Wire::PutTask(task) => Change::PutTask(Arc::new(convert(task, "put_task")?)),
        Wire::DeleteTask(it) => Change::DeleteTask {
            task: id::<TaskId>(&it.id, "delete_task.id")?,
            version: it.version,
        },
        Wire::SetDesired(it) => Change::SetDesired {
            task: id(&it.task, "set_desired.task")?,
            desired: enumeration::<wire::TaskState, _>(it.desired, "set_desired.desired")?,
        },
        Wire::Replaced(it) => Change::Replaced {
            task: id(&it.task, "replaced.task")?,
            revision: it.revision,
        },
        Wire::Observed(it) => Change::Observed {
            task: id(&it.task, "observed.task")?,
            status: message(it.status, "observed.status")?,
        },
        Wire::Drained(task) => Change::Drained {
            task: id(&task, "drained")?,
        },
        Wire::Released(task) => Change::Released {
            task: id(&task, "released")?,
        },
        Wire::PutNetwork(network) => Change::PutNetwork(Arc::new(convert(network, "put_network")?)),
        Wire::DeleteNetwork(it) => Change::DeleteNetwork {
            network: id::<NetworkId>(&it.id, "delete_network.id")?,
            version: it.version,
        },
        Wire::PutEndpoint(it) => Change::PutEndpoint(Arc::new(convert(it, "put_endpoint")?)),
        Wire::DeleteEndpoint(it) => delete_endpoint(&it)?,
        Wire::PutFile(it) => put_file(it)?,
        Wire::DeleteFile(it) => Change::DeleteFile {
            file: message(it.id, "delete_file.id")?,
            version: it.version,
        },
        Wire::DropContent(it) => drop_content(it)?,
        Wire::PutToken(stored) => Change::PutToken(Arc::new(convert(stored, "put_token")?)),
        Wire::DeleteToken(it) => delete_token(it)?,
        Wire::PutDrill(it) => Change::PutDrill(Arc::new(convert(*it, "put_drill")?)),
        Wire::PutImage(image) => Change::PutImage(Arc::new(convert(image, "put_image")?)),
        Wire::DeleteImage(name) => Change::DeleteImage { name },
    })
}

fn revised(from: wire::Revised) -> Result<Change, WireError> {
    Ok(Change::Revised {
        service: Arc::new(message(from.service, "revised.service")?),
        kept: from.kept,
    })
}

fn progressed(from: wire::Progressed) -> Result<Change, WireError> {
    Ok(Change::Progressed {
        service: id(&from.service, "progressed.service")?,
        version: from.version,
        update: Arc::new(message(from.update, "progressed.update")?),
    })
}

fn put_file(from: wire::PutFile) -> Result<Change, WireError> {
    let content = match from.content {
        Some(it) => Some(content(it)?.2),
        None => None,
    };
    Ok(Change::PutFile {
        file: Arc::new(message(from.file, "put_file.file")?),
        content,
    })
}

fn delete_endpoint(from: &wire::VersionedAddress) -> Result<Change, WireError> {
    Ok(Change::DeleteEndpoint {
        network: id(&from.network, "delete_endpoint.network")?,
        address: ipv4(&from.address, "delete_endpoint.address")?,
        version: from.version,
    })
}

fn delete_token(from: wire::VersionedId) -> Result<Change, WireError> {
    Ok(Change::DeleteToken {
        token: id::<TokenId>(&from.id, "delete_token.id")?,
        version: from.version,
    })
}

fn drop_content(from: wire::FileRevisionKey) -> Result<Change, WireError> {
    Ok(Change::DropContent {
        file: message(from.file, "drop_content.file")?,
        revision: from.revision,
    })
}

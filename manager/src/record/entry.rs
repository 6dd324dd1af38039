//! Converts log entries and their changes to and from protobuf messages.

use std::net::Ipv4Addr;
use std::sync::Arc;

use prost::Message;
use skep_proto::file::{Content, File};
use skep_proto::ids::{NetworkId, NodeId, ServiceId, TaskId, TokenId};
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::change::Change as Wire;
use skep_proto::wire::{
    self, WireError, WireId, content, content_message, digest, enumeration, id, ipv4, message,
    with_auth,
};

use super::{
    RecordError, access, backups, conditions, encryption, jobs, patch, routes, stacks, stored,
    turns, volumes, webhooks,
};
use crate::state::{Answer, Change, Entry};

/// The two lists in which changes are stored. The second has those for which [`Change::applies_last`] holds.
#[derive(Default)]
struct StoredChanges {
    changes: Vec<wire::Change>,
    operations: Vec<stored::Operation>,
}

impl StoredChanges {
    fn change(&mut self, change: Wire) {
        let change = Some(change);
        self.changes.push(wire::Change { change });
    }

    fn operation(&mut self) -> &mut stored::Operation {
        self.operations.push_mut(stored::Operation::default())
    }
}

/// The bytes that a change adds to an entry.
pub fn change_size(change: &Change) -> usize {
    let mut stored = StoredChanges::default();
    write_change(change, &mut stored);

    let changes = stored.changes.iter().map(Message::encoded_len);
    let operations = stored.operations.iter().map(Message::encoded_len);
    let length = changes.chain(operations).sum();
    1 + prost::length_delimiter_len(length) + length
}

pub(super) fn write(entry: &Entry) -> (wire::Entry, Vec<stored::Operation>) {
    let mut stored = StoredChanges::default();
    for change in &entry.changes {
        write_change(change, &mut stored);
    }

    let message = wire::Entry {
        time_ms: entry.time.millis(),
        wall_ms: entry.wall.unix_millis(),
        request: entry.request.map(WireId::to_bytes),
        answer: Some(write_answer(&entry.answer)),
        looked: entry.looked,
        atomic: entry.atomic,
        by: entry.by.clone(),
        changes: stored.changes,
    };
    (message, stored.operations)
}

pub(super) fn read(
    from: wire::Entry,
    operations: Vec<stored::Operation>,
) -> Result<Entry, RecordError> {
    let changes = from.changes.into_iter().enumerate().map(|(at, change)| {
        read_change(change)
            .map_err(|error| RecordError::Field(error.within(format_args!("changes[{at}]"))))
    });
    let changes = changes.chain(operations.into_iter().map(read_operation));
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

#[expect(clippy::too_many_lines, reason = "one arm for each kind of change")]
fn write_change(change: &Change, to: &mut StoredChanges) {
    match change {
        Change::PutCluster(cluster) => {
            to.change(Wire::PutCluster(Box::new(cluster.as_ref().into())))
        }
        Change::PutNode(node) => to.change(Wire::PutNode(Box::new(node.as_ref().into()))),
        Change::DeleteNode { node, version } => {
            to.change(Wire::DeleteNode(versioned(*node, *version)))
        }
        Change::Turned { node, status } => to.change(Wire::Turned(wire::Turned {
            node: node.to_bytes(),
            status: Some(status.into()),
        })),
        Change::GaveIngress { node, address } => to.change(write_gateway(*node, *address)),
        Change::PutService(service) => to.change(Wire::PutService(Box::new(with_auth(service)))),
        Change::Revised { service, kept } => to.change(Wire::Revised(Box::new(wire::Revised {
            service: Some(with_auth(service)),
            kept: kept.clone(),
        }))),
        Change::PatchService(it) => to.change(Wire::PatchService(Box::new(patch::write(it)))),
        Change::Progressed {
            service,
            version,
            update,
        } => to.change(Wire::Progressed(wire::Progressed {
            service: service.to_bytes(),
            version: *version,
            update: Some(update.as_ref().into()),
        })),
        Change::DeleteService { service, version } => {
            to.change(Wire::DeleteService(versioned(*service, *version)))
        }
        Change::PutTask(task) => to.change(Wire::PutTask(task.as_ref().into())),
        Change::DeleteTask { task, version } => {
            to.change(Wire::DeleteTask(versioned(*task, *version)))
        }
        Change::SetDesired { task, desired } => to.change(Wire::SetDesired(wire::SetDesired {
            task: task.to_bytes(),
            desired: wire::TaskState::from(*desired).into(),
        })),
        Change::Replaced { task, revision } => to.change(Wire::Replaced(wire::Replaced {
            task: task.to_bytes(),
            revision: *revision,
        })),
        Change::Observed { task, status } => to.change(Wire::Observed(wire::Observed {
            task: task.to_bytes(),
            status: Some(status.into()),
        })),
        Change::Drained { task } => to.change(Wire::Drained(task.to_bytes())),
        Change::Released { task } => to.change(Wire::Released(task.to_bytes())),
        Change::PutNetwork(network) => to.change(Wire::PutNetwork(network.as_ref().into())),
        Change::DeleteNetwork { network, version } => {
            to.change(Wire::DeleteNetwork(versioned(*network, *version)))
        }
        Change::PutEndpoint(it) => to.change(Wire::PutEndpoint(it.as_ref().into())),
        Change::DeleteEndpoint {
            network,
            address,
            version,
        } => to.change(write_address(*network, *address, *version)),
        Change::PutFile { file, content } => to.change(write_file(file, content.as_ref())),
        Change::DeleteFile { file, version } => to.change(Wire::DeleteFile(wire::VersionedFile {
            id: Some((*file).into()),
            version: *version,
        })),
        Change::DropContent { file, revision } => {
            to.change(Wire::DropContent(wire::FileRevisionKey {
                file: Some((*file).into()),
                revision: *revision,
            }))
        }
        Change::PutToken(stored) => to.change(Wire::PutToken(stored.as_ref().into())),
        Change::DeleteToken { token, version } => {
            to.change(Wire::DeleteToken(versioned(*token, *version)))
        }
        Change::PutDrill(drill) => to.change(Wire::PutDrill(Box::new(drill.as_ref().into()))),
        Change::PutImage(image) => to.change(Wire::PutImage(image.as_ref().into())),
        Change::DeleteImage { name } => to.change(Wire::DeleteImage(name.clone())),
        Change::Volume(it) => to.operation().volume = Some(volumes::write_operation(it)),
        Change::PutJob(service, job) => to.operation().job = Some(jobs::write(*service, job)),
        Change::AllowFailureLogs(token) => {
            to.operation().failure_log_token = Some(token.to_bytes())
        }
        Change::SetSuspended(token, suspended) => {
            to.operation().token_suspension = Some(access::write_suspension(*token, *suspended))
        }
        Change::AddCapacityDrill(drill) => to.operation().capacity_drill = Some(drill.into()),
        Change::FilterAllPorts => to.operation().filter_all_ports = true,
        Change::Route(it) => to.operation().route = Some(routes::write(it)),
        Change::SetServing(node, since) => {
            to.operation().serving_node = Some(conditions::write_serving(*node, *since))
        }
        Change::SetEncryption(setting) => {
            to.operation().encryption = Some(encryption::write(*setting))
        }
        Change::Webhook(change) => to.operation().webhook = Some(webhooks::write(change)),
        Change::Backup(change) => to.operation().backup = Some(backups::write(change)),
        Change::SetCondition(node, condition) => {
            to.operation().node_condition = Some(conditions::write(*node, condition))
        }
        Change::PutTurn(turn) => to.operation().turn = Some(turns::write(turn)),
        Change::Stack(change) => to.operation().stack = Some(stacks::write(&change.0)),
        Change::SetTaskCondition(task, condition) => {
            to.operation().task_condition = Some(conditions::write_task(*task, *condition))
        }
        Change::SetUpdateCondition(service, condition) => {
            to.operation().update_condition = Some(conditions::write_update(*service, *condition))
        }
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

fn read_operation(stored: stored::Operation) -> Result<Change, RecordError> {
    if let Some(job) = stored.job {
        let (service, job) = jobs::read(job)?;
        return Ok(Change::PutJob(service, job));
    }
    if let Some(token) = stored.failure_log_token {
        return Ok(Change::AllowFailureLogs(id(&token, "token")?));
    }
    if let Some(record) = stored.token_suspension {
        let token = id(&record.token, "token")?;
        return Ok(Change::SetSuspended(token, record.suspended));
    }
    if let Some(drill) = stored.capacity_drill {
        return Ok(Change::AddCapacityDrill(drill.into()));
    }
    if stored.filter_all_ports {
        return Ok(Change::FilterAllPorts);
    }
    if let Some(record) = stored.stack {
        return Ok(stacks::read(record)?.into_change());
    }
    if let Some(record) = stored.turn {
        return Ok(Change::PutTurn(turns::read(record)?));
    }
    if let Some(record) = stored.route {
        return Ok(routes::read(record)?.into());
    }
    if let Some(record) = stored.encryption {
        return Ok(Change::SetEncryption(encryption::read(record)));
    }
    if let Some(record) = stored.webhook {
        return Ok(Change::Webhook(webhooks::read(record)?));
    }
    if let Some(record) = stored.backup {
        return Ok(Change::Backup(backups::read(record)?));
    }
    if let Some(record) = stored.node_condition {
        let (node, condition) = conditions::read(&record)?;
        return Ok(Change::SetCondition(node, condition));
    }
    if let Some(record) = stored.task_condition {
        let (task, condition) = conditions::read_task(&record)?;
        return Ok(Change::SetTaskCondition(task, condition));
    }
    if let Some(record) = stored.update_condition {
        let (service, condition) = conditions::read_update(&record)?;
        return Ok(Change::SetUpdateCondition(service, condition));
    }
    if let Some(record) = stored.serving_node {
        let since = record.since_ms.map(ClusterTime::from_millis);
        return Ok(Change::SetServing(id(&record.node, "node")?, since));
    }
    let volume = stored
        .volume
        .ok_or_else(|| super::unknown_kind("operation"))?;
    Ok(volumes::read_operation(volume)?.into())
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

//! Converts state objects to and from protobuf messages.

use std::sync::Arc;

use skep_proto::time::ClusterTime;
use skep_proto::wire::object::Object as Wire;
use skep_proto::wire::{
    self, WireError, WireId, content, content_message, id, ipv4, message, number, optional,
    with_auth,
};

use super::entry::{read_answer, write_answer};
use super::stored::record::Content;
use super::{
    RecordError, access, backups, conditions, encryption, jobs, routes, stacks, turns, volumes,
    webhooks,
};
use crate::state::{AppliedRequest, Mark, Meta, Object, Restarts, StackChange, TaskTimes};

#[expect(clippy::too_many_lines, reason = "one arm for each kind of object")]
pub(super) fn write(object: &Object) -> Content {
    let object = match object {
        Object::Meta(meta) => Wire::Meta(write_meta(meta)),
        Object::Cluster(cluster) => Wire::Cluster(cluster.as_ref().into()),
        Object::Node(node) => Wire::Node(node.as_ref().into()),
        Object::Gateway(node, address) => Wire::Gateway(wire::GatewayAddress {
            node: node.to_bytes(),
            address: address.octets().to_vec(),
        }),
        Object::Service(service) => Wire::Service(with_auth(service)),
        Object::Task(task, times) => Wire::Task(wire::TimedTask {
            task: Some(task.as_ref().into()),
            running_ms: times.running.map(ClusterTime::millis),
            stopping_ms: times.stopping.map(ClusterTime::millis),
            ended_ms: times.ended.map(ClusterTime::millis),
            drained: times.drained,
            lost: times.lost,
        }),
        Object::Network(network) => Wire::Network(network.as_ref().into()),
        Object::Revision(network, index) => Wire::Revision(wire::NetworkIndex {
            network: network.to_bytes(),
            index: *index,
        }),
        Object::File(file) => Wire::File(file.as_ref().into()),
        Object::Content(file, revision, it) => Wire::Content(content_message(*file, *revision, it)),
        Object::Endpoint(it) => Wire::Endpoint(it.as_ref().into()),
        Object::Token(stored) => Wire::Token(stored.as_ref().into()),
        Object::Image(image) => Wire::Image(image.as_ref().into()),
        Object::Request(request, answered) => Wire::Request(wire::Answered {
            request: request.to_bytes(),
            at_ms: answered.at.millis(),
            index: answered.index,
            answer: Some(write_answer(&answered.answer)),
        }),
        Object::Restarts(service, slot, restarts) => Wire::Restarts(wire::Restarts {
            service: service.to_bytes(),
            slot: Some((*slot).into()),
            template: restarts.template,
            total: restarts.total,
            times_ms: write_times(&restarts.times),
            failed: restarts.failed,
        }),
        Object::Failures(service, node, times) => Wire::Failures(wire::Failures {
            service: service.to_bytes(),
            node: node.to_bytes(),
            times_ms: write_times(times),
        }),
        Object::Drill(drill) => Wire::Drill(drill.as_ref().into()),
        Object::Removal(node, index) => Wire::Removal(wire::Removal {
            node: node.to_bytes(),
            index: *index,
        }),
        Object::Event(event) => Wire::Event(event.as_ref().into()),
        Object::Mark(mark, index) => Wire::Mark(wire::Mark {
            index: *index,
            place: Some(write_mark(mark)),
        }),

        // These are fields of the record itself.
        Object::FailureLogToken(token) => return Content::FailureLogToken(token.to_bytes()),
        Object::SuspendedToken(token) => {
            return Content::TokenSuspension(access::write_suspension(*token, true));
        }
        Object::UnfilteredPort(port) => return Content::UnfilteredPort(access::write_port(*port)),
        Object::Encryption(setting) => return Content::Encryption(encryption::write(*setting)),
        Object::Route(record) => return Content::Route(routes::write(record)),
        Object::Webhook(record) => return Content::Webhook(webhooks::write(record)),
        Object::Backup(record) => return Content::Backup(backups::write(record)),
        Object::ServingNode(node, since) => {
            return Content::ServingNode(conditions::write_serving(*node, Some(*since)));
        }
        Object::NodeCondition(node, condition) => {
            return Content::NodeCondition(conditions::write(*node, condition));
        }
        Object::TaskCondition(task, condition) => {
            return Content::TaskCondition(conditions::write_task(*task, *condition));
        }
        Object::Lease(task, nodes) => {
            return Content::HeldLease(conditions::write_lease(*task, nodes));
        }
        Object::UpdateCondition(service, condition) => {
            return Content::UpdateCondition(conditions::write_update(*service, *condition));
        }
        Object::CapacityDrill(drill) => return Content::CapacityDrill(drill.into()),
        Object::Turn(turn) => return Content::Turn(turns::write(turn)),
        Object::Stack(record) => return Content::Stack(stacks::write(&record.0)),
        Object::VolumeSettings(settings) => {
            return Content::VolumeSettings(volumes::write_settings(settings));
        }
        Object::Volume(name, volume) => {
            return Content::Volume(volumes::write_volume(name, volume));
        }
        Object::Job(service, job) => return Content::Job(jobs::write(*service, job)),
    };
    let object = Some(object);
    Content::Object(Box::new(wire::Object { object }))
}

pub(super) fn read(content: Option<Content>) -> Result<Object, RecordError> {
    Ok(match content {
        Some(Content::Object(object)) => read_object(*object)?,
        Some(Content::FailureLogToken(token)) => Object::FailureLogToken(id(&token, "token")?),
        Some(Content::TokenSuspension(record)) => {
            Object::SuspendedToken(id(&record.token, "token")?)
        }
        Some(Content::UnfilteredPort(record)) => {
            Object::UnfilteredPort(access::read_port(&record)?)
        }
        Some(Content::Encryption(record)) => Object::Encryption(encryption::read(record)),
        Some(Content::Route(record)) => Object::Route(routes::read(record)?),
        Some(Content::Webhook(record)) => Object::Webhook(webhooks::read(record)?),
        Some(Content::Backup(record)) => Object::Backup(backups::read(record)?),
        Some(Content::ServingNode(record)) => {
            let since = ClusterTime::from_millis(record.since_ms());
            Object::ServingNode(id(&record.node, "node")?, since)
        }
        Some(Content::NodeCondition(record)) => {
            let (node, condition) = conditions::read(&record)?;
            Object::NodeCondition(node, condition)
        }
        Some(Content::TaskCondition(record)) => {
            let (task, condition) = conditions::read_task(&record)?;
            Object::TaskCondition(task, condition)
        }
        Some(Content::HeldLease(record)) => {
            let (task, nodes) = conditions::read_lease(record)?;
            Object::Lease(task, nodes.into())
        }
        Some(Content::UpdateCondition(record)) => {
            let (service, condition) = conditions::read_update(&record)?;
            Object::UpdateCondition(service, condition)
        }
        Some(Content::CapacityDrill(drill)) => Object::CapacityDrill(drill.into()),
        Some(Content::Turn(record)) => Object::Turn(turns::read(record)?),
        Some(Content::Stack(record)) => Object::Stack(StackChange(stacks::read(record)?)),
        Some(Content::VolumeSettings(record)) => {
            Object::VolumeSettings(volumes::read_settings(&record)?)
        }
        Some(Content::Volume(record)) => {
            let (name, volume) = volumes::read_volume(record)?;
            Object::Volume(name, volume)
        }
        Some(Content::Job(record)) => {
            let (service, job) = jobs::read(record)?;
            Object::Job(service, job)
        }
        Some(Content::Entry(_)) | None => {
            return Err(RecordError::Kind {
                expected: "an object",
            });
        }
    })
}

fn read_object(from: wire::Object) -> Result<Object, WireError> {
    let object = from.object.ok_or_else(|| super::unknown_kind("object"))?;
    Ok(match object {
        Wire::Meta(meta) => Object::Meta(read_meta(meta)?),
        Wire::Cluster(it) => Object::Cluster(Arc::new(message(Some(it), "cluster")?)),
        Wire::Node(it) => Object::Node(Arc::new(message(Some(it), "node")?)),
        Wire::Gateway(it) => Object::Gateway(
            id(&it.node, "gateway.node")?,
            ipv4(&it.address, "gateway.address")?,
        ),
        Wire::Service(it) => Object::Service(Arc::new(message(Some(it), "service")?)),
        Wire::Task(it) => Object::Task(
            Arc::new(message(it.task, "task.task")?),
            TaskTimes {
                running: it.running_ms.map(ClusterTime::from_millis),
                stopping: it.stopping_ms.map(ClusterTime::from_millis),
                ended: it.ended_ms.map(ClusterTime::from_millis),
                drained: it.drained,
                lost: it.lost,
            },
        ),
        Wire::Network(it) => Object::Network(Arc::new(message(Some(it), "network")?)),
        Wire::Revision(it) => Object::Revision(id(&it.network, "revision.network")?, it.index),
        Wire::File(it) => Object::File(Arc::new(message(Some(it), "file")?)),
        Wire::Content(it) => {
            let (file, revision, content) = content(it)?;
            Object::Content(file, revision, content)
        }
        Wire::Endpoint(it) => Object::Endpoint(Arc::new(message(Some(it), "endpoint")?)),
        Wire::Token(it) => Object::Token(Arc::new(message(Some(it), "token")?)),
        Wire::Image(it) => Object::Image(Arc::new(message(Some(it), "image")?)),
        Wire::Request(it) => Object::Request(
            id(&it.request, "request.request")?,
            AppliedRequest {
                at: ClusterTime::from_millis(it.at_ms),
                index: it.index,
                answer: read_answer(it.answer)?,
            },
        ),
        Wire::Restarts(it) => Object::Restarts(
            id(&it.service, "restarts.service")?,
            message(it.slot, "restarts.slot")?,
            Arc::new(Restarts {
                template: it.template,
                total: it.total,
                times: read_times(&it.times_ms),
                failed: it.failed,
            }),
        ),
        Wire::Failures(it) => Object::Failures(
            id(&it.service, "failures.service")?,
            id(&it.node, "failures.node")?,
            Arc::new(read_times(&it.times_ms)),
        ),
        Wire::Drill(it) => Object::Drill(Arc::new(message(Some(it), "drill")?)),
        Wire::Removal(it) => Object::Removal(id(&it.node, "removal.node")?, it.index),
        Wire::Event(it) => Object::Event(Arc::new(message(Some(it), "event")?)),
        Wire::Mark(it) => Object::Mark(read_mark(it.place)?, it.index),
    })
}

fn write_meta(meta: &Meta) -> wire::Meta {
    wire::Meta {
        index: meta.index,
        time_ms: meta.time.millis(),
        looked: meta.looked,
        last_vni: meta.last_vni,
        last_subnet: meta.last_subnet.map(Into::into),
        last_number: u32::from(meta.last_number),
        events_gone: meta.events_gone,
    }
}

fn read_meta(from: wire::Meta) -> Result<Meta, WireError> {
    Ok(Meta {
        index: from.index,
        time: ClusterTime::from_millis(from.time_ms),
        looked: from.looked,
        last_vni: from.last_vni,
        last_subnet: optional(from.last_subnet, "meta.last_subnet")?,
        last_number: number(from.last_number, "meta.last_number")?,
        events_gone: from.events_gone,
    })
}

fn write_times(times: &[ClusterTime]) -> Vec<u64> {
    times.iter().map(|time| time.millis()).collect()
}

fn read_times(times: &[u64]) -> Vec<ClusterTime> {
    times
        .iter()
        .copied()
        .map(ClusterTime::from_millis)
        .collect()
}

fn write_mark(mark: &Mark) -> wire::mark::Place {
    use wire::mark::Place;
    match mark {
        Mark::Cluster => Place::Cluster(wire::ClusterMark {}),
        Mark::Node(id) => Place::Node(id.to_bytes()),
        Mark::Service(id) => Place::Service(id.to_bytes()),
        Mark::Slot(service, slot) => Place::Slot(wire::SlotMark {
            service: service.to_bytes(),
            slot: Some((*slot).into()),
        }),
        Mark::Network(id) => Place::Network(id.to_bytes()),
    }
}

fn read_mark(from: Option<wire::mark::Place>) -> Result<Mark, WireError> {
    use wire::mark::Place;
    Ok(
        match from.ok_or_else(|| WireError::missing("mark.place"))? {
            Place::Cluster(wire::ClusterMark {}) => Mark::Cluster,
            Place::Node(bytes) => Mark::Node(id(&bytes, "mark.node")?),
            Place::Service(bytes) => Mark::Service(id(&bytes, "mark.service")?),
            Place::Slot(it) => Mark::Slot(
                id(&it.service, "mark.slot.service")?,
                message(it.slot, "mark.slot.slot")?,
            ),
            Place::Network(bytes) => Mark::Network(id(&bytes, "mark.network")?),
        },
    )
}

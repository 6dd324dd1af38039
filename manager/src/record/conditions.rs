//! The stored form of the conditions of nodes, tasks and updates.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::ids::{NodeId, ServiceId, TaskId};
use skep_proto::service::UpdateCondition;
use skep_proto::task::TaskCondition;
use skep_proto::time::ClusterTime;
use skep_proto::wire::{self, WireError, WireId};

use super::stored;
use crate::state::NodeCondition;

pub(super) fn write(node: NodeId, condition: &NodeCondition) -> stored::NodeCondition {
    let task_since = |(task, since): (&TaskId, &ClusterTime)| stored::TaskSince {
        task: task.to_bytes(),
        since_ms: since.millis(),
    };
    stored::NodeCondition {
        node: node.to_bytes(),
        isolated_ms: condition.isolated.map(ClusterTime::millis),
        separated_ms: condition.separated.map(ClusterTime::millis),
        unsteady_ms: condition.unsteady.map(ClusterTime::millis),
        stalled: condition.is_stalled,
        stale_addresses: condition
            .stale_addresses
            .iter()
            .copied()
            .map(u32::from)
            .collect(),
        exited: condition.exited.iter().map(task_since).collect(),
        outdated: condition.outdated.iter().map(task_since).collect(),
        open: condition.open.iter().map(|task| task.to_bytes()).collect(),
        moving: condition
            .moving
            .iter()
            .map(|task| task.to_bytes())
            .collect(),
    }
}

pub(super) fn read(
    record: &stored::NodeCondition,
) -> Result<(NodeId, Arc<NodeCondition>), WireError> {
    let moving = record
        .moving
        .iter()
        .map(|task| wire::id(task, "condition.moving"));
    let open = record
        .open
        .iter()
        .map(|task| wire::id(task, "condition.open"));
    let condition = NodeCondition {
        open: open.collect::<Result<_, _>>()?,
        isolated: record.isolated_ms.map(ClusterTime::from_millis),
        separated: record.separated_ms.map(ClusterTime::from_millis),
        unsteady: record.unsteady_ms.map(ClusterTime::from_millis),
        is_stalled: record.stalled,
        stale_addresses: record
            .stale_addresses
            .iter()
            .copied()
            .map(Into::into)
            .collect(),
        exited: read_tasks(&record.exited)?,
        outdated: read_tasks(&record.outdated)?,
        moving: moving.collect::<Result<_, _>>()?,
    };
    Ok((
        wire::id(&record.node, "condition.node")?,
        Arc::new(condition),
    ))
}

fn read_tasks(records: &[stored::TaskSince]) -> Result<BTreeMap<TaskId, ClusterTime>, WireError> {
    let mut tasks = BTreeMap::new();
    for record in records {
        tasks.insert(
            wire::id(&record.task, "condition.task")?,
            ClusterTime::from_millis(record.since_ms),
        );
    }
    Ok(tasks)
}

pub(super) fn write_task(task: TaskId, condition: TaskCondition) -> stored::TaskCondition {
    stored::TaskCondition {
        task: task.to_bytes(),
        closed_ports: condition.has_closed_ports,
        stopped_accepting: condition.has_stopped_accepting,
        listened: condition.has_listened,
        listened_soon: condition.has_listened_soon,
        listened_ms: condition.listened_at.map(ClusterTime::millis),
        stuck: condition.is_stuck,
        stray: condition.is_stray,
        paused: condition.is_paused,
        lost_process: condition.lost_process,
        ended_at_memory_limit: condition.ended_at_memory_limit,
    }
}

pub(super) fn write_lease(task: TaskId, nodes: &[NodeId]) -> stored::HeldLease {
    stored::HeldLease {
        task: task.to_bytes(),
        nodes: wire::LeaseNodes::from(nodes).nodes,
    }
}

pub(super) fn read_lease(record: stored::HeldLease) -> Result<(TaskId, Vec<NodeId>), WireError> {
    let nodes = wire::LeaseNodes {
        nodes: record.nodes,
    };
    Ok((wire::id(&record.task, "lease.task")?, nodes.try_into()?))
}

pub(super) fn read_task(
    record: &stored::TaskCondition,
) -> Result<(TaskId, TaskCondition), WireError> {
    let condition = TaskCondition {
        has_closed_ports: record.closed_ports,
        has_stopped_accepting: record.stopped_accepting,
        has_listened: record.listened,
        has_listened_soon: record.listened_soon,
        listened_at: record.listened_ms.map(ClusterTime::from_millis),
        is_stuck: record.stuck,
        is_stray: record.stray,
        is_paused: record.paused,
        lost_process: record.lost_process,
        ended_at_memory_limit: record.ended_at_memory_limit,
    };
    Ok((wire::id(&record.task, "condition.task")?, condition))
}

pub(super) fn write_update(
    service: ServiceId,
    condition: UpdateCondition,
) -> stored::UpdateCondition {
    stored::UpdateCondition {
        service: service.to_bytes(),
        revision: condition.revision,
        needs_request: condition.needs_request,
        closed_port: condition.has_closed_port,
        waits_for_image: condition.waits_for_image,
        unserved_requests: condition.has_unserved_requests,
    }
}

pub(super) fn read_update(
    record: &stored::UpdateCondition,
) -> Result<(ServiceId, UpdateCondition), WireError> {
    let condition = UpdateCondition {
        revision: record.revision,
        needs_request: record.needs_request,
        has_closed_port: record.closed_port,
        waits_for_image: record.waits_for_image,
        has_unserved_requests: record.unserved_requests,
    };
    Ok((wire::id(&record.service, "condition.service")?, condition))
}

pub(super) fn write_serving(node: NodeId, since: Option<ClusterTime>) -> stored::ServingNode {
    stored::ServingNode {
        node: node.to_bytes(),
        since_ms: since.map(ClusterTime::millis),
    }
}

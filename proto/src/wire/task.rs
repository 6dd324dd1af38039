//! Wire conversions for a task, its slot and its status.

use super::field::{enumeration, id, list, message};
use super::service::{network_address, read_network_address};
use super::{WireError, WireId};
use crate::task::{Attachment, Slot, Task, TaskStatus};
use crate::time::{ClusterTime, WallTime};
use crate::wire;

impl From<&Task> for wire::Task {
    fn from(task: &Task) -> Self {
        Self {
            id: task.id.to_bytes(),
            version: task.version,
            service: task.service.to_bytes(),
            template: task.template,
            slot: Some(task.slot.into()),
            node: task.node.map(WireId::to_bytes),
            desired: wire::TaskState::from(task.desired).into(),
            status: Some((&task.status).into()),
            created_ms: task.created.millis(),
            start_at_ms: task.start_at.map(ClusterTime::millis),
            lease_end_ms: task.lease_end.map(ClusterTime::millis),
            attachments: task.attachments.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Task> for Task {
    type Error = WireError;

    fn try_from(from: wire::Task) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            service: id(&from.service, "service")?,
            template: from.template,
            slot: message(from.slot, "slot")?,
            node: from.node.map(|node| id(&node, "node")).transpose()?,
            desired: enumeration::<wire::TaskState, _>(from.desired, "desired")?,
            status: message(from.status, "status")?,
            created: ClusterTime::from_millis(from.created_ms),
            start_at: from.start_at_ms.map(ClusterTime::from_millis),
            lease_end: from.lease_end_ms.map(ClusterTime::from_millis),
            condition: None,
            attachments: list(from.attachments, "attachments")?,
        })
    }
}

impl From<Slot> for wire::Slot {
    fn from(slot: Slot) -> Self {
        Self {
            place: Some(match slot {
                Slot::Replica(number) => wire::slot::Place::Replica(number),
                Slot::Node(node) => wire::slot::Place::Node(node.to_bytes()),
            }),
        }
    }
}

impl TryFrom<wire::Slot> for Slot {
    type Error = WireError;

    fn try_from(from: wire::Slot) -> Result<Self, WireError> {
        match from.place.ok_or_else(|| WireError::missing("place"))? {
            wire::slot::Place::Replica(number) => Ok(Self::Replica(number)),
            wire::slot::Place::Node(node) => Ok(Self::Node(id(&node, "node")?)),
        }
    }
}

impl From<&TaskStatus> for wire::TaskStatus {
    fn from(status: &TaskStatus) -> Self {
        Self {
            state: wire::TaskState::from(status.state).into(),
            at_ms: status.at.unix_millis(),
            message: status.message.clone(),
            error: status.error.clone(),
            exit_code: status.exit_code,
            pid: status.pid,
        }
    }
}

impl TryFrom<wire::TaskStatus> for TaskStatus {
    type Error = WireError;

    fn try_from(from: wire::TaskStatus) -> Result<Self, WireError> {
        Ok(Self {
            state: enumeration::<wire::TaskState, _>(from.state, "state")?,
            at: WallTime::from_unix_millis(from.at_ms),
            message: from.message,
            error: from.error,
            exit_code: from.exit_code,
            pid: from.pid,
        })
    }
}

impl From<&Attachment> for wire::NetworkAddress {
    fn from(attachment: &Attachment) -> Self {
        network_address(attachment.network, attachment.address)
    }
}

impl TryFrom<wire::NetworkAddress> for Attachment {
    type Error = WireError;

    fn try_from(from: wire::NetworkAddress) -> Result<Self, WireError> {
        let (network, address) = read_network_address(&from)?;
        Ok(Self { network, address })
    }
}

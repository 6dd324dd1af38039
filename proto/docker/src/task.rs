//! A task in the format of Docker's API.

use anyhow::Context;
use serde_json::Value;
use skep_proto::spec::TaskSpec;
use skep_proto::task::{Slot, Task};
use skep_proto::wire;

use crate::model::{self, to_json};
use crate::service::task_spec;
use crate::values::rfc3339;

/// Converts a task entry.
///
/// # Errors
/// Fails if the entry is malformed.
pub fn task(entry: &wire::TaskEntry) -> anyhow::Result<Value> {
    let it = Task::try_from(entry.task.clone().context("the response has no task")?)?;
    let spec = entry.spec.clone().map(TaskSpec::try_from).transpose()?;
    let mut shown = task_of(&it);
    shown["Spec"] = spec.as_ref().map(task_spec).into();
    Ok(shown)
}

/// Converts a task, without its spec.
pub fn task_of(it: &Task) -> Value {
    let status = &it.status;
    let attachments = it.attachments.iter().map(|at| model::TaskAttachment {
        network: model::Reference {
            id: at.network.to_string(),
        },
        addresses: vec![at.address.to_string()],
    });
    to_json(&model::Task {
        id: it.id.to_string(),
        version: it.version.into(),
        updated: rfc3339(status.at),
        service: it.service.to_string(),
        slot: match it.slot {
            Slot::Replica(number) => number,
            Slot::Node(_) => 0,
        },
        node: it.node.map(|node| node.to_string()).unwrap_or_default(),
        desired: it.desired.to_string(),
        status: model::TaskStatus {
            timestamp: rfc3339(status.at),
            state: status.state.to_string(),
            message: status.message.clone(),
            error: status.error.clone(),
            container: model::ContainerStatus {
                id: it.id.to_string(),
                pid: status.pid.unwrap_or_default(),
                exit_code: status.exit_code.unwrap_or_default(),
            },
        },
        attachments: attachments.collect(),
    })
}

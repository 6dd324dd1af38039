//! Where a task goes while its volumes are moved, and which tasks claim a copy. Pure.

use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::{Mode, TaskSpec};
use skep_proto::task::{Slot, Task};

use super::host;
use crate::plan::moved_data::{Awaited, awaited, data_node, holds, lists};
use crate::plan::{filter, volume_home};
use crate::state::State;
use crate::state::slot_volumes::{self, SlotVolume};

/// Why a move keeps a task pending.
pub(crate) struct Hold {
    /// For the task's status.
    pub(crate) reason: String,
    pub(crate) remedy: Remedy,
}

/// What ends a [`Hold`].
pub(crate) enum Remedy {
    /// This node has to pass the scheduler's filters.
    Node(NodeId),
    /// This advice to the user.
    Advice(String),
}

/// Places a task that waits for the authoritative copy of its data. Returns `None` if no move holds it.
pub(crate) fn place(
    state: &State,
    service: &Service,
    spec: &TaskSpec,
    task: &Task,
) -> Option<Result<NodeId, Hold>> {
    let (record, awaited) = awaited(state, task)?;
    let (names, from) = (record.volumes.join(", "), host(state, record.from));
    let (reason, remedy) = match awaited {
        Awaited::Move => (
            format!(
                "volume {names} is being moved from {from} to {}",
                host(state, record.to)
            ),
            Remedy::Advice(format!("wait until the move of volume {names} has ended")),
        ),
        Awaited::Node(node) => {
            // The records give the same node, and better advice.
            if volume_home::waits_for(state, task) {
                return None;
            }
            let unfit = filter::unfit(state, service, spec, node)
                .or_else(|| filter::unfit_for_task(state, task, node));
            let Some(unfit) = unfit else {
                return Some(Ok(node.id));
            };
            let holder = &node.description.hostname;
            (
                format!(
                    "waiting for {holder}, which has volume {names}: {}",
                    unfit.text()
                ),
                Remedy::Node(node.id),
            )
        }
    };
    Some(Err(Hold { reason, remedy }))
}

/// A slot of a replicated service or scheduled job whose data is on a node, whether or not it has a task.
pub(crate) struct Claim<'a> {
    pub(crate) service: &'a Service,
    pub(crate) slot: Slot,
    pub(crate) volumes: Vec<SlotVolume>,
}

/// Returns the slots whose next task would look for its data on this node, also those that were scaled away.
pub(crate) fn claims<'a>(state: &'a State, node: &Node) -> Vec<Claim<'a>> {
    let mut found = Vec::new();
    for service in state.services().filter(|it| it.removed.is_none()) {
        let mut names = slot_volumes::written_names(&service.spec.task);
        let mounts = names.any(|name| name.contains("{{") || lists(node, name))
            || state.uses_anonymous_volumes(service);
        let replicas = match service.spec.mode {
            Mode::ReplicatedJob { total, .. } if service.spec.is_scheduled() => Some(total),
            mode => mode.replicas(),
        };
        let Some(replicas) = replicas.filter(|_| mounts) else {
            continue;
        };
        let mut slots = slot_volumes::scaled_down(state, service, node);
        slots.extend(1..=replicas.max(1));
        for slot in slots.into_iter().map(Slot::Replica) {
            let volumes = slot_volumes::of_slot(state, service, slot, node);
            let last = slot_volumes::last_run(state, service.id, slot);
            let elsewhere = |it: &Arc<Task>| !it.status.state.ended() && it.node != Some(node.id);
            let here = match last.and_then(|it| data_node(state, it, &volumes)) {
                _ if volumes.iter().all(|it| it.portable) => {
                    volume_home::node_of(state, service, slot).is_some_and(|it| it.id == node.id)
                }
                Some(holder) => holder.id == node.id,
                None if last.is_some_and(elsewhere) => false,
                None => volumes
                    .iter()
                    .any(|it| it.exclusive && holds(state, node, &it.name)),
            };
            if here {
                found.push(Claim {
                    service,
                    slot,
                    volumes,
                });
            }
        }
    }
    found
}

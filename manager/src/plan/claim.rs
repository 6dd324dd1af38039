//! Finds the slots of a service, and the task that holds each. Pure.

use skep_proto::ids::NodeId;
use skep_proto::node::{Availability, NodeState};
use skep_proto::service::Service;
use skep_proto::spec::Mode;
use skep_proto::task::Slot;

use super::suitability;
use crate::state::State;

/// The desired state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Claim {
    /// One task that is desired to run, or has run to completion.
    Fill,
    /// Existing tasks stay and no new ones are created: the slot's node is paused, drained or not up, or its
    /// scheduled job has no run in it.
    Keep,
    /// No tasks.
    Empty,
}

/// Returns the desired state of a slot of the service.
pub(super) fn claim(state: &State, service: &Service, slot: Slot) -> Claim {
    if service.spec.is_scheduled() && service.removed.is_none() {
        return match (state.run_in(service.id, slot), slot) {
            (_, Slot::Node(node)) if state.node(node).is_none() => Claim::Empty,
            (None, _) => Claim::Keep,
            (Some(_), Slot::Replica(_)) => Claim::Fill,
            (Some(_), Slot::Node(node)) => claim_on(state, service, node),
        };
    }
    let (Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. }) =
        service.spec.mode
    else {
        return match slot {
            Slot::Node(node) if service.removed.is_none() => claim_on(state, service, node),
            _ => Claim::Empty,
        };
    };
    match slot {
        Slot::Replica(number) if service.removed.is_none() && (1..=wanted).contains(&number) => {
            Claim::Fill
        }
        _ => Claim::Empty,
    }
}

/// A global service has a slot on every node that meets the constraints and platform of its newest spec. Resources and
/// ports are ignored here: a task that lacks them stays pending with that reason.
fn claim_on(state: &State, service: &Service, id: NodeId) -> Claim {
    let (Some(node), Some(spec)) = (state.node(id), service.templates.get(&service.template))
    else {
        return Claim::Empty;
    };
    if suitability::unsuitable(spec, node).is_some() {
        return Claim::Empty;
    }
    if node.status.state == NodeState::Up && node.spec.availability == Availability::Active {
        Claim::Fill
    } else {
        Claim::Keep
    }
}

/// Returns the desired and the existing slots of the service, in ascending order.
pub(super) fn all_slots(state: &State, service: &Service) -> Vec<Slot> {
    let mut slots: Vec<Slot> = match service.spec.mode {
        _ if service.removed.is_some() => Vec::new(),
        Mode::Replicated { replicas: wanted } | Mode::ReplicatedJob { total: wanted, .. } => {
            (1..=wanted).map(Slot::Replica).collect()
        }
        Mode::Global | Mode::GlobalJob => state.nodes().map(|node| Slot::Node(node.id)).collect(),
    };
    let there = slots.len();
    for task in state.tasks_of(service.id) {
        let known = slots.get(..there).unwrap_or_default();
        if slots.last() != Some(&task.slot) && known.binary_search(&task.slot).is_err() {
            slots.push(task.slot);
        }
    }
    slots.sort_unstable();
    slots
}

//! Node events. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::cluster::Cluster;
use skep_proto::event::{Action, EventKind};
use skep_proto::host_problem::HostProblem;
use skep_proto::node::{Node, NodeState};

use super::PendingEvent;
use crate::state::State;

pub(super) fn notes(state: &State, old: Option<&Node>, new: Option<&Node>) -> Vec<PendingEvent> {
    let note = |action, node: &Node| {
        PendingEvent::new(EventKind::Node, action, node.id, &node.description.hostname)
            .labels(&node.spec.labels)
    };
    let (old, new) = match (old, new) {
        (None, Some(new)) => {
            let joined = note(Action::Join, new)
                .attr("role", new.spec.role)
                .attr("address", new.address);
            return vec![joined];
        }
        (Some(old), None) => return vec![note(Action::Leave, old)],
        (Some(old), Some(new)) => (old, new),
        (None, None) => return Vec::new(),
    };
    let mut notes = Vec::new();
    let (was, is) = (&old.status, &new.status);
    let turn = match is.state {
        NodeState::Up => Some(Action::Up),
        NodeState::Down => Some(Action::Down),
        NodeState::Unknown => None,
    };
    if let Some(action) = turn.filter(|_| was.state != is.state) {
        let turned = note(action, new).turned("state", was.state, is.state);
        notes.push(turned.attr("reason", &is.message));
    }
    let (before, network) = (&old.description.network, &new.description.network);
    if (&before.repaired, before.repaired_at) != (&network.repaired, network.repaired_at) {
        notes.push(note(Action::Update, new).attr("network.repaired", &network.repaired));
    }
    for (attribute, peers, others) in [
        (
            "network.unreachable",
            &network.unreachable,
            &before.unreachable,
        ),
        (
            "network.unreachable.cleared",
            &before.unreachable,
            &network.unreachable,
        ),
    ] {
        let changed = peers.iter().filter(|peer| !others.contains(peer));
        let names =
            changed.filter_map(|peer| Some(state.node(*peer)?.description.hostname.as_str()));
        let names: Vec<&str> = names.collect();
        if !names.is_empty() {
            notes.push(note(Action::Update, new).attr(attribute, names.join(",")));
        }
    }
    let update = note(Action::Update, new)
        .turned("network.fault", &before.fault, &network.fault)
        .turned(
            "disk.fault",
            &old.description.disk_fault,
            &new.description.disk_fault,
        )
        .turned("role", old.spec.role, new.spec.role)
        .turned("availability", old.spec.availability, new.spec.availability)
        .turned("labels", listed(&old.spec.labels), listed(&new.spec.labels))
        .turned("engine", &old.description.engine, &new.description.engine)
        .turned("address", old.address, new.address)
        .turned("manager", manager(old), manager(new));
    if update.has_changes() {
        notes.push(update);
    }
    notes.extend(problems(state, old, new));
    notes.extend(volumes(old, new));
    notes
}

/// Returns an event for each problem of the machine that has appeared, changed or gone.
fn problems(state: &State, old: &Node, new: &Node) -> Vec<PendingEvent> {
    if !state.rules().has_host_problem_events() {
        return Vec::new();
    }
    let event = |kind: &HostProblem| {
        let [before, found] = [old, new].map(|it| it.description.labels.get(kind.label()));
        (before != found).then(|| {
            let name = &new.description.hostname;
            let event = PendingEvent::new(EventKind::Node, Action::Update, new.id, name)
                .labels(&new.spec.labels);
            match found {
                Some(found) => event.attr("problem", kind.name()).attr("reason", found),
                None => event.attr("problem.cleared", kind.name()),
            }
        })
    };
    HostProblem::ALL.iter().filter_map(event).collect()
}

/// Returns events for named volumes created or removed on a node. Volumes are local: two nodes can each have one with
/// the same name.
fn volumes(old: &Node, new: &Node) -> Vec<PendingEvent> {
    if old.description.volumes == new.description.volumes {
        return Vec::new();
    }
    let note = |action, name: &str| {
        PendingEvent::new(EventKind::Volume, action, name, name)
            .attr("driver", "local")
            .attr("node", &new.description.hostname)
            .attr("node.id", new.id)
    };
    let had: BTreeSet<&String> = old.description.volumes.iter().collect();
    let has: BTreeSet<&String> = new.description.volumes.iter().collect();
    let made = has.difference(&had).map(|name| note(Action::Create, name));
    let gone = had.difference(&has).map(|name| note(Action::Remove, name));
    made.chain(gone).collect()
}

/// Returns an event for each volume whose move has entered another phase.
pub(super) fn volume_moves(state: &State, old: Option<&Cluster>) -> Vec<PendingEvent> {
    let (Some(old), Some(new)) = (old, state.cluster()) else {
        return Vec::new();
    };
    let host = |id| state.node(id).map_or("", |it| &it.description.hostname);
    let mut events = Vec::new();
    for record in &new.volume_moves {
        let mut before = old.volume_moves.iter();
        if before.any(|it| (it.id, it.phase) == (record.id, record.phase)) {
            continue;
        }
        events.extend(record.volumes.iter().map(|name| {
            PendingEvent::new(EventKind::Volume, Action::Update, name, name)
                .attr("move", record.phase)
                .attr("from", host(record.from))
                .attr("to", host(record.to))
                .attr("reason", &record.error)
        }));
    }
    events
}

/// Returns the node's manager address while it is in the Raft group, or an empty string.
fn manager(node: &Node) -> String {
    let manager = node.manager.as_ref();
    manager.map_or_else(String::new, |manager| manager.address.to_string())
}

fn listed(labels: &BTreeMap<String, String>) -> String {
    let labels: Vec<String> = labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    labels.join(",")
}

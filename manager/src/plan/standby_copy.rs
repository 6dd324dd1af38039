//! Which nodes can keep a standby copy, and when one may take the place of its source. Pure.

use std::collections::BTreeSet;

use skep_proto::ids::NodeId;
use skep_proto::level::Feature;
use skep_proto::node::{Node, NodeState};
use skep_proto::service::Service;
use skep_proto::task::{Task, TaskState};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::volume_home::{self, Subject};
use super::{fence, moved_data, suitability};
use crate::state::{Standby, StandbyPhase, State, VolumeUser};

pub(crate) fn active(state: &State) -> impl Iterator<Item = &Standby> {
    let all = state.standbys();
    all.filter(|standby| standby.phase == StandbyPhase::Active)
}

/// Returns the slots that mount one of these volumes, and have their data on `source`.
pub(crate) fn users<'a>(
    state: &'a State,
    source: NodeId,
    names: &[String],
) -> Vec<(&'a VolumeUser, &'a Service)> {
    let mut found = BTreeSet::new();
    for name in names {
        let bound = state
            .volume(name)
            .into_iter()
            .flat_map(|volume| volume.users_on(source));
        let bound = bound.map(|(user, _)| user);
        found.extend(bound.filter(|user| volume_home::on_loss(state, user, name).is_some()));
    }
    let with_service = |user: &'a VolumeUser| Some((user, &**state.service_named(&user.service)?));
    found.into_iter().filter_map(with_service).collect()
}

/// Whether a node responds, and knows standby copies.
pub(crate) fn responds(state: &State, node: NodeId) -> bool {
    state.node(node).is_some_and(|node| {
        node.status.state == NodeState::Up && Feature::Standby.is_at(node.description.level)
    })
}

/// Returns why the tasks on the volumes of `source` could not go on with a copy on `node`, even if that is up.
pub(crate) fn unfit(
    state: &State,
    source: NodeId,
    names: &[String],
    node: &Node,
) -> Option<String> {
    let host = &node.description.hostname;
    if node.spec.availability.drains() {
        return Some(format!("node {host} is drained"));
    }
    let is_used = |name: &&String| {
        let volume = state.volume(name);
        volume.is_some_and(|volume| !volume.is_idle(state, node.id))
    };
    if let Some(name) = names.iter().find(is_used) {
        return Some(format!("node {host} has a volume {name} that is in use"));
    }
    users(state, source, names)
        .into_iter()
        .find_map(|(user, service)| {
            let reason = suitability::unsuitable(&service.spec.task, node)?.text();
            Some(format!("{user} cannot run on node {host}: {reason}"))
        })
}

/// Why a volume has no standby copy that can be promoted.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(String);

pub(super) fn moves<'a>(
    state: &'a State,
    standby: &'a Standby,
) -> impl Iterator<Item = &'a VolumeMove> {
    let all = moved_data::all(state).iter();
    all.filter(|record| {
        record.phase.is_active() && standby.volumes.iter().any(|name| record.has(name))
    })
}

/// Returns the tasks on the source that mount one of the volumes and have not ended.
fn tasks_on_source<'a>(state: &'a State, standby: &'a Standby) -> impl Iterator<Item = &'a Task> {
    let volumes = standby.volumes.iter().filter_map(|name| state.volume(name));
    let mounts = volumes.flat_map(|volume| volume.mounts_on(standby.source));
    mounts.filter_map(|(_, task)| state.task(*task).map(|task| &**task))
}

/// Whether the node with the current data is away, or lacks one of the volumes.
pub(crate) fn has_lost_source(state: &State, standby: &Standby) -> bool {
    let is_missing = |name: &String| {
        let volume = state.volume(name);
        volume.is_none_or(|volume| volume.usable(standby.source).is_none())
    };
    state.is_away(standby.source) || standby.volumes.iter().any(is_missing)
}

fn source_obstacle(state: &State, standby: &Standby) -> Option<String> {
    let source = state.host(standby.source);
    let runs = tasks_on_source(state, standby).any(|task| task.status.state == TaskState::Running);
    if state.is_away(standby.source) {
        return (runs && state.serving_since(standby.source).is_some()).then(|| {
            format!("the daemon on {source} is away, but other nodes reach its containers, which have newer data; start that daemon, or switch the machine off")
        });
    }
    // A source that cannot be captured may have lost its disk, and still list the volume.
    let may_be_damaged = has_lost_source(state, standby) || standby.failure.is_some();
    (runs || !may_be_damaged).then(|| {
        format!(
            "node {source} is up, and has newer data; to switch without a loss: skep volume move {} --from {source} --to {}",
            standby.volumes.first().map_or("", String::as_str),
            state.host(standby.node)
        )
    })
}

/// Returns why a copy could not be promoted even after the loss of its source.
pub(crate) fn obstacle(state: &State, standby: &Standby) -> Option<String> {
    let host = state.host(standby.node);
    let Some(node) = state
        .node(standby.node)
        .filter(|node| responds(state, node.id))
    else {
        return Some(format!("node {host}, which has the standby copy, is down"));
    };
    if standby.capture.is_none() {
        return Some(format!(
            "the first refresh of the copy on {host} has not ended"
        ));
    }
    // An abort ends only when the source is back. In the other phases, the target may get all the data.
    if moves(state, standby).any(|record| record.phase != MovePhase::Aborting) {
        return Some("it is being moved; wait for that, or cancel it".to_owned());
    }
    if standby
        .volumes
        .iter()
        .any(|name| state.restore_into(standby.node, name).is_some())
    {
        return Some(format!("a backup of it is being restored on {host}"));
    }

    for (user, service) in users(state, standby.source, &standby.volumes) {
        let Some(subject) = Subject::of_slot(state, service, user.slot) else {
            continue;
        };
        let mut left = subject
            .own_bindings()
            .filter(|(_, _, binding)| binding.node == standby.source);
        if let Some((name, ..)) =
            left.find(|(name, _, binding)| binding.writable && !standby.has(name))
        {
            let data = volume_home::described(name);
            return Some(format!(
                "{user} also writes to {data}, which the standby copy lacks"
            ));
        }
    }
    unfit(state, standby.source, &standby.volumes, node)
}

/// Returns the newest standby copy of a volume that can be promoted.
///
/// # Errors
/// Fails with the reason if there is none.
pub fn promotable<'a>(state: &'a State, name: &str) -> Result<&'a Standby, Refusal> {
    let copies =
        active(state).filter(|standby| standby.has(name) && state.follows_current(standby));
    let mut copies = Vec::from_iter(copies);
    // Replicas that share a name have a copy on each of their nodes.
    copies.sort_by_key(|standby| {
        let captured = standby.capture.map(|capture| capture.at);
        std::cmp::Reverse((has_lost_source(state, standby), captured))
    });

    let mut first = None;
    for standby in copies {
        match source_obstacle(state, standby).or_else(|| obstacle(state, standby)) {
            None => return Ok(standby),
            Some(reason) => first.get_or_insert(reason),
        };
    }
    let none = || "it has no standby copy; see: skep volume ls --cluster".to_owned();
    Err(Refusal(first.unwrap_or_else(none)))
}

/// Returns the command that promotes a copy, with the condition for it if there is one.
pub(crate) fn command(state: &State, standby: &Standby, name: &str) -> String {
    match fence::unstoppable_writer(state, standby) {
        Some(_) => format!(
            "make sure that {} is off, and run: skep volume promote --force {name}",
            state.host(standby.source)
        ),
        None => format!("skep volume promote {name}"),
    }
}

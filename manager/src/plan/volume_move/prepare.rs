//! Decides which volumes move together, and whether their tasks can run on the target. Pure.

use std::collections::BTreeSet;
use std::sync::Arc;

use skep_proto::ids::NodeId;
use skep_proto::node::{Node, NodeState};
use skep_proto::task::{Slot, Task, TaskState};
use skep_proto::volume_move::{MovePhase, VolumeMove};

use super::{edited, forget_left_on, host, is_isolated_on, uses};
use crate::plan::affinity_rules::Rules;
use crate::plan::moved_data::{all, find, holds, is_old_copy, lists, slot_node};
use crate::plan::stop::{Conditions, Guard, Purpose, Refusal};
use crate::plan::suitability::{self, Unfit};
use crate::plan::volume_move::placement::claims;
use crate::plan::{filter, level, standby_copy, volume_home};
use crate::state::slot_volumes::{self, SlotVolume};
use crate::state::{Change, State};

/// Maximum number of volume names in all records, which share one log entry.
const MAX_NAMES: usize = 500;
/// In a request to reuse a copy: it was left by a failover or a choice. IDs of moves are random.
const NO_MOVE: u64 = 0;
/// Nodes whose reason is given if none can take a volume.
const MAX_REASONS: usize = 3;

/// A user's request for a move.
#[derive(Clone, Copy, Debug)]
pub struct MoveRequest<'a> {
    /// Identifies the move.
    pub id: u64,
    /// The volume.
    pub name: &'a str,
    /// The node that has it.
    pub from: &'a Node,
    /// The target; `None` is the node with the fewest tasks among those that suit.
    pub to: Option<NodeId>,
    /// The source's volumes that stand for a share or a disk.
    pub shared: &'a [String],
}

/// Returns the wanted tasks that are on a node, or wait to return to it.
fn residents<'a>(state: &'a State, node: &'a Node) -> impl Iterator<Item = &'a Arc<Task>> {
    let returning = state.pending().filter(move |task| {
        let volumes = slot_volumes::of_task(state, task, Some(node));
        slot_node(state, task, &volumes).is_some_and(|home| home.id == node.id)
    });
    let tasks = state.tasks_on(node.id).chain(returning);
    tasks.filter(|task| task.desired <= TaskState::Running && !task.status.state.ended())
}

/// Returns the volumes of each task on a node, and of each slot whose data is there.
fn users(state: &State, node: &Node) -> Vec<(Slot, Vec<SlotVolume>)> {
    let tasks = residents(state, node);
    let tasks = tasks.map(|task| (task.slot, slot_volumes::of_task(state, task, Some(node))));
    let slots = claims(state, node).into_iter();
    tasks
        .chain(slots.map(|claim| (claim.slot, claim.volumes)))
        .collect()
}

/// Returns a local volume of a node that a replicated service needs, also a stopped one. A volume that cannot move comes
/// first, so that the drain is refused before it stops anything.
pub fn next_to_drain(state: &State, node: &Node, shared: &[String]) -> Option<String> {
    let next = to_drain(state, node, shared)
        .into_iter()
        .min_by_key(|volume| volume.portable);
    next.map(|volume| volume.name)
}

/// Returns the volumes that a drain moves off a node.
///
/// # Errors
/// Fails with the name of one that cannot move, and the reason.
pub(crate) fn plan_drain(
    state: &State,
    request: MoveRequest<'_>,
    conditions: Conditions<'_>,
) -> Result<BTreeSet<String>, (String, String)> {
    let mut checked = BTreeSet::new();
    for volume in to_drain(state, request.from, request.shared) {
        if checked.contains(&volume.name) {
            continue;
        }
        match prepare(
            state,
            MoveRequest {
                name: &volume.name,
                ..request
            },
            conditions,
        ) {
            Ok(record) => checked.extend(record.volumes),
            Err(reason) => return Err((volume.name, reason)),
        }
    }
    Ok(checked)
}

fn to_drain(state: &State, node: &Node, shared: &[String]) -> Vec<SlotVolume> {
    let users = users(state, node).into_iter();
    let replicated = users.filter(|(slot, _)| matches!(slot, Slot::Replica(_)));
    let volumes = replicated.flat_map(|(_, volumes)| volumes);
    let local =
        volumes.filter(|volume| holds(state, node, &volume.name) && !shared.contains(&volume.name));
    let has_data = |name: &str| {
        state
            .volume(name)
            .is_none_or(|volume| volume.written_elsewhere(node.id).is_none())
    };
    local
        .filter(|volume| volume.writable || has_data(&volume.name))
        .collect()
}

/// Returns the volumes that must move with `name`, and the shared ones that the same tasks mount.
pub(in crate::plan) fn group(
    state: &State,
    from: &Node,
    name: &str,
    shared: &[String],
) -> (Vec<String>, Vec<String>) {
    let users = users(state, from).into_iter();
    let mut sets: Vec<Vec<String>> = users
        .map(|(_, volumes)| volumes.into_iter().map(|volume| volume.name).collect())
        .collect();
    let (mut found, mut stay) = (BTreeSet::from([name.to_owned()]), BTreeSet::new());
    while let Some(at) = sets
        .iter()
        .position(|set| set.iter().any(|name| found.contains(name)))
    {
        for name in sets.swap_remove(at) {
            if shared.contains(&name) {
                stay.insert(name);
            } else if holds(state, from, &name) {
                found.insert(name);
            }
        }
    }
    (found.into_iter().collect(), stay.into_iter().collect())
}

/// Returns a volume with a local directory that a task on a node mounts together with one of `volumes`.
fn directory_beside<'a>(
    state: &'a State,
    node: &'a Node,
    volumes: &[String],
) -> Option<&'a String> {
    let mounted = residents(state, node).map(|task| state.volumes_of(task.id));
    let mut beside = mounted
        .filter(|names| names.iter().any(|name| volumes.contains(name)))
        .flatten();
    beside.find(|name| {
        let copy = state
            .volume(name)
            .and_then(|volume| volume.copies.get(&node.id));
        let is_unwritten = state
            .volume(name)
            .is_some_and(|volume| skep_proto::backup::is_bind(name) && volume.users.is_empty());
        copy.is_some_and(|copy| copy.directory && !copy.shared) && !is_unwritten
    })
}

/// Returns why the tasks of these volumes could not have all their data on another node.
pub(in crate::plan) fn immovable(state: &State, from: &Node, volumes: &[String]) -> Option<String> {
    let is_of_plugin = |name: &&String| {
        let copy = state
            .volume(name)
            .and_then(|volume| volume.copies.get(&from.id));
        copy.is_some_and(|copy| copy.plugin.is_some())
    };
    if let Some(name) = volumes.iter().find(is_of_plugin) {
        return Some(format!(
            "volume {name} belongs to a plugin with the local scope, and skep cannot move it. If all nodes reach its \
             data, start their daemons with --label skep.volume-driver.PLUGIN=global; to start without the data: \
             skep volume use {name} --empty --node NODE"
        ));
    }
    if let Some(name) = directory_beside(state, from, volumes) {
        return Some(format!(
            "its tasks also write to {}, which is a directory of the node, and skep cannot move that",
            volume_home::described(name)
        ));
    }
    None
}

/// Returns the record of a new move.
///
/// # Errors
/// Fails with the reason why the volume cannot move.
pub(crate) fn prepare(
    state: &State,
    request: MoveRequest<'_>,
    conditions: Conditions<'_>,
) -> Result<VolumeMove, String> {
    let MoveRequest {
        id,
        name,
        from,
        to,
        shared,
    } = request;
    if !holds(state, from, &name.to_owned()) {
        return Err(format!(
            "node {} does not have it",
            from.description.hostname
        ));
    }
    if shared.iter().any(|other| other == name) {
        return Err(
            "it has driver options, so its data is on a share, a disk or elsewhere on the node"
                .to_owned(),
        );
    }
    let (volumes, shared) = group(state, from, name, shared);
    immovable(state, from, &volumes).map_or(Ok(()), Err)?;
    let active = || all(state).iter().filter(|record| record.phase.is_active());
    if let Some(busy) = volumes
        .iter()
        .find(|name| active().any(|record| record.has(name)))
    {
        return Err(format!("volume {busy} is being moved already"));
    }
    let names = all(state)
        .iter()
        .flat_map(|record| record.volumes.iter().chain(&record.shared));
    if names.chain(&volumes).chain(&shared).count() > MAX_NAMES {
        return Err(format!(
            "moves are limited to {MAX_NAMES} volumes; remove the old copies that earlier moves left"
        ));
    }
    let mut record = VolumeMove {
        id,
        volumes,
        shared,
        from: from.id,
        to: from.id,
        phase: MovePhase::Copying,
        started: conditions.now,
        since: conditions.now,
        error: String::new(),
    };
    choose_target(state, &mut record, from, to, conditions)?;
    Ok(record)
}

/// Sets the target of a move to the `named` node, or to the least loaded one that suits. One that the user has not named must also suit the
/// stopped services; the user may change their constraints before starting them.
fn choose_target(
    state: &State,
    record: &mut VolumeMove,
    from: &Node,
    named: Option<NodeId>,
    conditions: Conditions<'_>,
) -> Result<(), String> {
    let others = || {
        state
            .nodes()
            .map(|node| node.id)
            .filter(|id| *id != from.id)
    };
    let mut candidates = named.map_or_else(|| others().collect(), |to| vec![to]);
    candidates.sort_by_key(|id| state.load_of(*id).tasks);

    let mut claims = claims(state, from);
    claims.retain(|claim| claim.volumes.iter().any(|volume| record.has(&volume.name)));
    for claim in &claims {
        let name = &claim.service.spec.name;
        unportable(record, name, &claim.volumes).map_or(Ok(()), Err)?;
    }
    candidates.sort_by_cached_key(|id| {
        let unmet = |service| Some(Rules::of(state, service).unmet(state, state.node(*id)?));
        claims.iter().filter_map(|claim| unmet(claim.service)).max()
    });
    // The node of a standby copy has most of the data already.
    let has_standby = |id: NodeId| {
        let mut standbys = standby_copy::active(state);
        standbys.any(|copy| copy.node == id && copy.is_of(from.id, &record.volumes))
    };
    candidates.sort_by_key(|id| !has_standby(*id));
    let unsuitable = |to: NodeId| {
        let to = state.node(to).filter(|_| named.is_none())?;
        claims.iter().find_map(|claim| {
            let spec = &claim.service.spec;
            let reason = suitability::unsuitable(&spec.task, to)?.text();
            let target = &to.description.hostname;
            Some(format!(
                "{} cannot run on node {target}: {reason}",
                spec.name
            ))
        })
    };
    let mut reasons = BTreeSet::new();
    for to in candidates {
        if state.rebooting_node() == Some(to) {
            reasons.insert(format!(
                "node {} may reboot at any moment; wait for the end of its maintenance turn",
                state.host(to)
            ));
            continue;
        }
        record.to = to;
        match obstacle(state, record, conditions).or_else(|| unsuitable(to)) {
            None => return Ok(()),
            Some(reason) => reasons.insert(reason),
        };
    }
    let reasons: Vec<String> = reasons.into_iter().take(MAX_REASONS).collect();
    Err(match reasons.is_empty() {
        true => "the cluster has no other node".to_owned(),
        false => reasons.join("; "),
    })
}

/// Returns the refusal for a volume that its user would not mount on the target.
fn unportable(record: &VolumeMove, user: &str, volumes: &[SlotVolume]) -> Option<String> {
    let volume = volumes
        .iter()
        .find(|volume| !volume.portable && record.has(&volume.name))?;
    Some(format!(
        "{user} names volume {} after its node or task, so it would not find it on another node; use that name without a \
         template in its mount",
        volume.name
    ))
}

/// Returns the change that starts a move.
pub fn start(state: &State, new: VolumeMove) -> Option<Change> {
    edited(state, |moves| {
        forget_left_on(moves, new.to, |name| {
            new.has(name) && replaced_by(state, &new, name).is_none()
        });
        moves.push(new);
    })
}

/// If the target of a move still lists an older copy, returns the ID of the move which left that, or [`NO_MOVE`]. The
/// node reuses or renames the copy before the transfer starts.
pub(crate) fn replaced_by(state: &State, record: &VolumeMove, name: &String) -> Option<u64> {
    let target = state.node(record.to)?;
    if record.phase != MovePhase::Copying || !lists(target, name) {
        return None;
    }
    let volume = state.volume(name)?;
    if !record.has(name) || volume.users_on(record.to).next().is_some() {
        return None;
    }

    let has_left_it = |earlier: &&VolumeMove| {
        earlier.phase == MovePhase::Done && earlier.from == record.to && earlier.has(name)
    };
    if let Some(earlier) = all(state).iter().rfind(has_left_it) {
        return Some(earlier.id);
    }
    let copy = volume.copies.get(&record.to)?;
    (copy.outdated && !copy.is_external() && volume.is_idle(state, record.to)).then_some(NO_MOVE)
}

/// Returns why a move cannot start or go on.
pub(crate) fn obstacle(
    state: &State,
    record: &VolumeMove,
    conditions: Conditions<'_>,
) -> Option<String> {
    let member = |id: NodeId| match state.node(id) {
        None => Err(format!("node {id} was removed from the cluster")),
        Some(node) if node.status.state != NodeState::Up => {
            Err(format!("node {} is down", host(state, id)))
        }
        Some(node) => level::outdated_reason(node).map_or(Ok(node), Err),
    };
    let (from, to) = match member(record.from).and_then(|from| Ok((from, member(record.to)?))) {
        Ok(nodes) => nodes,
        Err(reason) => return Some(reason),
    };
    let target = &to.description.hostname;
    if let Some(name) = record
        .volumes
        .iter()
        .find(|name| lists(to, name) && replaced_by(state, record, name).is_none())
    {
        let users = state
            .volume(name)
            .into_iter()
            .flat_map(|volume| volume.users_on(to.id));
        let users =
            users.map(|(user, _)| (volume_home::on_loss(state, user, name).is_none(), user));
        if let Some((is_gone, user)) = users.min() {
            let advice = if is_gone {
                format!(
                    ". No task uses it now; if its data is not needed, remove it with: skep volume rm {name} --node {target}"
                )
            } else {
                String::new()
            };
            return Some(format!(
                "node {target} has a volume named {name}, which is the current copy of {user}{advice}"
            ));
        }
        let what = if is_old_copy(state, to, name) {
            "an old copy of"
        } else {
            "a volume named"
        };
        return Some(format!(
            "node {target} has {what} {name}; remove it there with: skep volume rm {name}"
        ));
    }
    cannot_follow(state, record, from, to, conditions)
}

/// Returns why a task that uses the volumes would not run with them on the target.
fn cannot_follow(
    state: &State,
    record: &VolumeMove,
    from: &Node,
    to: &Node,
    conditions: Conditions<'_>,
) -> Option<String> {
    let target = &to.description.hostname;
    let mut reserved = state.load_of(to.id).reserved;
    let mut guard = Guard::new(state, conditions);
    let is_final = |refusal: &Refusal| match refusal {
        Refusal::CannotMove | Refusal::BeingUpdated | Refusal::FailedVersion => true,
        // A move under way waits instead, so that one crash does not cost a long transfer.
        Refusal::LastHealthy | Refusal::AwaitsUpdate => find(state, record.id).is_none(),
        _ => false,
    };
    for task in residents(state, from).filter(|task| uses(state, task, record)) {
        let found = state
            .service(task.service)
            .zip(state.template(task.service, task.template));
        let Some((service, spec)) = found else {
            continue;
        };
        let name = format!("{}.{}", service.spec.name, task.slot);
        if let Some(refusal) = guard
            .check(task, Purpose::VolumeMove)
            .err()
            .filter(is_final)
        {
            return Some(format!("it is used by {name}, which {refusal}"));
        }
        let volumes = slot_volumes::of_task(state, task, Some(from));
        if let Some(reason) = unportable(record, &name, &volumes) {
            return Some(reason);
        }
        let left = |name: &String| {
            !record.has(name) && !record.shared.contains(name) && holds(state, from, name)
        };
        if let Some(other) = volumes.into_iter().map(|volume| volume.name).find(left) {
            return Some(format!("{name} now also mounts volume {other}"));
        }
        if is_isolated_on(state, to.id, task) && !is_isolated_on(state, from.id, task) {
            return Some(format!(
                "{name} would not serve on node {target}, whose containers the other nodes cannot reach; see: skep status"
            ));
        }
        reserved = reserved.plus(spec.reservations);
        let mut unfit = filter::all_unfit(state, service, spec, to).into_iter();
        let unfit = unfit.find(|reason| match reason {
            Unfit::Volume(_) | Unfit::VolumeMoving(_) => false,
            Unfit::Affinity(..) => !Rules::of(state, service).may_go_ahead(state, from, to),
            Unfit::VolumeMoved(name) => replaced_by(state, record, name).is_none(),
            _ => true,
        });
        let short = || {
            (!to.description.resources.holds(reserved)).then(|| "insufficient resources".to_owned())
        };
        if let Some(reason) = unfit.map(|reason| reason.text()).or_else(short) {
            return Some(format!("{name} cannot run on node {target}: {reason}"));
        }
    }
    None
}

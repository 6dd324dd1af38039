//! Builds the list of the copies of volumes.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::backup::is_bind;
use skep_proto::ids::{NodeId, ServiceId};
use skep_proto::time::WallTime;
use skep_proto::wire::{self, CopyStatus, WireId};

use crate::plan::{standby_copy, volume_home, volumes};
use crate::state::volumes::{Binding, Mount, Presence, Volume};
use crate::state::{Standby, State, VolumeUser};

/// Returns what a leader tells a node about its copies before a prune.
pub fn own_copies(state: &State, node: NodeId) -> Vec<wire::VolumeCopy> {
    let mut copies = copies(state, "", Some(node)).copies;
    // A standby copy is no volume there, and may have the name of one.
    copies.retain(|copy| copy.status() != CopyStatus::Standby);
    copies
}

/// Lists the copies of one volume, or of all if `name` is empty, on one node or on all.
pub(in crate::api) fn copies(
    state: &State,
    name: &str,
    node: Option<NodeId>,
) -> wire::ListCopiesResponse {
    let is_asked = |it: &str| name.is_empty() || it == name;
    let mut copies = Vec::new();
    for (name, record) in state.all_volumes().filter(|it| is_asked(it.0)) {
        // A bind mount or an anonymous volume is data only once it is written to.
        let is_named = !is_bind(name) && record.anonymous.is_none();
        let is_hidden = |mount: &Mount| mount.is_unwritten && !is_named;
        let mut users: BTreeMap<NodeId, BTreeSet<&VolumeUser>> = BTreeMap::new();
        let placed = record
            .mounts
            .iter()
            .filter(|((user, _), mount)| !record.users.contains_key(user) && !is_hidden(mount));
        for (user, binding) in placed
            .map(|((user, _), it)| (user, &it.binding))
            .chain(&record.users)
        {
            users.entry(binding.node).or_default().insert(user);
        }
        users.extend(
            record
                .copies
                .iter()
                .filter(|(node, copy)| {
                    !users.contains_key(node) && (is_named || copy.presence > Presence::Expected)
                })
                .map(|(node, _)| (*node, BTreeSet::new()))
                .collect::<Vec<_>>(),
        );
        let asked = users
            .into_iter()
            .filter(|(at, _)| node.is_none_or(|it| it == *at));
        copies.extend(asked.map(|(at, users)| copy(state, (name, record), at, &users)));
    }
    for standby in
        standby_copy::active(state).filter(|copy| node.is_none_or(|node| node == copy.node))
    {
        let names = standby.volumes.iter().filter(|name| is_asked(name));
        copies.extend(names.map(|name| standby_copy(state, standby, name)));
    }
    copies.sort_by(|a, b| (&a.name, &a.node).cmp(&(&b.name, &b.node)));

    let waiting: Vec<_> = volumes::waiting(state)
        .filter(|it| is_asked(&it.1))
        .collect();
    let awaited: BTreeSet<&String> = waiting.iter().map(|(_, volume, _)| volume).collect();
    for copy in &mut copies {
        copy.fallback |= awaited.contains(&copy.name);
    }

    let waiting = waiting.into_iter().map(|(task, volume, reason)| {
        let service = state.service(task.service).map_or("", |it| &it.spec.name);
        let name = VolumeUser::new(service, task.slot).to_string();
        wire::WaitingTask {
            name,
            volume,
            reason,
        }
    });
    let on_loss = state.volume_settings().and_then(|it| it.on_loss);
    wire::ListCopiesResponse {
        copies,
        waiting: waiting.collect(),
        on_loss: wire::VolumeLoss::from(on_loss).into(),
    }
}

fn copy(
    state: &State,
    (name, record): (&str, &Volume),
    node: NodeId,
    users: &BTreeSet<&VolumeUser>,
) -> wire::VolumeCopy {
    let copy = record.copies.get(&node);
    let is_bound = record.users_on(node).next().is_some();
    let status = match copy {
        None => CopyStatus::Lost,
        Some(it) if it.shared => CopyStatus::Shared,
        Some(it) if it.outdated => CopyStatus::Outdated,
        Some(it) if it.presence == Presence::Expected || it.set_aside.is_some() => CopyStatus::New,
        Some(_) if is_bound || !users.is_empty() => CopyStatus::Current,
        Some(_) => CopyStatus::Unused,
    };
    let fallback = record.users.iter().any(|(user, binding)| {
        let is_away = record.usable(binding.node).is_none() || state.is_down(binding.node);
        // A copy that a user has left is not outdated while it is current for another one, even of a removed service.
        let may_have_left_it = binding.previous.is_some()
            && binding.node != node
            && copy.is_some_and(|copy| !copy.closed);
        (is_away || may_have_left_it) && volume_home::on_loss(state, user, name).is_some()
    });
    let mut bindings = record.users_on(node);
    let fallback =
        fallback || bindings.any(|(_, binding)| may_be_newer_than_backup(state, binding));
    let users = users.iter().map(|user| wire::VolumeUser {
        name: user.to_string(),
        on_loss: wire::VolumeLoss::from(volume_home::on_loss(state, user, name)).into(),
    });
    let promotion = state.promotion_into(node, name);
    wire::VolumeCopy {
        name: name.to_owned(),
        node: state.host(node),
        node_id: node.to_bytes(),
        status: status.into(),
        users: users.collect(),
        last_use_ms: copy.and_then(|it| it.last_use).map(WallTime::unix_millis),
        in_use: record.mounts_on(node).next().is_some(),
        node_down: state.is_down(node),
        fallback,
        is_anonymous: record.anonymous.is_some(),
        captured_ms: None,
        error: promotion.map(error_of).unwrap_or_default(),
    }
}

fn error_of(standby: &Standby) -> String {
    let failure = standby.failure.as_ref();
    failure
        .map(|failure| failure.message.clone())
        .unwrap_or_default()
}

fn standby_copy(state: &State, standby: &Standby, name: &str) -> wire::VolumeCopy {
    wire::VolumeCopy {
        name: name.to_owned(),
        node: state.host(standby.node),
        node_id: standby.node.to_bytes(),
        status: CopyStatus::Standby.into(),
        node_down: state.is_down(standby.node),
        captured_ms: standby.capture.map(|capture| capture.wall.unix_millis()),
        error: error_of(standby),
        ..wire::VolumeCopy::default()
    }
}

/// Whether a slot may have written to a copy with a spec that a restore of the managers has lost: its service, its
/// mount or the slot itself is newer than the backup. No user has given that data up.
fn may_be_newer_than_backup(state: &State, binding: &Binding) -> bool {
    // A restore writes the cluster's object.
    let is_from_before_restore = state
        .cluster()
        .is_some_and(|cluster| cluster.incarnation > 1 && binding.generation < cluster.version);

    // A node's report binds a slot without an ID if the backup lacks its service.
    let is_unknown = binding.service == ServiceId::new(0);
    let service = state.service(binding.service);
    let exists = service.is_some_and(|service| service.removed.is_none());
    is_from_before_restore && binding.writable && (is_unknown || exists)
}

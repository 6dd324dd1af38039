//! Matches the sources in a backup of one service with the mounts of another. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::spec::MountSource;
use skep_proto::task::Slot;

use super::Refusal;
use super::catalog::Snapshot;
use crate::state::backups::Restore;
use crate::state::{State, slot_volumes};

/// Returns the volumes and the paths that a slot would write to on a node, by their targets.
pub(super) fn written(
    state: &State,
    service: &Service,
    slot: Slot,
    node: &Node,
) -> BTreeMap<String, String> {
    let spec = &service.spec.task;
    let mounts = spec
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    let named = mounts.filter_map(|mount| {
        let source = slot_volumes::source_of(service, slot, node, mount)?;
        Some((mount.target.trim_end_matches('/').to_owned(), source))
    });
    let anonymous = slot_volumes::anonymous(state, service, spec, slot).into_iter();
    named
        .chain(anonymous.filter_map(|volume| Some((volume.anonymous?, volume.name))))
        .collect()
}

/// Returns the name in a service's own backup for each source of a slot. An anonymous volume gets a new name when its slot
/// starts afresh, so a single one matches the single one of the backup.
pub(super) fn own_names(
    state: &State,
    snapshot: &Snapshot,
    service: &Service,
    slot: Slot,
    node: &Node,
) -> BTreeMap<String, String> {
    let own = written(state, service, slot, node).into_values();
    let mut pairs = BTreeMap::from_iter(own.map(|source| (source.clone(), source)));

    let is_generated = |name: &&String| skep_proto::backup::is_generated(name);
    let stored = Vec::from_iter(
        snapshot
            .sources
            .keys()
            .filter(is_generated)
            .filter(|name| !pairs.contains_key(*name)),
    );
    let new = Vec::from_iter(
        pairs
            .keys()
            .filter(is_generated)
            .filter(|name| !snapshot.sources.contains_key(*name))
            .cloned(),
    );
    if let ([stored], [new]) = (&stored[..], &new[..]) {
        pairs.insert(new.clone(), (*stored).clone());
    }
    pairs
}

fn without_stack(name: &str) -> &str {
    name.split_once('_').map_or(name, |(_, rest)| rest)
}

/// Returns the name in the backup for the sources of a slot. Mounts match by their targets. If the backup's service is not
/// in this cluster, they match by their names without the stack.
pub(super) fn stored_as(
    state: &State,
    snapshot: &Snapshot,
    service: &Service,
    slot: Slot,
    node: &Node,
) -> Result<BTreeMap<String, String>, Refusal> {
    let own = written(state, service, slot, node);
    let theirs = state
        .service_named(&snapshot.service)
        .map(|other| written(state, other, slot, node));

    let mut pairs = BTreeMap::new();
    for (target, source) in &own {
        let matches = |stored: &&String| match &theirs {
            _ if own.len() == 1 && snapshot.sources.len() == 1 => true,
            Some(theirs) => theirs.get(target) == Some(stored),
            None => without_stack(stored) == without_stack(source),
        };
        let [stored] = Vec::from_iter(snapshot.sources.keys().filter(matches))[..] else {
            continue;
        };

        let overlaps = |other: &String| {
            Path::new(other).starts_with(source) || Path::new(source).starts_with(other)
        };
        if theirs.iter().flat_map(BTreeMap::values).any(overlaps) {
            return Err(Refusal(format!(
                "{} writes to {source} too, so its own data would be replaced",
                snapshot.service
            )));
        }
        pairs.insert(source.clone(), stored.clone());
    }
    Ok(pairs)
}

/// Returns the directory of each volume of a restore that binds one. A node that has never run the service does not know it.
pub(super) fn bound_directories(state: &State, restore: &Restore) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let Some((service, node)) = state
        .service_named(&restore.service)
        .zip(state.node(restore.node))
    else {
        return found;
    };
    for mount in &service.spec.task.container.mounts {
        if let MountSource::Volume(volume) = &mount.source
            && let Some(directory) = volume
                .options
                .get("device")
                .filter(|_| volume.binds_directory())
        {
            let slots = restore.slots().into_iter();
            let names =
                slots.filter_map(|slot| slot_volumes::source_of(service, slot, node, mount));
            found.extend(names.map(|name| (name, directory.clone())));
        }
    }
    found
}

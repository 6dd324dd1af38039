//! Matches the sources in a backup of one service with the mounts of another. Pure.

use std::collections::BTreeMap;
use std::path::Path;

use skep_proto::node::Node;
use skep_proto::service::Service;
use skep_proto::task::Slot;

use super::Refusal;
use super::catalog::Snapshot;
use crate::state::{State, slot_volumes};

/// Returns the volumes and the paths that a slot would write to on a node, by their targets.
pub(super) fn written<'a>(
    service: &'a Service,
    slot: Slot,
    node: &Node,
) -> BTreeMap<&'a str, String> {
    let mounts = service
        .spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    mounts
        .filter_map(|mount| {
            Some((
                mount.target.trim_end_matches('/'),
                slot_volumes::source_of(service, slot, node, mount)?,
            ))
        })
        .collect()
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
    let own = written(service, slot, node);
    let theirs = state
        .service_named(&snapshot.service)
        .map(|other| written(other, slot, node));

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

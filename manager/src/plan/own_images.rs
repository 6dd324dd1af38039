//! Finds the images that no registry has. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::ids::ServiceId;
use skep_proto::image::{BUILT_IN, Digest};

use crate::state::State;

/// Returns the images that services use and that were built, loaded or imported, each with those services.
///
/// The name alone is enough: after a new build it refers to another digest than the one that a service still runs.
pub(crate) fn cluster_only(state: &State) -> BTreeMap<Digest, Vec<ServiceId>> {
    let named = state.images().filter(|image| image.name != BUILT_IN);
    let digests: BTreeSet<Digest> = named.map(|image| image.digest).collect();
    let mut found: BTreeMap<Digest, Vec<ServiceId>> = BTreeMap::new();
    if digests.is_empty() {
        return found;
    }
    for service in state.services().filter(|service| service.removed.is_none()) {
        let before = service
            .unfinished()
            .and_then(|update| service.kept(update.from));
        let before = before.map(|revision| &revision.spec.task.container.image);
        for image in before
            .into_iter()
            .chain([&service.spec.task.container.image])
        {
            if let Some(digest) = image.digest.filter(|_| image.name != BUILT_IN)
                && (digests.contains(&digest) || state.image(&image.name).is_some())
            {
                found.entry(digest).or_default().push(service.id);
            }
        }
    }
    found
}

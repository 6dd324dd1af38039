//! Recognises updates that give the tasks a new content of a secret or a config. Pure.

use std::collections::BTreeMap;

use skep_proto::file::{FileId, uses};
use skep_proto::service::{Service, Update};
use skep_proto::spec::ServiceSpec;

/// The revisions of a file in two specs.
pub(super) struct Revisions {
    pub(super) old: Option<u64>,
    pub(super) new: Option<u64>,
}

/// Returns the files of which two specs use different revisions.
pub(super) fn rotated(old: &ServiceSpec, new: &ServiceSpec) -> BTreeMap<FileId, Revisions> {
    let before = BTreeMap::from_iter(uses(&old.task));
    let changed = uses(&new.task).filter_map(|(id, new)| {
        let old = *before.get(&id)?;
        (old != new).then_some((id, Revisions { old, new }))
    });
    changed.collect()
}

/// Whether an update changes the content of a file that the tasks had before.
pub(crate) fn is_rotation(service: &Service, update: &Update) -> bool {
    let from = service.kept(update.from);
    from.is_some_and(|from| !rotated(&from.spec, &service.spec).is_empty())
}

//! Updates that give the tasks a new content of a secret or a config. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::file::{FileId, uses};
use skep_proto::service::{Service, Update};
use skep_proto::spec::ServiceSpec;

use super::revise::{self, Author};
use crate::plan::draft::Draft;
use crate::state::{Change, pins};

/// The revisions of a file in two specs.
struct Revisions {
    old: Option<u64>,
    new: Option<u64>,
}

/// Returns the files of which two specs use different revisions.
fn rotated(old: &ServiceSpec, new: &ServiceSpec) -> BTreeMap<FileId, Revisions> {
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

/// Takes a content that has failed in one service from the scheduled jobs too. They have no update that could fail, so only
/// their next run would show it. `back` is the spec that the service has returned to.
pub(super) fn undo_in_jobs(
    draft: &mut Draft<'_>,
    failed: &ServiceSpec,
    back: &ServiceSpec,
    author: &Author,
) {
    for (id, revisions) in rotated(back, failed) {
        // A release decides about the services of its stack.
        let jobs = draft
            .state
            .users_of_file(id)
            .filter(|user| user.spec.is_scheduled() && !draft.state.has_active_release(user));
        for job in Vec::from_iter(jobs.cloned()) {
            let mut spec = ServiceSpec::clone(&job.spec);
            for (file, pinned) in pins(&mut spec.task) {
                if file == id && *pinned == revisions.new {
                    *pinned = revisions.old;
                }
            }
            if spec != *job.spec {
                let returned = revise::revised(&draft.state, &job, spec, author.clone());
                draft.change(Change::PutService(Arc::new(returned)));
            }
        }
    }
}

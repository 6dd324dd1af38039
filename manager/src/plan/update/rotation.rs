//! Updates that give the tasks a new content of a secret or a config. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::file::{FileId, uses};
use skep_proto::service::{Service, Update};
use skep_proto::spec::ServiceSpec;

use crate::state::{State, pins};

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

/// Returns the scheduled jobs that have a content which has failed in a service, each with its spec before that. They have no
/// update that could fail, so only their next run would show it. `back` is the spec that the service has returned to.
pub(super) fn jobs_to_return(
    state: &State,
    failed: &ServiceSpec,
    back: &ServiceSpec,
) -> Vec<(Arc<Service>, ServiceSpec)> {
    let files = rotated(back, failed);
    let users = files.keys().flat_map(|id| state.users_of_file(*id));
    // A release decides about the services of its stack.
    let jobs = users.filter(|user| user.spec.is_scheduled() && !state.has_active_release(user));

    let mut returned = Vec::new();
    for job in BTreeMap::from_iter(jobs.map(|job| (job.id, job))).into_values() {
        let mut spec = ServiceSpec::clone(&job.spec);
        for (file, pinned) in pins(&mut spec.task) {
            if let Some(revisions) = files
                .get(&file)
                .filter(|revisions| revisions.new == *pinned)
            {
                *pinned = revisions.old;
            }
        }
        if spec != *job.spec {
            returned.push((Arc::clone(job), spec));
        }
    }
    returned
}

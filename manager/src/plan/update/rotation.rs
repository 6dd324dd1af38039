//! Finds the jobs that return to the old content of a secret or a config with a rollback. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use crate::plan::file_rotation::rotated;
use crate::state::{State, pins};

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

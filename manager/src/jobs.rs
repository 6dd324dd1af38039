//! The rules that all jobs with an [`Owner`] share: what starts them again, and when they are removed. Pure.

pub(crate) mod runs;

use std::sync::Arc;

use skep_proto::service::Service;
use skep_proto::time::ClusterTime;

use crate::plan;
use crate::state::owners::Owner;
use crate::state::{Change, State};

/// Whether a rotation may give a service new tasks. It repeats no owner's job, unless that has failed and holds up an update.
pub(crate) fn follows_rotation(state: &State, service: &Service) -> bool {
    match state.owner(service) {
        None => true,
        Some(Owner::Update(id)) => state
            .service(id)
            .is_some_and(|waiting| plan::stuck(state, waiting)),
        Some(Owner::Run(_) | Owner::Release | Owner::Restore(_)) => false,
    }
}

/// Returns the changes that remove a service with its jobs. Each is deleted once its tasks have stopped.
pub(crate) fn removal(state: &State, service: &Service, now: ClusterTime) -> Vec<Change> {
    let jobs = state.jobs_of(service).map(AsRef::as_ref);
    let removed = jobs.chain([service]).map(|service| Service {
        removed: Some(now),
        ..service.clone()
    });
    removed
        .map(|service| Change::PutService(Arc::new(service)))
        .collect()
}

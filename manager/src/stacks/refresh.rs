//! The release that follows when a service has got the data of another: the migrations run, and the services that may use
//! the data start again. Pure.
//!
//! It has no files, so its members and its specs are those of the release in force.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::rollout::OutcomeState;
use skep_proto::service::Service;
use skep_proto::spec::ServiceSpec;

use super::{Failure, history};
use crate::plan::version;
use crate::state::stacks::{Member, Phase, Release, Staged};
use crate::state::{State, take_newest};

/// Returns the last release that has said which services a stack has, and how they depend on each other.
pub(crate) fn in_force<'a>(state: &'a State, stack: &str) -> Option<&'a Release> {
    let mut releases = history::of(state, stack).into_iter();
    releases.rfind(|release| release.phase != Phase::RolledBack && !release.spec.members.is_empty())
}

/// Does what the client of a deploy would, at the start of its turn.
pub(super) fn submit(state: &State, release: &mut Release) {
    if let Some(earlier) = in_force(state, &release.spec.stack) {
        release.spec.commit.clone_from(&earlier.spec.commit);
        release.spec.members.clone_from(&earlier.spec.members);
    }
    let members = &mut release.spec.members;
    members.retain(|member| release.before.contains_key(&member.name));

    release.submitted = true;
    release.staged = u32::try_from(members.len()).unwrap_or(u32::MAX);
    release.services = history::versions(state, release);
}

/// Returns the members that have not had their turn, each with its next spec. `None` for any other kind of release.
pub(super) fn staged(
    state: &State,
    release: &Release,
) -> Option<Result<Vec<Arc<Staged>>, Failure>> {
    let restored = release.spec.refreshes.as_ref()?;
    let members = release.spec.members.iter().skip(release.applied as usize);
    let staged = members.map(|member| {
        let service = history::service(state, release, &member.name).ok_or_else(|| {
            Failure::of(
                &member.name,
                OutcomeState::Superseded,
                "the service was removed",
            )
        })?;

        let mut spec = ServiceSpec::clone(&service.spec);
        if starts_again(state, restored, member, service) {
            if member.is_migration {
                let in_force = state.spec_in_force(service);
                if *in_force != service.spec {
                    spec = version::with_version(state, &spec, in_force);
                }
                // A rotation passes a migration by.
                take_newest(state, &mut spec, None);
                spec = spec.to_run_once();
            }
            spec.task.force = service.spec.task.force.wrapping_add(1);
        }
        Ok(Arc::new(Staged {
            id: service.id,
            base: Some(service.revision),
            spec: Arc::new(spec),
            login: None,
            why: release.spec.why.clone(),
            retries: 0,
            retry_delay: Duration::ZERO,
        }))
    });
    Some(staged.collect())
}

/// Many files have no `depends_on`, so only a service with data of its own needs that to count as a user of `restored`.
fn starts_again(state: &State, restored: &str, member: &Member, service: &Service) -> bool {
    if member.is_migration {
        return true;
    }
    if service.spec.mode.is_job() || history::runs_to_completion(state, service) {
        return false;
    }
    if member.name == restored {
        // It runs on the new data already, but only an update has its routes and its ports judged.
        return state.is_routed(service.id) || !service.spec.ports.is_empty();
    }

    let container = &service.spec.task.container;
    let has_data = container.written_volumes().next().is_some()
        || container.written_paths().next().is_some()
        || state.volumes_used_by(&member.name).next().is_some();
    let database = state.service_named(restored);
    !has_data || database.is_some_and(|database| state.dependents(database).contains(&member.name))
}

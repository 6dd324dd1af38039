//! What the history of a stack records, and how long. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::ids::RequestId;
use skep_proto::service::Service;
use skep_proto::spec::{RestartCondition, STACK_LABEL};
use skep_proto::task::TaskState;
use skep_proto::time::ClusterTime;

use crate::state::stacks::{Phase, Release, ReleaseSpec, StackRecord, Version, Versions, origin};
use crate::state::{Change, State};

/// Fewer than the revisions of a service, so that those can include the one of each release.
const RELEASES_KEPT: usize = 10;
/// The version that runs and the one before it stay, however many deploys fail.
const SUCCESSES_KEPT: usize = 2;
/// How long the client of a release that has changed nothing can read that.
const RESULT_KEPT: Duration = Duration::from_secs(60);
/// How long after its last release a stack without services keeps its history.
const REMOVED_KEPT: Duration = Duration::from_secs(24 * 3600);
/// Stacks that one entry forgets, so that it stays small.
const MAX_FORGOTTEN: usize = 20;

/// Returns the history, oldest first.
pub(crate) fn of<'a>(state: &'a State, stack: &str) -> Vec<&'a Release> {
    let releases = state.releases(stack).iter().map(Arc::as_ref);
    let mut releases = Vec::from_iter(releases.filter(|release| release.number > 0));
    releases.sort_by_key(|release| release.number);
    releases
}

/// Finds a service only within the stack: the names in a release come from its client.
pub(crate) fn service<'a>(
    state: &'a State,
    release: &Release,
    name: &str,
) -> Option<&'a Arc<Service>> {
    state
        .service_named(name)
        .filter(|service| service.removed.is_none() && is_in_stack(release, service))
}

pub(super) fn is_in_stack(release: &Release, service: &Service) -> bool {
    service.spec.labels.get(STACK_LABEL) == Some(&release.spec.stack)
}

/// Returns the current versions of the stack's services.
pub(super) fn versions(state: &State, release: &Release) -> Versions {
    let mut versions = Versions::new();
    for service in state.stack_services(&release.spec.stack) {
        let version = Version {
            id: service.id,
            revision: service.revision,
            runs_once: runs_once(state, release, service),
            is_failing: false,
        };
        versions.insert(service.spec.name.clone(), version);
    }
    versions
}

pub(super) fn runs_once(state: &State, release: &Release, service: &Service) -> bool {
    let member = release.member(&service.spec.name);
    member.is_some_and(|member| member.is_migration) || runs_to_completion(state, service)
}

/// Whether a service is a job without a schedule, or has behaved like one.
pub(crate) fn runs_to_completion(state: &State, service: &Service) -> bool {
    if service.spec.mode.is_job() {
        return !service.spec.is_scheduled();
    }
    let tasks = || state.tasks_of(service.id);
    service.spec.task.restart.condition != RestartCondition::Any
        && tasks().any(|task| task.status.state == TaskState::Complete)
        && tasks().all(|task| task.status.state.ended() || task.desired > TaskState::Running)
}

/// Whether a service was created, changed or removed in the turn of a release.
pub(super) fn has_changed(state: &State, release: &Release) -> bool {
    let members = release.spec.members.iter().map(|member| &member.name);
    members.chain(release.before.keys()).any(|name| {
        let now = service(state, release, name).map(|service| (service.id, service.revision));
        now != release
            .before
            .get(name)
            .map(|version| (version.id, version.revision))
    })
}

/// Whether the release before this one has left the stack in doubt. A success is then recorded although nothing has changed.
pub(super) fn follows_failure(state: &State, release: &Release) -> bool {
    let previous = of(state, &release.spec.stack)
        .into_iter()
        .rfind(|other| other.number < release.number);
    previous.is_some_and(|previous| matches!(previous.phase, Phase::Failed | Phase::Superseded))
}

/// Returns the record of a stack that was deployed without a history, so that its first release can be rolled back.
pub(super) fn baseline(first: &Release) -> Release {
    Release {
        id: RequestId::new(!first.id.bits()),
        version: 0,
        number: 1,
        phase: Phase::Succeeded,
        spec: ReleaseSpec {
            stack: first.spec.stack.clone(),
            created: first.spec.created,
            why: "the stack before its first recorded deploy".to_owned(),
            members: first.spec.members.clone(),
            ..ReleaseSpec::default()
        },
        before: Versions::new(),
        files_before: BTreeMap::new(),
        services: first.before.clone(),
        ..first.clone()
    }
}

/// Returns the deletions that are due when a release ends.
pub(super) fn trim(state: &State, ended: &Release) -> Vec<Change> {
    let all = state.releases(&ended.spec.stack);
    let is_read = |release: &&Arc<Release>| {
        release.phase == Phase::Unchanged && ended.renewed.since(release.renewed) > RESULT_KEPT
    };
    let mut deletions = Vec::from_iter(all.iter().filter(is_read).map(|release| delete(release)));
    if ended.number == 0 {
        return deletions;
    }

    let history = of(state, &ended.spec.stack);
    let successes = history
        .iter()
        .rev()
        .filter(|release| release.phase == Phase::Succeeded && release.spec.refreshes.is_none());
    let mut needed =
        BTreeSet::from_iter(successes.take(SUCCESSES_KEPT).map(|release| release.number));
    let queued = all.iter().filter(|release| release.phase == Phase::Queued);
    needed.extend(queued.filter_map(|release| release.spec.rollback_to));
    needed.insert(ended.number);
    let mut afterwards = history.clone();
    afterwards.retain(|release| release.number < ended.number);
    afterwards.push(ended);
    needed.extend(origin(&afterwards).map(|release| release.number));

    let surplus = history.len().saturating_sub(RELEASES_KEPT);
    let unneeded = history
        .into_iter()
        .filter(|release| !needed.contains(&release.number));
    deletions.extend(unneeded.take(surplus).map(delete));
    deletions
}

/// Returns the deletions of the histories of removed stacks.
pub(super) fn forget_removed(state: &State, now: ClusterTime) -> Vec<Change> {
    // The history of `shop_eu` is what keeps a token for `shop` from the volume `shop_eu_data`.
    let guards_volumes = |stack: &str| {
        stack.contains('_')
            && state
                .volumes_starting_with(format!("{stack}_"))
                .next()
                .is_some()
    };
    let is_old =
        |release: &Arc<Release>| !release.is_open() && now.since(release.renewed) > REMOVED_KEPT;

    let removed = state
        .released_stacks()
        .filter(|stack| state.stack_services(stack).next().is_none() && !guards_volumes(stack));
    let histories = removed
        .map(|stack| state.releases(stack))
        .filter(|releases| releases.iter().all(is_old));
    histories
        .take(MAX_FORGOTTEN)
        .flatten()
        .map(|release| delete(release))
        .collect()
}

fn delete(release: &Release) -> Change {
    StackRecord::DeletedRelease(release.spec.stack.clone(), release.id).into_change()
}

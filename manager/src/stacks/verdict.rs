//! Judges the services of a release. Pure.

use std::cell::LazyCell;
use std::sync::Arc;
use std::time::Duration;

use skep_proto::rollout::{OutcomeState, Request, RequestKind, Until};
use skep_proto::service::Service;
use skep_proto::spec::{FailureAction, RestartCondition};
use skep_proto::task::TaskState;

use super::{Pass, history};
use crate::plan::{self, SessionState};
use crate::routes::{self, RouteIndex};
use crate::state::stacks::{FailedRollout, Member, Release, Versions};

/// How long the nodes get to tell a new leader what happened during the election.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// A service that has exited with 0 may also be a server that was broken, so its next version is not waited for longer.
const ONE_OFF_WAIT: Duration = Duration::from_secs(60);
/// Proxies report without a change of the state.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a rollout so far.
pub(super) enum Verdict {
    Pending,
    Succeeded,
    /// Only an optional dependency has failed, or a service that did so before and is unchanged. The other services stay.
    Incomplete(String),
    Failed(Failure),
}

/// Why a release fails.
pub(super) struct Failure {
    pub text: String,
    pub rollout: Option<FailedRollout>,
}

impl Failure {
    pub fn of(service: &str, state: OutcomeState, reason: impl std::fmt::Display) -> Self {
        let rollout = FailedRollout {
            service: service.to_owned(),
            state,
        };
        Self {
            text: format!("{service}: {reason}"),
            rollout: Some(rollout),
        }
    }

    pub fn plain(text: String) -> Self {
        Self {
            text,
            rollout: None,
        }
    }
}

/// Whether a release has given a member another revision.
fn changes(release: &Release, member: &Member) -> bool {
    let revision = |versions: &Versions| Some(versions.get(&member.name)?.revision);
    revision(&release.before) != revision(&release.services)
}

impl Pass<'_> {
    /// Whether the release has failed in an update that its user has paused, or has told to pause or to continue.
    pub(super) fn is_left_to_user(&mut self, release: &Release) -> bool {
        let state = self.state;
        let mut members = release
            .spec
            .members
            .iter()
            .filter(|member| !member.is_migration && !member.is_optional);
        members.any(|member| {
            let service = history::service(state, release, &member.name);
            let Some((service, before)) = service.zip(release.before.get(&member.name)) else {
                return false;
            };
            let own = service
                .update
                .as_ref()
                .filter(|update| update.to > before.revision && !update.state.rolls_back());

            own.is_some_and(|update| match update.config.failure_action {
                FailureAction::Auto | FailureAction::Rollback => {
                    update.state.paused() && update.failed.is_empty()
                }
                FailureAction::Pause | FailureAction::Continue => {
                    match self.judge_service(service, Request::NEWEST) {
                        Verdict::Succeeded => false,
                        Verdict::Pending => !update.failed.is_empty(),
                        Verdict::Failed(_) | Verdict::Incomplete(_) => true,
                    }
                }
            })
        })
    }

    pub(super) fn judge(&mut self, release: &Release) -> Verdict {
        if !release.error.is_empty() {
            return Verdict::Failed(Failure::plain(release.error.clone()));
        }
        if release.applied < release.staged {
            return Verdict::Pending;
        }

        let state = self.state;
        let routes = LazyCell::new(|| RouteIndex::of(state));
        let mut incomplete = None;
        // Routes cost more to judge, and only count once the tasks run.
        for is_about_routes in [false, true] {
            let mut is_pending = false;
            for member in &release.spec.members {
                let verdict = if is_about_routes {
                    self.judge_routes(release, member, &|| Arc::clone(&routes))
                } else {
                    self.judge_member(release, member, Until::Stays)
                };
                let was_failing = release
                    .before
                    .get(&member.name)
                    .is_some_and(|before| before.is_failing);
                let is_unrelated = !changes(release, member) && (was_failing || is_about_routes);
                match verdict {
                    Verdict::Succeeded => {}
                    Verdict::Pending if is_about_routes => return Verdict::Pending,
                    Verdict::Pending => is_pending = true,
                    Verdict::Failed(_) if member.is_optional && member.is_migration => {}
                    Verdict::Failed(failure) if member.is_optional || is_unrelated => {
                        incomplete.get_or_insert(failure.text);
                    }
                    failed => return failed,
                }
            }
            if is_pending {
                return Verdict::Pending;
            }
        }
        incomplete.map_or(Verdict::Succeeded, Verdict::Incomplete)
    }

    /// Judges whether the tasks of a member have got as far as `until`, in the version that the release has asked for.
    pub(super) fn judge_member(
        &mut self,
        release: &Release,
        member: &Member,
        until: Until,
    ) -> Verdict {
        let name = &member.name;
        let requested = release.services.get(name);
        let Some((version, service)) = requested.zip(history::service(self.state, release, name))
        else {
            return Verdict::Failed(Failure::of(
                name,
                OutcomeState::Superseded,
                "the service was removed",
            ));
        };
        let kind = if changes(release, member) {
            RequestKind::Change
        } else {
            RequestKind::Repeat
        };
        let is_final = until == Until::Stays;
        let runs_once = member.is_migration
            && (until == Until::Completed || is_final && kind == RequestKind::Change);
        let request = Request {
            until: if runs_once { Until::Completed } else { until },
            ..Request::new(version.revision, kind)
        };

        let verdict = match self.judge_service(service, request) {
            Verdict::Succeeded
                if is_final
                    && kind == RequestKind::Change
                    && self.may_yet_end(release, service) =>
            {
                Verdict::Pending
            }
            Verdict::Succeeded if is_final && release.spec.atomic && !self.is_informed(service) => {
                Verdict::Pending
            }
            Verdict::Failed(_)
                if member.is_migration && self.next_attempt(release, service).is_some() =>
            {
                Verdict::Pending
            }
            Verdict::Failed(failure) if runs_once => {
                Verdict::Failed(self.explain_migration(service, failure))
            }
            verdict => verdict,
        };
        self.within_deadline(release, name, verdict)
    }

    /// Whether a service whose earlier version ran to its end, such as a migration that nothing waits for, is still at work.
    fn may_yet_end(&mut self, release: &Release, service: &Service) -> bool {
        let (state, spec) = (self.state, &service.spec);
        let is_one_off = release
            .before
            .get(&spec.name)
            .is_some_and(|before| before.runs_once)
            && spec.task.restart.condition != RestartCondition::Any
            && spec.ports.is_empty()
            && spec.options().routing.routes.is_empty();
        let running = state
            .tasks_of(service.id)
            .filter(|task| is_one_off && task.status.state == TaskState::Running);
        let started = running
            .filter_map(|task| state.times(task.id).running)
            .max();
        started.is_some_and(|at| !self.has_come(at.after(ONE_OFF_WAIT)))
    }

    fn within_deadline(&mut self, release: &Release, name: &str, verdict: Verdict) -> Verdict {
        match verdict {
            Verdict::Pending if release.spec.deadline.is_some_and(|at| self.has_come(at)) => {
                Verdict::Failed(Failure::plain(format!(
                    "{name}: it was not ready within --timeout"
                )))
            }
            verdict => verdict,
        }
    }

    fn judge_routes(
        &mut self,
        release: &Release,
        member: &Member,
        routes: &dyn Fn() -> Arc<RouteIndex>,
    ) -> Verdict {
        let Some(service) = history::service(self.state, release, &member.name) else {
            return Verdict::Succeeded;
        };
        let observed = self.observed;
        match routes::readiness(
            self.state,
            service,
            routes,
            &observed.proxies,
            &observed.dns,
            (observed.now, observed.wall),
        ) {
            None => Verdict::Succeeded,
            Some(outcome) if outcome.state.is_final() => Verdict::Failed(Failure::of(
                &service.spec.name,
                outcome.state,
                outcome.reason,
            )),
            Some(_) => {
                self.decisions.wake(observed.now.after(ROUTE_POLL_INTERVAL));
                self.within_deadline(release, &member.name, Verdict::Pending)
            }
        }
    }

    /// Whether this leader would know of a crash. The monitor time also passes while a node cannot report.
    fn is_informed(&mut self, service: &Service) -> bool {
        let (state, liveness) = (self.state, &self.observed.liveness);
        let is_away = |id| {
            let session = liveness.nodes.get(&id).map(|node| node.session);
            !state.is_down(id)
                && matches!(
                    session,
                    None | Some(SessionState::Away | SessionState::Opening)
                )
        };
        let running = state
            .tasks_of(service.id)
            .filter(|task| !task.status.state.ended());
        self.has_come(liveness.leading_since.after(REPORT_WAIT))
            && !running.filter_map(|task| task.node).any(is_away)
    }

    pub(super) fn judge_service(&mut self, service: &Service, mut request: Request) -> Verdict {
        // Scaling a service meanwhile does not fail the release.
        let requested = request.revision.and_then(|number| service.kept(number));
        if requested.is_some_and(|old| {
            old.spec.mode != service.spec.mode && old.spec.same_tasks(&service.spec)
        }) {
            request.revision = Some(service.revision);
            request.kind = RequestKind::Repeat;
        }

        let (outcome, wake_at) = plan::confirmed_outcome(
            self.state,
            service,
            request,
            self.observed.now,
            &self.observed.heard,
        );
        if let Some(at) = wake_at {
            self.decisions.wake(at);
        }
        let name = &service.spec.name;
        match outcome.state {
            OutcomeState::Succeeded | OutcomeState::Canary => Verdict::Succeeded,
            OutcomeState::Superseded => Verdict::Failed(Failure::of(
                name,
                outcome.state,
                format_args!("superseded {}", outcome.reason),
            )),
            state if state.is_final() => Verdict::Failed(Failure::of(name, state, outcome.reason)),
            _ => Verdict::Pending,
        }
    }
}

//! Gives the releases of each stack their turns, and decides their results. Pure.
//!
//! The client of a deploy changes the services while it holds a lease. Once it has finished or is gone, the leader judges
//! the services, and rolls an atomic release back if one has failed. So the result does not depend on the client.

mod crashes;
mod files;
pub(crate) mod history;
pub(crate) mod migrations;
mod removal;
pub(crate) mod requests;
pub(crate) mod rollback;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use skep_proto::level::Feature;
use skep_proto::rollout::{OutcomeState, Request, RequestKind};
use skep_proto::service::Service;
use skep_proto::spec::FailureAction;
use skep_proto::time::ClusterTime;

use crate::decision::{Decisions, Observations};
use crate::plan::{self, SessionState};
use crate::routes;
use crate::state::stacks::{Member, Phase, Release, StackRecord, Version};
use crate::state::{Change, Entry, LogEntry, Operation, State};

/// A client that is silent for this long has lost its turn. It tries as long to find a leader.
const LEASE: Duration = Duration::from_secs(15);
/// The same while it has changed nothing and nobody waits. A client may be busy with the context of a build.
const IDLE_LEASE: Duration = Duration::from_secs(600);
/// How long the nodes get to tell a new leader what happened during the election.
const REPORT_WAIT: Duration = Duration::from_secs(5);

/// Proxies report without a change of the state.
const ROUTE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the next release waits for a rollout that has no client, if that is atomic or a rollback.
const UNATTENDED_WAIT: Duration = Duration::from_secs(300);

pub(crate) fn decide(state: &State, observed: &Observations, decisions: &mut Decisions) {
    for stack in state.busy_stacks() {
        let mut pass = Pass {
            state,
            observed,
            decisions,
        };
        if let Some(entry) = pass.advance(stack) {
            decisions.propose("stacks", entry);
        }
    }
}

/// The result of a rollout so far.
enum Verdict {
    Pending,
    Succeeded,
    /// Only an optional dependency has failed, so the other services stay.
    Incomplete(String),
    Failed(String),
}

struct Pass<'a> {
    state: &'a State,
    observed: &'a Observations,
    decisions: &'a mut Decisions,
}

impl Pass<'_> {
    fn advance(&mut self, stack: &str) -> Option<LogEntry> {
        let releases = self.state.releases(stack);
        let mut queue = releases
            .iter()
            .filter(|release| release.phase == Phase::Queued);
        let next = queue.clone().next();
        if let Some(abandoned) = queue.find(|release| self.is_silent(release, LEASE)) {
            return Some(self.close(Release::clone(abandoned), Phase::Unchanged, Vec::new()));
        }

        let Some(active) = releases.iter().find(|release| release.is_active()) else {
            return self.start(next?);
        };
        if active.is_removal() {
            return self.remove_stack(active);
        }
        if active.phase != Phase::Applying && next.is_some_and(|next| next.is_removal()) {
            // Not even a migration is waited for, since its service goes too.
            return Some(self.close(Release::clone(active), Phase::Superseded, Vec::new()));
        }
        if let Some(entry) = self.note_crash(active) {
            return Some(entry);
        }
        if active.phase == Phase::Applying {
            return self.expire(active, next.is_some());
        }

        let must_finish = active.spec.atomic || active.phase == Phase::RollingBack;
        let gives_way = next.is_some_and(|next| {
            !must_finish || self.has_come(next.requested.max(active.renewed).after(UNATTENDED_WAIT))
        });
        if active.phase == Phase::Verifying {
            return self.verify(active, gives_way);
        }
        self.roll_back(active).or_else(|| {
            gives_way.then(|| self.close(Release::clone(active), Phase::Superseded, Vec::new()))
        })
    }

    fn has_come(&mut self, at: ClusterTime) -> bool {
        if at > self.observed.now {
            self.decisions.wake(at);
        }
        at <= self.observed.now
    }

    fn is_silent(&mut self, release: &Release, lease: Duration) -> bool {
        // No client could renew its lease during the election.
        let since = release.renewed.max(self.observed.liveness.leading_since);
        self.has_come(since.after(lease))
    }

    fn start(&mut self, queued: &Release) -> Option<LogEntry> {
        if migrations::running(self.state, queued).is_some() {
            return None;
        }
        let mut release = queued.clone();
        release.before = history::versions(self.state, queued);
        release.phase = match release.spec.rollback_to {
            Some(_) => Phase::RollingBack,
            None => Phase::Applying,
        };

        let earlier = history::of(self.state, &release.spec.stack);
        let needs_baseline =
            earlier.is_empty() && !release.before.is_empty() && !release.is_removal();
        let baseline = needs_baseline.then(|| history::baseline(&release));
        if release.spec.atomic && !(needs_baseline || self.has_fallback(&release, &earlier)) {
            // A rollback would only remove the services, and with them the logs that say why they fail.
            release.spec.atomic = false;
            release.spec.deadline = None;
        }
        if release.spec.atomic && self.state.has(Feature::Releases) {
            release.files_before = files::revisions(self.state, &release.spec.stack);
        }

        let last = baseline.as_ref().or(earlier.last().copied());
        release.number = last.map_or(0, |last| last.number).saturating_add(1);

        let mut entry = entry(release, Vec::new());
        entry.operations.extend(baseline.map(put));
        Some(entry)
    }

    /// Whether the stack has worked before this release: an earlier one has succeeded, or all its services run.
    fn has_fallback(&mut self, release: &Release, earlier: &[&Release]) -> bool {
        let is_present = |(name, version): (&String, &Version)| {
            release
                .before
                .get(name)
                .is_some_and(|now| now.id == version.id)
        };
        let has_succeeded = earlier
            .iter()
            .any(|other| other.phase == Phase::Succeeded && other.services.iter().any(is_present));

        let state = self.state;
        let mut services = state.stack_services(&release.spec.stack);
        has_succeeded
            || !release.before.is_empty()
                && services.all(|service| {
                    matches!(
                        self.judge_service(service, Request::NEWEST),
                        Verdict::Succeeded
                    )
                })
    }

    /// Fails a release whose new task has crashed. A client that is still making changes keeps its turn until it has seen that.
    fn note_crash(&self, release: &Release) -> Option<LogEntry> {
        if release.phase == Phase::RollingBack || !release.error.is_empty() {
            return None;
        }
        let error = crashes::find(self.state, release)?;
        let phase = if release.submitted {
            Phase::Verifying
        } else {
            release.phase
        };
        Some(entry(
            Release {
                phase,
                error,
                ..release.clone()
            },
            Vec::new(),
        ))
    }

    /// Takes a release over from a client that is gone.
    fn expire(&mut self, release: &Release, is_awaited: bool) -> Option<LogEntry> {
        let has_expired = self.is_silent(release, LEASE)
            && (is_awaited
                || history::has_changed(self.state, release)
                || files::have_changed(self.state, release)
                || self.is_silent(release, IDLE_LEASE));
        has_expired.then(|| entry(requests::finished(self.state, release, ""), Vec::new()))
    }

    fn verify(&mut self, release: &Release, gives_way: bool) -> Option<LogEntry> {
        let verdict = self.judge(release);
        let is_failed = matches!(verdict, Verdict::Failed(_) | Verdict::Incomplete(_));
        let has_changed = history::has_changed(self.state, release)
            || is_failed && files::have_changed(self.state, release);
        let may_be_recorded = release.spec.prune || history::follows_failure(self.state, release);
        if (is_failed || !may_be_recorded) && !has_changed {
            return Some(self.close(release.clone(), Phase::Unchanged, Vec::new()));
        }
        if matches!(verdict, Verdict::Pending) && !gives_way {
            return None;
        }

        // No migration outlives its release, and no rollback restarts the database beneath one.
        let withdrawals = self.end_migrations(release)?;
        let mut release = release.clone();
        if !withdrawals.is_empty() {
            if let Verdict::Failed(error) = verdict {
                release.error = error;
            }
            return Some(entry(release, withdrawals));
        }

        Some(match verdict {
            Verdict::Pending => self.close(release, Phase::Superseded, Vec::new()),
            Verdict::Succeeded => self.succeed(release),
            Verdict::Failed(error) if release.spec.atomic && !self.is_left_to_user(&release) => {
                let phase = Phase::RollingBack;
                entry(
                    Release {
                        phase,
                        error,
                        ..release
                    },
                    Vec::new(),
                )
            }
            Verdict::Failed(error) | Verdict::Incomplete(error) => {
                self.close(Release { error, ..release }, Phase::Failed, Vec::new())
            }
        })
    }

    fn succeed(&self, mut release: Release) -> LogEntry {
        let left_over = release
            .before
            .keys()
            .filter(|name| release.spec.prune && release.member(name).is_none());
        let left_over = Vec::from_iter(left_over.cloned());
        if left_over.is_empty()
            && !history::follows_failure(self.state, &release)
            && !history::has_changed(self.state, &release)
        {
            return self.close(release, Phase::Unchanged, Vec::new());
        }

        release.services = history::versions(self.state, &release);
        release.services.retain(|name, _| !left_over.contains(name));
        let removals = self.remove(&mut release, left_over);
        self.close(release, Phase::Succeeded, removals)
    }

    /// Whether the release has failed in an update that its user has paused, or has told to pause or to continue.
    fn is_left_to_user(&mut self, release: &Release) -> bool {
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

    fn judge(&mut self, release: &Release) -> Verdict {
        if !release.error.is_empty() {
            return Verdict::Failed(release.error.clone());
        }

        let mut is_pending = false;
        let mut verdict = Verdict::Succeeded;
        for member in &release.spec.members {
            match self.judge_member(release, member) {
                Verdict::Succeeded => {}
                Verdict::Pending => is_pending = true,
                Verdict::Failed(_) if member.is_optional && member.is_migration => {}
                Verdict::Failed(error) if member.is_optional => {
                    verdict = Verdict::Incomplete(error)
                }
                failed => return failed,
            }
        }
        if is_pending {
            Verdict::Pending
        } else {
            verdict
        }
    }

    fn judge_member(&mut self, release: &Release, member: &Member) -> Verdict {
        let name = &member.name;
        let requested = release.services.get(name);
        let Some((version, service)) = requested.zip(history::service(self.state, release, name))
        else {
            return Verdict::Failed(format!("{name}: the service was removed"));
        };
        let kind = match release.before.get(name) {
            Some(before) if before.revision == version.revision => RequestKind::Repeat,
            _ => RequestKind::Change,
        };

        let verdict = match self.judge_service(service, Request::new(version.revision, kind)) {
            Verdict::Succeeded if release.spec.atomic && !self.is_informed(service) => {
                Verdict::Pending
            }
            Verdict::Succeeded if release.spec.atomic && kind == RequestKind::Change => {
                self.judge_routes(service)
            }
            verdict => verdict,
        };
        match verdict {
            Verdict::Pending if release.spec.deadline.is_some_and(|at| self.has_come(at)) => {
                Verdict::Failed(format!("{name}: it was not ready within --timeout"))
            }
            verdict => verdict,
        }
    }

    fn judge_routes(&mut self, service: &Service) -> Verdict {
        let observed = self.observed;
        match routes::readiness(
            self.state,
            service,
            &observed.proxies,
            (observed.now, observed.wall),
        ) {
            None => Verdict::Succeeded,
            Some(outcome) if outcome.state.is_final() => {
                Verdict::Failed(format!("{}: {}", service.spec.name, outcome.reason))
            }
            Some(_) => {
                self.decisions.wake(observed.now.after(ROUTE_POLL_INTERVAL));
                Verdict::Pending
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

    fn judge_service(&mut self, service: &Service, mut request: Request) -> Verdict {
        // Scaling a service meanwhile does not fail the release.
        let requested = request.revision.and_then(|number| service.kept(number));
        if requested.is_some_and(|old| {
            old.spec.mode != service.spec.mode && old.spec.same_tasks(&service.spec)
        }) {
            request = Request::new(service.revision, RequestKind::Repeat);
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
            OutcomeState::Superseded => {
                Verdict::Failed(format!("{name}: superseded {}", outcome.reason))
            }
            state if state.is_final() => Verdict::Failed(format!("{name}: {}", outcome.reason)),
            _ => Verdict::Pending,
        }
    }

    /// Returns the changes that remove services, each with its pre-update job.
    fn remove(&self, release: &mut Release, names: Vec<String>) -> Vec<Change> {
        let mut changes = Vec::new();
        for name in names {
            let Some(service) = history::service(self.state, release, &name) else {
                continue;
            };
            let job = service
                .update
                .as_ref()
                .and_then(|update| self.state.service(update.before?.job));
            for service in job
                .into_iter()
                .chain([service])
                .filter(|service| service.removed.is_none())
            {
                changes.push(Change::PutService(Arc::new(Service {
                    removed: Some(self.observed.now),
                    ..Service::clone(service)
                })));
            }
            release.removed.push(name);
        }
        changes
    }

    fn close(&self, mut release: Release, phase: Phase, changes: Vec<Change>) -> LogEntry {
        release.phase = phase;
        release.renewed = self.observed.now;
        release.before.clear();
        release.files_before.clear();
        if phase == Phase::Unchanged {
            release.number = 0;
        }

        let deletions = history::trim(self.state, &release);
        let mut entry = entry(release, changes);
        entry.operations.extend(deletions);
        entry
    }
}

fn put(release: Release) -> Operation {
    StackRecord::Release(Arc::new(release)).into_operation()
}

fn entry(release: Release, changes: Vec<Change>) -> LogEntry {
    let entry = Entry {
        atomic: true,
        by: release.spec.by.clone(),
        changes,
        ..Entry::default()
    };
    LogEntry::new(entry, vec![put(release)])
}

//! Shows the progress of a deploy, and reports the leader's verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use skep_proto::rollout::{Outcome, Request, RequestKind, Until};
use skep_proto::wire::{self, ReleasePhase};

use super::options::DeployOptions;
use super::session::{ServiceSummary, Session};
use super::turn::Turn;
use crate::rollout::{RolloutResult, Snapshot, explain, follow, result_of_error, worst};
use crate::stack::plan::{Plan, Step};

/// How long the last status of each service is waited for once the release has ended.
const LAST_STATUS_WAIT: Duration = Duration::from_secs(2);

/// Follows the services of a deploy.
pub(super) struct Follower<'a> {
    session: Session<'a>,
    options: DeployOptions<'a>,
    plan: &'a Plan,
    /// The names of the services that only optional dependencies name.
    optional: BTreeSet<String>,
    /// The deploy changes nothing.
    is_empty: bool,
    /// The revision that is followed, by service name.
    revisions: BTreeMap<&'a str, u64>,
    watchers: FuturesUnordered<BoxFuture<'a, (&'a str, u64, RolloutResult)>>,
    ends: BTreeMap<&'a str, RolloutResult>,
}

impl<'a> Follower<'a> {
    pub fn new(
        session: Session<'a>,
        options: DeployOptions<'a>,
        plan: &'a Plan,
        optional: BTreeSet<String>,
        is_empty: bool,
    ) -> Self {
        Self {
            session,
            options,
            plan,
            optional,
            is_empty,
            revisions: BTreeMap::new(),
            watchers: FuturesUnordered::new(),
            ends: BTreeMap::new(),
        }
    }

    /// Follows a stack that matches its files: what an earlier deploy asked for may have failed, or still be going on.
    pub async fn unchanged(mut self) -> RolloutResult {
        if self.options.detach {
            return self.detached();
        }
        for step in &self.plan.services {
            if let Some(present) = &step.present {
                self.watch(step, present.revision);
            }
        }
        self.all_ends(false).await
    }

    /// Follows a submitted release to its end.
    ///
    /// # Errors
    /// Fails if no manager responds. The release goes on.
    pub async fn release(
        mut self,
        turn: &Turn<'_>,
        is_atomic: bool,
    ) -> anyhow::Result<RolloutResult> {
        let mut release = turn.read().await?;
        loop {
            self.watch_applied(&release)?;
            if release.phase() > ReleasePhase::Verifying || !release.error.is_empty() {
                return self.ended(turn, release, is_atomic).await;
            }
            if self.options.detach && release.is_applied {
                return Ok(turn.finish(self.detached(), false).await);
            }
            if turn.is_late() {
                let seen = match self.all_ends(is_atomic).await {
                    end if end.code() == 0 => {
                        RolloutResult::TimedOut("the release is still being verified".to_owned())
                    }
                    end => end,
                };
                return Ok(turn.finish(seen, is_atomic).await);
            }
            release = self.meanwhile(turn.next(&release)).await?;
        }
    }

    fn detached(&self) -> RolloutResult {
        let mut present = self
            .plan
            .services
            .iter()
            .filter_map(|step| step.present.as_ref());
        if self.is_empty && !present.any(|service| service.unsettled) {
            RolloutResult::NothingToDo
        } else {
            RolloutResult::Begun
        }
    }

    async fn ended(
        mut self,
        turn: &Turn<'_>,
        release: wire::Release,
        is_atomic: bool,
    ) -> anyhow::Result<RolloutResult> {
        let is_unchanged = release.phase() == ReleasePhase::Unchanged;
        if release.error.is_empty() && !is_unchanged {
            drop(tokio::time::timeout(LAST_STATUS_WAIT, self.drain()).await);
            let ends = self.ends.into_iter().map(|(name, end)| end.of(name));
            let seen = worst(ends.filter(|end| end.code() == 0));
            return turn.verdict(release, seen).await;
        }
        if self.options.detach && release.error.is_empty() {
            return Ok(self.detached());
        }

        // Nothing is taken back, so each service has a result of its own.
        if release.is_applied && (is_unchanged || !is_atomic) && !self.options.detach {
            let seen = self.all_ends(false).await;
            if seen.code() != 0 || release.error.is_empty() {
                return Ok(seen);
            }
        }

        let mut seen = RolloutResult::Stuck(release.error.clone());
        if let Some(failure) = &release.failure {
            let outcome = Outcome {
                state: wire::enumeration::<wire::RolloutState, _>(failure.state, "state")?,
                reason: release.error.clone(),
            };
            seen = RolloutResult::of_outcome(&outcome).unwrap_or(seen);
            self.explain(&failure.service, &seen, is_atomic).await;
        }
        if is_atomic {
            turn.verdict(release, seen).await
        } else {
            Ok(seen)
        }
    }

    /// Announces and watches the services that the leader has changed since the last call.
    fn watch_applied(&mut self, release: &wire::Release) -> anyhow::Result<()> {
        for step in &self.plan.services {
            let name = &step.wanted.spec.name;
            let Some(&revision) = release.revisions.get(name) else {
                continue;
            };
            let is_old = step
                .present
                .as_ref()
                .is_some_and(|present| present.revision == revision);
            let followed = self.revisions.get(&**name);
            if followed == Some(&revision) || is_old && step.effect.is_some() && !release.is_applied
            {
                continue;
            }

            if followed.is_none() {
                if step
                    .effect
                    .as_ref()
                    .is_some_and(|effect| !effect.is_only_rotated)
                {
                    let act = if step.present.is_some() {
                        "Updating"
                    } else {
                        "Creating"
                    };
                    self.session.announce(act, "service", name)?;
                }
            } else if self.plan.migrations.contains(name) && release.error.is_empty() {
                let why = self
                    .ends
                    .get(&**name)
                    .map_or_else(|| "it failed".to_owned(), RolloutResult::text);
                self.session
                    .observer
                    .notice(&format!("{name}: {why}; trying again"));
            } else {
                continue;
            }
            self.watch(step, revision);
        }
        Ok(())
    }

    fn watch(&mut self, step: &'a Step, revision: u64) {
        let name = step.wanted.spec.name.as_str();
        let is_old = step
            .present
            .as_ref()
            .is_some_and(|present| present.revision == revision);
        let mut request = Request::new(
            revision,
            if is_old {
                RequestKind::Repeat
            } else {
                RequestKind::Change
            },
        );
        if self.plan.migrations.contains(name) && !is_old {
            request.until = Until::Completed;
        }

        let (session, deadline) = (self.session, self.options.deadline);
        self.revisions.insert(name, revision);
        self.ends.remove(name);
        self.watchers.push(Box::pin(async move {
            (name, revision, show(session, name, request, deadline).await)
        }));
    }

    /// Shows the progress of the services while `work` runs.
    async fn meanwhile<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        tokio::select! {
            result = &mut work => result,
            () = self.drain() => work.await,
        }
    }

    async fn drain(&mut self) {
        while let Some((name, revision, end)) = self.watchers.next().await {
            if self.revisions.get(name) != Some(&revision) {
                continue;
            }
            if end.code() != 0 && self.optional.contains(name) {
                let warning = format!(
                    "Warning: going on without an optional dependency: {}",
                    end.of(name)
                );
                self.session.observer.notice(&warning);
            } else {
                self.ends.insert(name, end);
            }
        }
    }

    /// Waits for all services, reports those that have failed, and returns the worst result.
    async fn all_ends(&mut self, is_atomic: bool) -> RolloutResult {
        self.drain().await;
        if self.is_empty
            && self
                .ends
                .values()
                .all(|end| *end == RolloutResult::NothingToDo)
        {
            return RolloutResult::NothingToDo;
        }

        let mut ends = Vec::new();
        for (name, end) in std::mem::take(&mut self.ends) {
            self.explain(name, &end, is_atomic).await;
            let end = end.of(name);
            if !is_atomic && !matches!(end, RolloutResult::Converged | RolloutResult::NothingToDo) {
                self.session.observer.ended(&end);
            }
            ends.push(end);
        }
        worst(ends)
    }

    /// The future does not borrow `self`, whose watchers cannot be shared between threads.
    fn explain<'b>(
        &self,
        name: &'b str,
        end: &'b RolloutResult,
        is_atomic: bool,
    ) -> BoxFuture<'b, ()>
    where
        'a: 'b,
    {
        let session = self.session;
        Box::pin(async move {
            let mut lines = explain(session.client, name, end).await;
            if is_atomic && !matches!(end, RolloutResult::Paused(_)) {
                // The last line advises a rollback by hand.
                lines.pop();
            }
            if !lines.is_empty() {
                session.observer.notice(&lines.join("\n"));
            }
        })
    }
}

/// Shows the progress of a service, and returns its result.
async fn show(
    session: Session<'_>,
    name: &str,
    request: Request,
    deadline: Option<Instant>,
) -> RolloutResult {
    let mut shown = String::new();
    let mut show = |snapshot: &Snapshot| {
        if let Some(warning) = snapshot.warning().filter(|_| request.until == Until::Stays) {
            session.observer.notice(&format!("Warning: {warning}"));
        }
        let (done, wanted) = snapshot.counts();
        let why = snapshot
            .obstacle()
            .map_or_else(|| snapshot.waiting(), |obstacle| format!(" ({obstacle})"));
        let line = match snapshot.service.spec.scheduled_job() {
            Some(job) => format!("runs at {}", job.schedule_text()),
            None => format!("{done} out of {wanted} tasks{why}"),
        };
        if shown != line {
            session.observer.service(ServiceSummary {
                service: name,
                running: snapshot.running,
                desired: snapshot.desired,
                message: &line,
            });
            shown = line;
        }
        session.observer.tasks(name, &snapshot.slots);
        Ok(())
    };

    let end = follow(session.client, name, request, deadline, &mut show).await;
    match end.unwrap_or_else(|error| result_of_error(&error)) {
        RolloutResult::TimedOut(why) if request.until == Until::Completed => {
            RolloutResult::TimedOut(format!(
                "{why}; a migration that has started is not interrupted; if it hangs, stop it with: skep service rm {name}"
            ))
        }
        end @ (RolloutResult::Converged | RolloutResult::NothingToDo) => {
            // Free the screen for the services that have not converged yet.
            session.observer.tasks(name, &[]);
            end
        }
        end => end,
    }
}

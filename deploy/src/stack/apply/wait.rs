//! Waits for services: for one dependency, or for all concurrently.

use std::time::Instant;

use futures_util::future::try_join_all;
use skep_proto::ids::ServiceId;
use skep_proto::rollout::{Request, RequestKind, Until};

use super::session::{ServiceSummary, Session};
use crate::rollout::{RolloutResult, Snapshot, explain, follow, result_of_error};
use crate::stack::desired::Condition;

/// Waits for the services of a deploy.
pub struct Waiter<'a> {
    /// The cluster and the observer.
    pub session: Session<'a>,
    /// When to stop waiting.
    pub deadline: Option<Instant>,
    /// The first failure ends the deploy, and the managers then roll the stack back.
    pub is_atomic: bool,
}

/// A service to wait for.
#[derive(Clone)]
pub struct WatchedService {
    /// Its name.
    pub name: String,
    /// Its ID.
    pub id: ServiceId,
    /// The requested revision.
    pub revision: u64,
    /// Whether this deploy made the revision or found it.
    pub kind: RequestKind,
}

impl Waiter<'_> {
    /// Waits until a dependency meets `condition`.
    ///
    /// # Errors
    /// Fails with a [`RolloutResult`] that says why it will not.
    pub async fn until(&self, before: &WatchedService, condition: Condition) -> anyhow::Result<()> {
        let until = match condition {
            Condition::Started => Until::Started,
            Condition::Healthy => Until::There,
            Condition::Completed => Until::Completed,
        };
        match self.watch(before, until).await {
            RolloutResult::Converged | RolloutResult::NothingToDo | RolloutResult::Canary(_) => {
                Ok(())
            }
            end => Err(end.into()),
        }
    }

    /// Waits for all services concurrently, and returns the result of each.
    pub async fn all(&self, services: Vec<WatchedService>) -> Vec<RolloutResult> {
        let watch = |watched| async move {
            let end = self.watch(watched, Until::Stays).await;
            if self.is_atomic && end.code() != 0 {
                Err(end)
            } else {
                Ok(end)
            }
        };
        let mut watches = Vec::new();
        for watched in &services {
            watches.push(watch(watched));
        }
        try_join_all(watches)
            .await
            .unwrap_or_else(|failure| vec![failure])
    }

    /// Shows the progress of a service, and leaves its result to the caller.
    pub async fn follow(&self, of: &WatchedService, until: Until) -> RolloutResult {
        let request = Request {
            until,
            ..Request::new(of.revision, of.kind)
        };
        let mut shown = String::new();
        let mut show = |snapshot: &Snapshot| {
            if let Some(warning) = snapshot.warning().filter(|_| until == Until::Stays) {
                self.session.observer.notice(&format!("Warning: {warning}"));
            }
            let (running, desired) = (snapshot.running, snapshot.desired);
            let (done, wanted) = snapshot.counts();
            let why = snapshot
                .obstacle()
                .map_or_else(|| snapshot.waiting(), |obstacle| format!(" ({obstacle})"));
            let line = match snapshot.service.spec.scheduled_job() {
                Some(job) => format!("runs at {}", job.schedule_text()),
                None => format!("{done} out of {wanted} tasks{why}"),
            };
            if shown != line {
                self.session.observer.service(ServiceSummary {
                    service: &of.name,
                    running,
                    desired,
                    message: &line,
                });
                shown = line;
            }
            self.session.observer.tasks(&of.name, &snapshot.slots);
            Ok(())
        };
        let end = follow(
            self.session.client,
            &of.id.to_string(),
            request,
            self.deadline,
            &mut show,
        )
        .await;
        end.unwrap_or_else(|error| result_of_error(&error))
    }

    async fn watch(&self, of: &WatchedService, until: Until) -> RolloutResult {
        let end = match self.follow(of, until).await {
            RolloutResult::Stuck(why) if until == Until::Completed => {
                RolloutResult::Stuck(format!(
                    "it failed, and other services wait for it to complete: {why}; the next deploy runs it again"
                ))
            }
            RolloutResult::TimedOut(why) if until == Until::Completed => {
                RolloutResult::TimedOut(format!(
                    "{why}; a migration that has started is not interrupted; if it hangs, stop it with: skep service rm {}",
                    of.name
                ))
            }
            end => end,
        };
        let mut explanation = explain(self.session.client, &of.name, &end).await;
        if self.is_atomic && !matches!(end, RolloutResult::Paused(_)) {
            // The last line advises a rollback by hand.
            explanation.pop();
        }
        if !explanation.is_empty() {
            self.session.observer.notice(&explanation.join("\n"));
        }
        let end = end.of(&of.name);
        match end {
            // Free the screen for the services that have not converged yet.
            RolloutResult::Converged | RolloutResult::NothingToDo => {
                self.session.observer.tasks(&of.name, &[])
            }
            _ if self.is_atomic => {}
            _ => self.session.observer.ended(&end),
        }
        end
    }
}

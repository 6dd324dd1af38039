//! The result of a rollout, as an exit code and a message. Pure.

use std::fmt;

use skep_proto::rollout::{Outcome, OutcomeState, Request, Tasks, outcome};
use skep_proto::service::{Service, UpdateState};

/// The result of a rollout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RolloutResult {
    /// The service runs as requested.
    Converged,
    /// The service was already as requested.
    NothingToDo,
    /// The changes were submitted without waiting for the result.
    Begun,
    /// The canary is healthy and waits to be promoted or aborted.
    Canary(String),
    /// The new version failed or its canary was aborted; the previous version runs again.
    RolledBack(String),
    /// The update is paused until a user decides.
    Paused(String),
    /// Tasks failed and are not restarted, or keep failing.
    Stuck(String),
    /// The wait timed out while the rollout was still in progress.
    TimedOut(String),
    /// Tasks cannot be scheduled on any node.
    Unschedulable(String),
    /// Another update replaced this one.
    Superseded(String),
    /// The manager rejected the request.
    Refused(String),
    /// No manager responded.
    NoAnswer(String),
}

impl RolloutResult {
    /// The end that an outcome is, once it is final.
    pub fn of_outcome(outcome: &Outcome) -> Option<Self> {
        let why = outcome.reason.clone();
        Some(match outcome.state {
            OutcomeState::InProgress | OutcomeState::Verifying | OutcomeState::Stalled => {
                return None;
            }
            OutcomeState::Succeeded => Self::Converged,
            OutcomeState::Canary => Self::Canary(why),
            OutcomeState::Failed => Self::Stuck(why),
            OutcomeState::RolledBack => Self::RolledBack(why),
            OutcomeState::Paused => Self::Paused(why),
            OutcomeState::Unschedulable => Self::Unschedulable(why),
            OutcomeState::Superseded => Self::Superseded(why),
            OutcomeState::UnknownRevision => Self::Refused(why),
        })
    }

    /// Returns the exit code.
    pub fn code(&self) -> u8 {
        match self {
            Self::Converged | Self::NothingToDo | Self::Begun | Self::Canary(_) => 0,
            Self::RolledBack(_) => 10,
            Self::Paused(_) | Self::Stuck(_) => 11,
            Self::TimedOut(_) => 12,
            Self::Unschedulable(_) => 13,
            Self::Superseded(_) => 14,
            Self::Refused(_) => 15,
            Self::NoAnswer(_) => 16,
        }
    }

    /// Returns a machine-readable name.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Converged => "converged",
            Self::NothingToDo => "nothing_to_do",
            Self::Begun => "begun",
            Self::Canary(_) => "canary",
            Self::RolledBack(_) => "rolled_back",
            Self::Paused(_) => "paused",
            Self::Stuck(_) => "stuck",
            Self::TimedOut(_) => "timed_out",
            Self::Unschedulable(_) => "unschedulable",
            Self::Superseded(_) => "superseded",
            Self::Refused(_) => "refused",
            Self::NoAnswer(_) => "no_answer",
        }
    }

    /// Returns a human-readable message for one service.
    pub fn text(&self) -> String {
        match self {
            Self::Converged => "Service converged".to_owned(),
            Self::NothingToDo => "nothing to do: the service is up to date".to_owned(),
            Self::Begun => "the changes were submitted; the rollout was not waited for".to_owned(),
            Self::RolledBack(why) => format!("rolled back: {why}"),
            Self::Paused(why) => format!("paused: {why}"),
            Self::Stuck(why) => format!("stopped: {why}"),
            Self::TimedOut(why) => format!("timed out: {why}"),
            Self::Unschedulable(why) => format!("cannot be scheduled: {why}"),
            Self::Superseded(why) => format!("superseded: {why}"),
            Self::Canary(why) | Self::Refused(why) | Self::NoAnswer(why) => why.clone(),
        }
    }

    /// Prefixes the reason with a service's name.
    #[must_use]
    pub fn of(self, name: &str) -> Self {
        let named = |why: String| format!("{name}: {why}");
        match self {
            Self::Converged | Self::NothingToDo | Self::Begun => self,
            Self::Canary(why) => Self::Canary(named(why)),
            Self::RolledBack(why) => Self::RolledBack(named(why)),
            Self::Paused(why) => Self::Paused(named(why)),
            Self::Stuck(why) => Self::Stuck(named(why)),
            Self::TimedOut(why) => Self::TimedOut(named(why)),
            Self::Unschedulable(why) => Self::Unschedulable(named(why)),
            Self::Superseded(why) => Self::Superseded(named(why)),
            Self::Refused(why) => Self::Refused(named(why)),
            Self::NoAnswer(why) => Self::NoAnswer(named(why)),
        }
    }
}

impl fmt::Display for RolloutResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl std::error::Error for RolloutResult {}

/// The end of a service whose canary holds, which does not depend on its tasks.
pub fn held(service: &Service) -> Option<RolloutResult> {
    service
        .unfinished()
        .filter(|it| it.state == UpdateState::Canary)?;
    RolloutResult::of_outcome(&outcome(Request::NEWEST, service, &Tasks::default()))
}

/// Returns the worst of several results: the first with the highest exit code. A canary ranks above a converged
/// service.
pub fn worst(ends: impl IntoIterator<Item = RolloutResult>) -> RolloutResult {
    let mut worst = RolloutResult::Converged;
    let rank = |end: &RolloutResult| (end.code(), matches!(end, RolloutResult::Canary(_)));
    for end in ends {
        if rank(&end) > rank(&worst) {
            worst = end;
        }
    }
    worst
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_result_counts() {
        let ends = [
            RolloutResult::Converged,
            RolloutResult::RolledBack("it broke".into()),
            RolloutResult::Unschedulable("no node".into()),
            RolloutResult::TimedOut("late".into()),
        ];
        assert_eq!(worst(ends), RolloutResult::Unschedulable("no node".into()));
        assert_eq!(worst([]), RolloutResult::Converged);
        let held = RolloutResult::Canary("it holds".into());
        assert_eq!(
            worst([
                RolloutResult::Converged,
                held.clone(),
                RolloutResult::Converged
            ]),
            held
        );
    }

    #[test]
    fn a_rollout_that_only_started_has_not_converged() {
        assert_eq!(
            (RolloutResult::Begun.code(), RolloutResult::Begun.word()),
            (0, "begun")
        );
        assert!(RolloutResult::Begun.text().contains("not waited for"));
        assert_eq!(RolloutResult::Begun.of("shop_web"), RolloutResult::Begun);
    }

    #[test]
    fn a_result_names_its_service() {
        let end = RolloutResult::RolledBack("exit code 3".into()).of("shop_web");
        assert_eq!(end.to_string(), "rolled back: shop_web: exit code 3");
        assert_eq!(
            RolloutResult::Converged.of("shop_web"),
            RolloutResult::Converged
        );
    }
}

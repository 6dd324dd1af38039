//! How a rollout ended, as an exit code and a sentence. Pure.

use std::fmt;

use skep_proto::rollout::{Outcome, OutcomeState, Request, Tasks, outcome};
use skep_proto::service::{Service, UpdateState};

/// How it ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// All runs as asked for.
    Converged,
    /// It was so before.
    NothingToDo,
    /// All was asked for, and nobody waited for what comes of it.
    Begun,
    /// The canary runs well; somebody has to say how it goes on.
    Canary(String),
    /// The new version failed, or its canary was aborted; the one before runs again.
    RolledBack(String),
    /// Somebody has to decide.
    Paused(String),
    /// Tasks failed and are not restarted, or keep failing.
    Stuck(String),
    /// It is still going on.
    TimedOut(String),
    /// Tasks find no node.
    Unschedulable(String),
    /// Somebody asked for something else meanwhile.
    Superseded(String),
    /// The manager said no.
    Refused(String),
    /// Nobody answers.
    NoAnswer(String),
}

impl End {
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

    /// The exit code.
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

    /// One word for programs.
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

    /// A sentence for people, of one service.
    pub fn text(&self) -> String {
        match self {
            Self::Converged => "Service converged".to_owned(),
            Self::NothingToDo => "nothing to do: the service is as asked for".to_owned(),
            Self::Begun => "the changes are made, and their end was not waited for".to_owned(),
            Self::RolledBack(why) => format!("rolled back: {why}"),
            Self::Paused(why) => format!("paused: {why}"),
            Self::Stuck(why) => format!("stopped: {why}"),
            Self::TimedOut(why) => format!("not in time: {why}"),
            Self::Unschedulable(why) => format!("cannot be scheduled: {why}"),
            Self::Superseded(why) => format!("superseded: {why}"),
            Self::Canary(why) | Self::Refused(why) | Self::NoAnswer(why) => why.clone(),
        }
    }

    /// The same end with the name of whose it is before the reason.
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

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

impl std::error::Error for End {}

/// The end of a service whose canary holds, which does not depend on its tasks.
pub fn held(service: &Service) -> Option<End> {
    service
        .unfinished()
        .filter(|it| it.state == UpdateState::Canary)?;
    End::of_outcome(&outcome(Request::NEWEST, service, &Tasks::default()))
}

/// The worst of several ends: the one with the greatest code, the first of those. A canary is more to be told of
/// than what converged.
pub fn worst(ends: impl IntoIterator<Item = End>) -> End {
    let mut worst = End::Converged;
    let rank = |end: &End| (end.code(), matches!(end, End::Canary(_)));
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
    fn the_worst_end_counts() {
        let ends = [
            End::Converged,
            End::RolledBack("it broke".into()),
            End::Unschedulable("no node".into()),
            End::TimedOut("late".into()),
        ];
        assert_eq!(worst(ends), End::Unschedulable("no node".into()));
        assert_eq!(worst([]), End::Converged);
        let held = End::Canary("it holds".into());
        assert_eq!(worst([End::Converged, held.clone(), End::Converged]), held);
    }

    #[test]
    fn what_was_only_begun_has_not_converged() {
        assert_eq!((End::Begun.code(), End::Begun.word()), (0, "begun"));
        assert!(End::Begun.text().contains("not waited for"));
        assert_eq!(End::Begun.of("shop_web"), End::Begun);
    }

    #[test]
    fn an_end_says_whose_it_is() {
        let end = End::RolledBack("exit code 3".into()).of("shop_web");
        assert_eq!(end.to_string(), "rolled back: shop_web: exit code 3");
        assert_eq!(End::Converged.of("shop_web"), End::Converged);
    }
}

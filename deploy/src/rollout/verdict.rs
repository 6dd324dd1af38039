//! What a picture of a service says of the revision that was asked for. Pure.

use skep_proto::service::{BY_ITSELF, Service, Update, UpdateState};

use super::End;

/// What was asked for, and how to tell that it is there.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Goal {
    /// The service is as its newest spec says, whoever asked for it.
    Settled,
    /// This revision is there.
    Revision(u64),
}

/// The end, if a picture of the service shows one. `converged` is what the manager says of its tasks.
pub fn verdict(goal: Goal, service: &Service, converged: bool) -> Option<End> {
    if let Goal::Revision(wanted) = goal
        && wanted > service.revision
    {
        return Some(End::Refused(format!(
            "service \"{0}\" has no revision {wanted}, its newest is {1}; see them with: skep rollout history {0}",
            service.spec.name, service.revision
        )));
    }
    let reached = || converged.then_some(End::Converged);
    let Some(update) = &service.update else {
        return superseded(goal, service).or_else(reached);
    };
    match update.state {
        _ if !undoes(goal, service, update) && superseded(goal, service).is_some() => {
            superseded(goal, service)
        }
        UpdateState::Updating | UpdateState::RollbackStarted => None,
        UpdateState::Paused | UpdateState::RollbackPaused => {
            Some(End::Paused(update.message.clone()))
        }
        UpdateState::RollbackCompleted if undoes(goal, service, update) => {
            let why = service.kept(update.to).map(|it| it.why.clone());
            Some(End::RolledBack(why.unwrap_or_default()))
        }
        UpdateState::Canary => held(service),
        UpdateState::Completed | UpdateState::RollbackCompleted => reached(),
    }
}

/// What is said of a canary that holds, with what to type next.
pub fn held(service: &Service) -> Option<End> {
    let update = service.unfinished()?;
    if update.state != UpdateState::Canary {
        return None;
    }
    let text = format!(
        "{}; go on with: skep rollout promote {1}; go back with: skep rollout abort {1}",
        update.message, service.spec.name
    );
    Some(match update.failed.is_empty() {
        true => End::Canary(text),
        false => End::Paused(text),
    })
}

/// Whether the update leads back from what is waited for: by itself, or since its canary was aborted.
fn undoes(goal: Goal, service: &Service, update: &Update) -> bool {
    let from_there = match goal {
        Goal::Settled => true,
        Goal::Revision(wanted) => {
            let aborts = update.canary.is_some() && update.to == wanted;
            aborts || update.from == wanted && update.to > wanted
        }
    };
    let itself = service
        .kept(update.to)
        .is_some_and(|revision| revision.by == BY_ITSELF);
    update.state.rolls_back() && from_there && (itself || update.canary.is_some())
}

/// Whether something else was asked for since. Changes that replace no task (another number of replicas) do
/// not count while the tasks that were asked for are being made.
fn superseded(goal: Goal, service: &Service) -> Option<End> {
    let Goal::Revision(wanted) = goal else {
        return None;
    };
    let leads = service.update.as_ref().map_or(0, |update| update.to);
    let by = if leads > wanted {
        leads
    } else if service.revision > wanted && leads < wanted {
        service.revision
    } else {
        return None;
    };
    let who = service.kept(by).map_or(String::new(), |revision| {
        match (&*revision.by, &*revision.why) {
            ("", _) => String::new(),
            (who, "") => format!(" by {who}"),
            (who, why) => format!(" by {who} ({why})"),
        }
    });
    Some(End::Superseded(format!("by revision {by}{who}")))
}

#[cfg(test)]
#[path = "verdict_tests.rs"]
mod tests;

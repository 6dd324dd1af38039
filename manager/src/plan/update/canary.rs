//! Canary updates: replace some slots first, then hold until the user promotes or aborts. Pure.
//!
//! The update stores the number of canary slots. Which slots they are follows from the tasks: those with the new spec,
//! then the lowest slots. So a canary that is lost with its node or scaled away is replaced.

use std::collections::BTreeSet;

use skep_proto::service::{Service, Update, UpdateState};
use skep_proto::task::Slot;

use super::revise::{self, Author};
use super::start_order::keep_before;
use crate::plan::slot_template::new_slots;
use crate::plan::summary::service_summary;
use crate::state::State;

/// Why a canary operation fails.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CanaryError {
    /// The canary would have no tasks.
    #[error("--canary 0: a canary needs at least one task; omit --canary to replace all tasks")]
    None,
    /// The canary would cover all tasks.
    #[error(
        "--canary {wanted}: service \"{service}\" has {there} to replace, so the canary would cover all tasks; use \
         a smaller number, or update without --canary"
    )]
    All {
        /// Name of the service.
        service: String,
        /// The requested number of canary tasks.
        wanted: u32,
        /// The total number of tasks.
        there: u32,
    },
    /// The service is a job, whose work is done only once.
    #[error(
        "--canary: service \"{0}\" is a job, whose tasks are not replaced; update it without --canary"
    )]
    Job(String),
    /// The update replaces no task.
    #[error(
        "--canary: nothing changes for the tasks of service \"{0}\", so none is replaced; update it without --canary"
    )]
    NothingReplaced(String),
    /// The service has no canary.
    #[error(
        "service \"{0}\" has no canary; check its status with: skep rollout status {0}; roll back with: skep \
         service rollback {0}"
    )]
    NoCanary(String),
    /// The canary has not finished deploying.
    #[error(
        "the canary of service \"{service}\" is not ready yet ({message}); wait for it with: skep rollout status \
         {service}"
    )]
    NotThrough {
        /// Name of the service.
        service: String,
        /// The update's status message.
        message: String,
    },
    /// The previous revision is no longer stored, or is identical.
    #[error(
        "service \"{0}\" cannot be rolled back: the previous revision is not kept, or is identical to the canary; \
         continue with: skep rollout promote {0}"
    )]
    NotKept(String),
}

/// Gives the update of `new`, just revised from `old`, a canary of `first` slots.
///
/// # Errors
/// Fails if the canary would cover no tasks or all of them.
pub fn with_canary(
    state: &State,
    old: &Service,
    mut new: Service,
    first: u32,
) -> Result<Service, CanaryError> {
    let service = new.spec.name.clone();
    if new.spec.mode.is_job() {
        return Err(CanaryError::Job(service));
    }
    if first == 0 {
        return Err(CanaryError::None);
    }
    // If the same update changes the replica count, the new count applies.
    let there = match new.spec.mode.replicas() {
        Some(replicas) => replicas,
        None => service_summary(state, old).desired,
    };
    if first >= there {
        let wanted = first;
        return Err(CanaryError::All {
            service,
            wanted,
            there,
        });
    }
    let revision = new.revision;
    let begun = new.update.as_mut().filter(|update| update.to == revision);
    let update = begun.ok_or(CanaryError::NothingReplaced(service))?;
    update.canary = Some(first);
    keep_before(&mut new);
    Ok(new)
}

/// Returns the service with its canary promoted to the remaining slots.
///
/// # Errors
/// Fails if there is no canary, or it is not ready.
pub fn promoted(service: &Service, message: String) -> Result<Service, CanaryError> {
    let name = || service.spec.name.clone();
    let canary = service.unfinished().filter(|it| it.canary_of().is_some());
    let mut update = canary.ok_or_else(|| CanaryError::NoCanary(name()))?.clone();
    if update.state != UpdateState::Canary {
        let (service, message) = (name(), update.message);
        return Err(CanaryError::NotThrough { service, message });
    }
    update.state = UpdateState::Updating;
    update.canary = None;
    update.message = message;
    Ok(Service {
        update: Some(update),
        ..service.clone()
    })
}

/// Returns the service with its canary rolled back: the update's changes are reverted, and later changes stay. Returns
/// `None` if it is already rolling back.
///
/// # Errors
/// Fails if there is no canary, or no revision to roll back to.
pub fn aborted(
    state: &State,
    service: &Service,
    author: Author,
) -> Result<Option<Service>, CanaryError> {
    let name = || service.spec.name.clone();
    let update = service.unfinished().filter(|it| it.canary.is_some());
    let update = update.ok_or_else(|| CanaryError::NoCanary(name()))?;
    if update.state.rolls_back() {
        return Ok(None);
    }
    let why = match &*author.why {
        "" => format!("the canary of revision {} was aborted", update.to),
        why => format!("the canary of revision {} was aborted: {why}", update.to),
    };
    let message = format!("rollback in progress: {why}");
    let author = Author { why, ..author };
    let mut back = revise::undone(state, service, update, author)
        .ok_or_else(|| CanaryError::NotKept(name()))?;
    if let Some(update) = &mut back.update {
        update.message = message;
    }
    Ok(Some(back))
}

/// Returns how many more slots may get the new spec now.
pub(super) fn remaining_slots(state: &State, service: &Service, update: &Update) -> usize {
    let Some(first) = update.canary_of() else {
        return usize::MAX;
    };
    let first = usize::try_from(first).unwrap_or(usize::MAX);
    let mut taken: BTreeSet<Slot> = new_slots(state, service).collect();
    taken.extend(&update.replacing);
    first.saturating_sub(taken.len())
}

/// Holds the update once the canary tasks have the new spec and have been monitored.
pub(super) fn hold(state: &State, service: &Service, update: &mut Update) {
    if update.state == UpdateState::Canary {
        return;
    }
    let new: BTreeSet<Slot> = new_slots(state, service).collect();
    let of = service_summary(state, service).desired;
    let failed = match update.failed.len() {
        0 => String::new(),
        failed => format!("; {failed} of them failed"),
    };
    update.state = UpdateState::Canary;
    update.message = format!(
        "canary ready: {} of {of} tasks are of revision {}{failed}",
        new.len(),
        update.to
    );
}

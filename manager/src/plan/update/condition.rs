//! The condition of an update that a user's command starts, pauses or resumes. Pure.

use std::sync::Arc;

use skep_proto::service::{Service, Update, UpdateCondition, UpdateState};

use super::inherit;
use crate::state::{Change, State, update_condition};

/// Returns the change of the condition that has to go with a command's change.
pub(crate) fn condition_after(state: &State, change: &Change) -> Option<Change> {
    let new = match change {
        Change::PutService(service) => service.clone(),
        Change::Progressed {
            service, update, ..
        } => Arc::new(Service {
            update: Some(Update::clone(update)),
            ..Service::clone(state.service(*service)?)
        }),
        _ => return None,
    };
    let old = state.service(new.id)?;
    let update = new.unfinished()?;

    let needs_request = match old.unfinished().filter(|before| before.to == update.to) {
        Some(before) if before.state == update.state => return None,
        Some(before) => {
            // A revision that resumes an update has corrected its port.
            let is_retried = before.state == UpdateState::Paused && new.revision == old.revision;
            update_condition(old).needs_request
                || is_retried && inherit::has_failed_rate(state, old)
        }
        None => {
            !update.state.rolls_back()
                && !new.spec.same_tasks(&old.spec)
                && inherit::keeps_failing_version(state, old, &new.spec)
        }
    };
    let condition = UpdateCondition {
        revision: update.to,
        needs_request,
        ..UpdateCondition::default()
    };
    state.store_update_condition(&new, condition)
}

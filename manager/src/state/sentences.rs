//! Reads the conditions that releases below level 9 have stored only as sentences. Pure.
//!
//! The wording is a stored format. No other module of the manager searches a message.

use skep_proto::service::{Service, Update, UpdateCondition, UpdateState};
use skep_proto::task::{CLOSED_PORTS, OUT_OF_MEMORY, PAUSED, TaskCondition, TaskStatus};

/// Ends the reason of a revision that keeps a version which has failed its error rate. A quiet minute must not pass it.
pub(crate) const NEEDS_REQUEST: &str =
    "its version has exceeded the error rate, so the update waits for a request that succeeds";

/// Is in the message of an update that has failed for a route's port.
pub(crate) const PORT_CLOSED: &str = "accepts no connection on port";

/// Starts the message of an update while a pull is repeated.
pub(crate) const WAITING_FOR_IMAGE: &str = "waiting for the image";

pub(super) fn update_condition(service: &Service, update: &Update) -> UpdateCondition {
    let revision = service.kept(update.to);
    UpdateCondition {
        revision: update.to,
        needs_request: revision.is_some_and(|revision| revision.why.ends_with(NEEDS_REQUEST)),
        has_closed_port: update.state == UpdateState::Paused
            && update.message.contains(PORT_CLOSED),
        waits_for_image: update.message.starts_with(WAITING_FOR_IMAGE),
        has_unserved_requests: false,
    }
}

pub(super) fn task_condition(status: &TaskStatus) -> TaskCondition {
    TaskCondition {
        is_paused: status.message.contains(PAUSED),
        has_closed_ports: status.message.contains(CLOSED_PORTS),
        lost_process: status.message.contains(OUT_OF_MEMORY),
        ended_at_memory_limit: status.error.starts_with(OUT_OF_MEMORY),
        ..Default::default()
    }
}

//! Reads the facts that are stored as sentences in the released types of tasks and services. Pure.
//!
//! The wording is a stored format. No other module of the manager searches a message.

use skep_proto::service::{Revision, Update, UpdateState};
use skep_proto::task::{OUT_OF_MEMORY, PAUSED, TaskStatus};

/// Ends the reason of a revision that keeps a version which has failed its error rate. A quiet minute must not pass it.
pub(crate) const NEEDS_REQUEST: &str =
    "its version has exceeded the error rate, so the update waits for a request that succeeds";

/// Is in the message of an update that has failed for a route's port.
pub(crate) const PORT_CLOSED: &str = "accepts no connection on port";

/// Starts the message of an update while a pull is repeated.
pub(crate) const WAITING_FOR_IMAGE: &str = "waiting for the image";

pub(crate) fn needs_request(revision: &Revision) -> bool {
    revision.why.ends_with(NEEDS_REQUEST)
}

pub(crate) fn is_paused_for_port(update: &Update) -> bool {
    update.state == UpdateState::Paused && update.message.contains(PORT_CLOSED)
}

pub(crate) fn waits_for_image(update: &Update) -> bool {
    update.message.starts_with(WAITING_FOR_IMAGE)
}

/// Whether a process was killed at the memory limit of a container that still runs.
pub(crate) fn lost_process_at_limit(status: &TaskStatus) -> bool {
    status.message.contains(OUT_OF_MEMORY)
}

pub(crate) fn ended_at_memory_limit(status: &TaskStatus) -> bool {
    status.error.starts_with(OUT_OF_MEMORY)
}

pub(crate) fn is_container_paused(status: &TaskStatus) -> bool {
    status.message.contains(PAUSED)
}

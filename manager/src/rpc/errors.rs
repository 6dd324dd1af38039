//! Converts errors to gRPC statuses: a code for programs and a message for users.

use skep_proto::validate::Invalid;
use skep_proto::wire::WireError;
use tonic::{Code, Status};

use crate::raft::{NoSpace, ProposeError, ReadError};
use crate::state::{ApplyError, Outcome};

/// Status for a malformed message.
pub fn malformed(error: &WireError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Status for an invalid spec.
pub fn invalid(error: &Invalid) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Status for a proposal that was not committed, or whose outcome is unknown. Only transient errors map to
/// `Unavailable`, because clients retry that code.
pub fn not_committed(error: &ProposeError) -> Status {
    let code = match error {
        ProposeError::NoRoom(NoSpace::DiskFull(_)) => Code::ResourceExhausted,
        ProposeError::TooLarge(_) => Code::InvalidArgument,
        ProposeError::Encode(_) => Code::Internal,
        ProposeError::NoRoom(NoSpace::Busy)
        | ProposeError::NotLeader { .. }
        | ProposeError::NotYet(_)
        | ProposeError::Unknown
        | ProposeError::Ended(_) => Code::Unavailable,
    };
    Status::new(code, error.to_string())
}

/// Status for a read that failed for lack of a quorum.
pub fn not_read(error: &ReadError) -> Status {
    Status::unavailable(error.to_string())
}

/// Checks that every change of the entry was applied.
///
/// # Errors
/// Fails with the status of the first rejected change.
pub fn check(outcome: &Outcome) -> Result<(), Status> {
    outcome
        .dropped
        .first()
        .map_or(Ok(()), |dropped| Err(apply_status(&dropped.reason)))
}

fn apply_status(reason: &ApplyError) -> Status {
    let code = match reason {
        // A concurrent change took the value that the manager chose; a retry chooses another.
        ApplyError::Stale { .. } | ApplyError::NumberTaken { .. } | ApplyError::Overlaps { .. } => {
            Code::Aborted
        }
        ApplyError::Exists { .. } | ApplyError::NameTaken { .. } => Code::AlreadyExists,
        ApplyError::Missing { .. } => Code::NotFound,
        _ => Code::FailedPrecondition,
    };
    Status::new(code, reason.to_string())
}

/// The error for a client of the previous release that would do harm.
pub(crate) fn outdated_client() -> Status {
    Status::failed_precondition(
        "this skep is older than the cluster's leader; upgrade it to 0.5.0 or later, and run the command again",
    )
}

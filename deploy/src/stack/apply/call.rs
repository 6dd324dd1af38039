//! Converts a failed call into a rollout result.

use std::fmt;

use skep_client::{Code, RpcError};

use crate::rollout::{RolloutResult, result_of_error};

/// Returns the failure as a [`RolloutResult`], with its [`RejectReason`] if it has one.
pub fn rejected(cause: RpcError) -> anyhow::Error {
    let error = anyhow::Error::from(result_of_call(&cause));
    match cause.code {
        Code::PermissionDenied => error.context(RejectReason::Denied),
        Code::NotFound => error.context(RejectReason::Missing),
        _ => error,
    }
}

/// The reason why a call was rejected, attached to its [`RolloutResult`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RejectReason {
    /// The token does not permit the call.
    Denied,
    /// The object does not exist.
    Missing,
}

impl fmt::Display for RejectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Denied => "the token does not permit this",
            Self::Missing => "not found",
        })
    }
}

/// Converts a failed call into a rollout result.
pub fn result_of_call(error: &RpcError) -> RolloutResult {
    let text = error.to_string();
    match error.code {
        Code::Unavailable | Code::Unknown | Code::DeadlineExceeded => RolloutResult::NoAnswer(text),
        // A concurrent update of the same revision came first.
        Code::Aborted => RolloutResult::Superseded(text),
        _ => RolloutResult::Refused(text),
    }
}

/// Converts the error of a stack operation into a rollout result.
pub fn result_of_failure(error: anyhow::Error) -> RolloutResult {
    match error.downcast::<RolloutResult>() {
        Ok(end) => end,
        Err(error) => result_of_error(&error),
    }
}

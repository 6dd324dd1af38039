//! Retries a call and converts its failure into a rollout result.

use std::fmt;
use std::future::Future;

use skep_proto::channel::retry;
use tonic::{Code, Response, Status};

use crate::client::text_of;
use crate::rollout::RolloutResult;

/// Retries `call` while the cluster has no leader. A failure is returned as a [`RolloutResult`].
pub async fn call_with_retries<T, F, Fut>(call: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    retry(call).await.map_err(|status| {
        let error = anyhow::Error::from(result_of_status(&status));
        match status.code() {
            Code::PermissionDenied => error.context(RejectReason::Denied),
            Code::NotFound => error.context(RejectReason::Missing),
            _ => error,
        }
    })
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

/// Converts the status of a failed call into a rollout result.
pub fn result_of_status(status: &Status) -> RolloutResult {
    let text = text_of(status);
    match status.code() {
        Code::Unavailable | Code::Unknown | Code::DeadlineExceeded => RolloutResult::NoAnswer(text),
        // A concurrent update of the same revision came first.
        Code::Aborted => RolloutResult::Superseded(text),
        _ => RolloutResult::Refused(text),
    }
}

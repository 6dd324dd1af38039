//! The error of a call.

use std::error::Error as _;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use skep_proto::channel::{NoManager, repeats};
use skep_proto::wire::WireError;
use tonic::{Code, Status};

/// The error for an RPC that the server does not implement.
const UNIMPLEMENTED_HINT: &str = "the server runs an older release, which does not support this request; upgrade it, managers first";

/// A failed call. It displays the message for the user, without gRPC details.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", text_of(.status))]
pub struct RpcError {
    /// The gRPC status code.
    pub code: Code,
    /// It never changes, so a panic cannot leave it inconsistent.
    status: Arc<AssertUnwindSafe<Status>>,
}

impl RpcError {
    /// Returns the error of a call that the client itself refuses or gives up.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Status::new(code, message).into()
    }

    /// Whether a later call may succeed: there is no leader right now, or the connection broke.
    pub fn is_transient(&self) -> bool {
        repeats(&self.status)
    }
}

impl From<Status> for RpcError {
    fn from(status: Status) -> Self {
        Self {
            code: status.code(),
            status: Arc::new(AssertUnwindSafe(status)),
        }
    }
}

impl From<RpcError> for Status {
    fn from(error: RpcError) -> Self {
        error.status.0.clone()
    }
}

/// A malformed response.
impl From<WireError> for RpcError {
    fn from(error: WireError) -> Self {
        Self::new(Code::Internal, error.to_string())
    }
}

/// If no manager responded, the text lists the error of each one tried.
fn text_of(status: &Status) -> String {
    if status.code() == Code::Unimplemented && status.message().is_empty() {
        return UNIMPLEMENTED_HINT.to_owned();
    }
    if let Some(no_manager) = status.source().and_then(NoManager::below) {
        return no_manager.to_string();
    }
    if status.code() == Code::Unknown && status.source().is_some() {
        return format!(
            "the connection to the daemon was lost: {}",
            status.message()
        );
    }
    status.message().to_owned()
}

//! Repeats a call while the cluster has no leader.

use std::error::Error as _;
use std::time::{Duration, Instant};

use tonic::{Code, Response, Status};

/// How long a cluster may take to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// Returns whether a retry may succeed: there is no leader right now, or the connection broke. Local transport errors
/// have a source; errors from a manager do not.
pub fn repeats(status: &Status) -> bool {
    let broke = matches!(
        status.code(),
        Code::Unknown | Code::Cancelled | Code::Internal
    );
    status.code() == Code::Unavailable || (broke && status.source().is_some())
}

/// Calls until the response is other than "no leader", for at most 15 s. The call must be idempotent: a read, or a
/// command with a request ID.
///
/// # Errors
/// The last status.
pub async fn retry<T, F, Fut>(mut call: F) -> Result<T, Status>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let start = Instant::now();
    loop {
        match call().await {
            Err(status) if repeats(&status) && start.elapsed() < LEADER_TIMEOUT => {
                tokio::time::sleep(PAUSE).await;
            }
            response => return response.map(Response::into_inner),
        }
    }
}

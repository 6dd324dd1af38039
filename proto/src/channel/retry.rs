//! Repeats a call while the cluster has no leader.

use std::error::Error as _;
use std::time::{Duration, Instant};

use tonic::{Code, Response, Status};

/// How long a cluster may take to elect a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(15);
/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(50);

tokio::task_local! {
    static RETRIES_END: Instant;
}

/// Runs `work` so that no [`retry`] in it continues after `end`. It then fails with the last status.
pub async fn retrying_until<T>(end: Instant, work: impl Future<Output = T>) -> T {
    RETRIES_END.scope(end, work).await
}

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
    let is_over = || {
        start.elapsed() >= LEADER_TIMEOUT
            || RETRIES_END.try_with(|end| Instant::now() >= *end) == Ok(true)
    };
    loop {
        match call().await {
            Err(status) if repeats(&status) && !is_over() => {
                tokio::time::sleep(PAUSE).await;
            }
            response => return response.map(Response::into_inner),
        }
    }
}

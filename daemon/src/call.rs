//! Calls that the daemon makes to the cluster on behalf of a user.

use tonic::{Response, Status};

/// Repeats an idempotent call while the cluster has no leader.
///
/// # Errors
/// The message of the last status.
pub async fn on_leader<T, F, Fut>(call: F) -> anyhow::Result<T>
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let response = skep_proto::channel::retry(call).await;
    response.map_err(|status| anyhow::anyhow!("{}", status.message()))
}

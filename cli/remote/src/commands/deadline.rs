//! `--timeout`, which counts from the start of a command and limits all of its phases.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use skep_proto::channel::retrying_until;

/// A phase that watches the deadline itself gets this long to say what it was waiting for.
const GRACE: Duration = Duration::from_secs(4);
/// The wait for a leader ends earlier, so that a cluster without a quorum is reported as such and not as a timeout.
const RETRY_GRACE: Duration = Duration::from_secs(1);
/// The reason if the time ends in any other phase.
pub(super) const UNCONFIRMED: &str =
    "the cluster has not confirmed the request, and may still carry it out";

/// When the deadline was first asked for, which a command does before anything else.
static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Returns when a command with this `--timeout` must end.
pub(super) fn after(timeout: Option<Duration>) -> Option<Instant> {
    STARTED.checked_add(timeout?)
}

/// Runs `work`, or returns `None` shortly after the deadline.
pub(super) async fn limit<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Option<T> {
    let after = |time| deadline?.checked_add(time);
    match after(RETRY_GRACE).zip(after(GRACE)) {
        Some((retries_end, end)) => {
            let work = retrying_until(retries_end, work);
            tokio::time::timeout_at(end.into(), work).await.ok()
        }
        None => Some(work.await),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_phase_that_hangs_is_ended() {
        let past = Instant::now().checked_sub(GRACE);
        assert_eq!(limit(past, std::future::pending::<()>()).await, None);
        let slow = tokio::time::sleep(Duration::from_millis(10));
        assert_eq!(limit(Some(Instant::now()), slow).await, Some(()));
    }
}

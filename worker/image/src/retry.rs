//! The retry policy for manifests, tokens, tag lists and content.
//!
//! Delays double and are jittered. A server's `Retry-After` is honored unless it exceeds the retry deadline.

use std::io;
use std::time::{Duration, Instant};

use skep_proto::backoff::Backoff;

/// Maximum number of attempts without progress.
const MAX_ATTEMPTS: u32 = 6;
/// The delays before jitter.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), RETRY_TIMEOUT);
/// No attempt starts later than this after the first.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether and when a failed request may be retried.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RetryHint {
    /// The error is permanent.
    Never,
    /// The error is transient.
    Soon,
    /// Retry after this delay.
    After(Duration),
}

/// The remaining retry budget. Create a new one for the first attempt and after any progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryBudget {
    attempts: u32,
    backoff: Backoff,
    until: Option<Instant>,
}

impl RetryBudget {
    pub(super) fn new() -> Self {
        Self {
            attempts: 1,
            backoff: BACKOFF,
            until: Instant::now().checked_add(RETRY_TIMEOUT),
        }
    }

    /// Moves the deadline by the time that an attempt took, for a transfer that starts over.
    pub(super) fn extend(&mut self, by: Duration) {
        self.until = self.until.and_then(|until| until.checked_add(by));
    }

    /// Waits before the next attempt. Returns false if no attempt is left.
    pub(super) async fn wait_to_retry(&mut self, again: RetryHint) -> bool {
        let pause = self.pause(again, Instant::now(), rand::random_range(0.5..1.0));
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        pause.is_some()
    }

    /// Returns the delay before the next attempt, if one is left. `share` is the random jitter factor.
    fn pause(&mut self, again: RetryHint, now: Instant, share: f64) -> Option<Duration> {
        if self.attempts >= MAX_ATTEMPTS {
            return None;
        }
        let own = self.backoff.next_delay().mul_f64(share);
        let pause = match again {
            RetryHint::Never => return None,
            RetryHint::Soon => own,
            // Add jitter, or all clients throttled together would retry together.
            RetryHint::After(retry_after) => retry_after.saturating_add(own),
        };
        let begins = now.checked_add(pause)?;
        self.attempts += 1;
        self.until
            .is_some_and(|until| begins <= until)
            .then_some(pause)
    }
}

/// A source error with a retry hint.
#[derive(Debug, thiserror::Error)]
#[error("{words}")]
struct HintedError {
    words: String,
    again: RetryHint,
}

/// Creates a source error that carries a retry hint.
pub fn failed(kind: io::ErrorKind, words: String, again: RetryHint) -> io::Error {
    io::Error::new(kind, HintedError { words, again })
}

/// Returns the retry hint of a source error.
pub fn again(error: &io::Error) -> RetryHint {
    match error.kind() {
        // Denied or currently unavailable: report it to the caller, which may wait for new credentials or for a node to
        // return.
        io::ErrorKind::PermissionDenied
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::NotFound
        | io::ErrorKind::HostUnreachable => RetryHint::Never,
        _ => {
            let cause = error.get_ref().and_then(|inner| inner.downcast_ref());
            cause.map_or(RetryHint::Soon, |failed: &HintedError| failed.again)
        }
    }
}

/// Returns whether retrying a blob request is pointless.
pub(super) fn is_final(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidInput
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pauses after failures that all say the same, each as long as it may be.
    fn pauses(again: RetryHint) -> Vec<Duration> {
        let (mut budget, mut now) = (RetryBudget::new(), Instant::now());
        let next = || {
            let pause = budget.pause(again, now, 1.0)?;
            now += pause;
            Some(pause)
        };
        std::iter::from_fn(next).collect()
    }

    #[test]
    fn retry_delays_double_and_attempts_are_limited() {
        let expected = [250, 500, 1000, 2000, 4000].map(Duration::from_millis);
        assert_eq!(pauses(RetryHint::Soon), expected);
        assert!(pauses(RetryHint::Never).is_empty());
    }

    #[test]
    fn retry_after_is_honored_within_limits() {
        let retry_after = Duration::from_secs(9);
        let hinted = pauses(RetryHint::After(retry_after));
        assert!(
            hinted.iter().all(|pause| *pause >= retry_after),
            "{hinted:?}"
        );
        let total: Duration = hinted.iter().sum();
        assert!(hinted.len() > 1 && total <= RETRY_TIMEOUT, "{hinted:?}");
        assert!(
            pauses(RetryHint::After(RETRY_TIMEOUT)).is_empty(),
            "too late"
        );
    }

    #[test]
    fn no_attempt_starts_after_the_deadline() {
        let (mut budget, now) = (RetryBudget::new(), Instant::now());
        assert_eq!(
            budget.pause(RetryHint::Soon, now + RETRY_TIMEOUT, 0.5),
            None
        );
    }

    #[test]
    fn a_source_can_set_the_retry_delay() {
        let later = RetryHint::After(Duration::from_secs(3));
        let busy = failed(io::ErrorKind::Other, "busy".into(), later);
        assert_eq!((again(&busy), busy.to_string().as_str()), (later, "busy"));
        let reset: io::Error = io::ErrorKind::ConnectionReset.into();
        assert_eq!(again(&reset), RetryHint::Soon);
        let refused = failed(io::ErrorKind::PermissionDenied, "no".into(), later);
        assert_eq!(again(&refused), RetryHint::Never);
    }
}

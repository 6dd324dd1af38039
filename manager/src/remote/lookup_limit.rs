//! Limits concurrent lookups of tokens that this manager does not know, because each costs a quorum read.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// Maximum number of concurrent lookups. A token just created on another manager is known here a moment later.
const MAX_LOOKUPS: usize = 8;

/// The lookup permits of one service.
#[derive(Clone)]
pub(super) struct LookupLimit(Arc<Semaphore>);

impl Default for LookupLimit {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_LOOKUPS)))
    }
}

impl LookupLimit {
    /// Acquires a permit, which is released on drop.
    ///
    /// # Errors
    /// Fails if all permits are taken; a client with a valid token then retries, or tries another manager.
    pub(super) fn place(&self) -> Result<OwnedSemaphorePermit, Status> {
        self.0.clone().try_acquire_owned().map_err(|_| {
            Status::unavailable(
                "this manager is checking too many unknown tokens at once; ask again, or use another manager",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{LookupLimit, MAX_LOOKUPS};

    #[test]
    fn lookups_of_unknown_callers_are_limited() {
        let lookups = LookupLimit::default();
        let mut taken: Vec<_> = (0..MAX_LOOKUPS).map(|_| lookups.place()).collect();
        assert!(taken.iter().all(Result::is_ok));
        let refused = lookups.clone().place().expect_err("none is left");
        assert!(refused.message().contains("ask again"), "{refused}");
        taken.pop();
        assert!(lookups.place().is_ok());
    }
}

//! Whether the node's view is current. Otherwise the standby process learns addresses, and netd leaves them in place.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Netd;
use crate::kernel::Kernel;

/// The time from the first contact until the node has programmed the views that it has missed.
const CATCH_UP: Duration = Duration::from_secs(3);

#[derive(Clone, Default)]
pub(crate) struct Contact(Arc<Mutex<Times>>);

#[derive(Default)]
struct Times {
    ends: Option<Instant>,
    resumed: Option<Instant>,
}

impl Contact {
    pub(crate) fn is_lost(&self) -> bool {
        self.0.lock().ends.is_some_and(|at| at <= Instant::now())
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        !self.is_lost()
            && self
                .0
                .lock()
                .resumed
                .is_none_or(|at| at.elapsed() >= CATCH_UP)
    }
}

impl<K: Kernel> Netd<K> {
    /// Says for how long from now the node counts as getting the managers' views. At first that is [`Duration::MAX`].
    pub fn expect_views_for(&self, time: Duration) {
        let was_lost = self.contact.is_lost();
        let mut times = self.contact.0.lock();
        let now = Instant::now();
        times.ends = now.checked_add(time);
        if was_lost {
            times.resumed = Some(now);
        }
    }
}

//! Notices a task that accepts requests and responds to none, from the clients that give up.
//!
//! A request that only waits is no evidence, because it may be a long poll.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use http::StatusCode;

use crate::backend::Backend;
use crate::metrics::RouteMetrics;
use crate::sample::MIN_ABANDONED;

/// So many clients in a row have not just changed their minds.
const MIN_CLIENTS: u32 = 3;

/// A request that waits for its response. It is dropped before its end if the client gives up.
pub(crate) struct Waiting<'a> {
    pub backend: &'a Backend,
    pub metrics: &'a RouteMetrics,
    /// `None` once it has ended.
    pub since: Option<Instant>,
}

impl Waiting<'_> {
    pub fn end(mut self) {
        self.since = None;
        self.backend.sample.abandoned.store(0, Relaxed);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self
            .since
            .is_some_and(|since| since.elapsed() >= MIN_ABANDONED)
        {
            self.backend.sample.abandoned.fetch_add(1, Relaxed);
            report(self.backend, self.metrics);
        }
    }
}

/// Notes a failure of the route if the task hangs. Call it also while the next client waits.
pub(crate) fn report(backend: &Backend, metrics: &RouteMetrics) {
    if backend.sample.abandoned.load(Relaxed) >= MIN_CLIENTS {
        let task = &backend.endpoint.task;
        let cause = format!("task {task}: clients give up before it responds");
        metrics.note_failure(StatusCode::GATEWAY_TIMEOUT, cause);
    }
}

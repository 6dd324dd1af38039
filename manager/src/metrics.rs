//! The manager's latency metrics. There is one set per process.
//!
//! Components record into them and the metrics endpoint registers them. No logic reads them.

use std::sync::LazyLock;
use std::time::Instant;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The manager's histograms.
#[derive(Debug)]
pub struct Metrics {
    /// Time from a proposal until it is applied locally, in seconds.
    pub proposals: Histogram,
    /// Time to write and sync one batch to the log, in seconds.
    pub syncs: Histogram,
    /// Duration of one planner pass, in seconds.
    pub plans: Histogram,
    /// Number of changes per planner pass, excluding passes without changes.
    pub changes: Histogram,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    // 0.1 ms to 3.3 s.
    let times = || Histogram::new(exponential_buckets(1e-4, 2.0, 16));
    Metrics {
        proposals: times(),
        syncs: times(),
        plans: times(),
        changes: Histogram::new(exponential_buckets(1.0, 4.0, 8)),
    }
});

/// Returns the process-wide metrics.
pub fn metrics() -> &'static Metrics {
    &METRICS
}

/// Seconds since `begin`.
pub(crate) fn seconds_since(begin: Instant) -> f64 {
    begin.elapsed().as_secs_f64()
}

impl Metrics {
    /// Registers all metrics, under the registry's prefix.
    pub fn register(&self, registry: &mut Registry) {
        for (name, help, histogram) in [
            (
                "raft_proposal_seconds",
                "Time from a proposal until it is applied on this manager",
                &self.proposals,
            ),
            (
                "raft_log_sync_seconds",
                "Time to write and sync one batch to the Raft log",
                &self.syncs,
            ),
            ("plan_seconds", "Duration of one planner pass", &self.plans),
            (
                "plan_changes",
                "Number of changes per planner pass, excluding passes without changes",
                &self.changes,
            ),
        ] {
            registry.register(name, help, histogram.clone());
        }
    }
}

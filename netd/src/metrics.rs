//! Metrics of this node's networking. There is one set per process.

use std::sync::LazyLock;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The metrics of netd.
#[derive(Debug)]
pub struct Metrics {
    /// Time to reconcile the kernel with a view, in seconds.
    pub reconciles: Histogram,
    /// Number of failed operations.
    pub failures: Counter,
    /// The newest revision of any fully programmed network.
    pub revision: Gauge,
    /// Number of repaired kernel objects.
    pub repairs: Counter,
    /// 1 while the node cannot repair its network.
    pub fault: Gauge,
    /// 1 for each node that does not answer probes, by its id and address.
    pub unreachable: Family<[(&'static str, String); 2], Gauge>,
    /// Number of task addresses that get no new connections because their node is unreachable.
    pub excluded: Gauge,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| Metrics {
    // 0.1 ms to 3.3 s.
    reconciles: Histogram::new(exponential_buckets(1e-4, 2.0, 16)),
    failures: Counter::default(),
    revision: Gauge::default(),
    repairs: Counter::default(),
    fault: Gauge::default(),
    unreachable: Family::default(),
    excluded: Gauge::default(),
});

/// Returns the process-wide metrics.
pub fn metrics() -> &'static Metrics {
    &METRICS
}

impl Metrics {
    /// Registers all metrics under the registry's prefix.
    pub fn register(&self, registry: &mut Registry) {
        let reconciles = "Time to reconcile the kernel with a network view";
        registry.register(
            "netd_reconcile_seconds",
            reconciles,
            self.reconciles.clone(),
        );
        let failures = "Operations that failed while reconciling a network view";
        registry.register("netd_failures", failures, self.failures.clone());
        let revision = "Newest revision of any fully programmed network";
        registry.register("netd_revision", revision, self.revision.clone());
        let repairs = "Kernel objects that were restored after something else changed them";
        registry.register("netd_repairs", repairs, self.repairs.clone());
        let fault = "1 while the node cannot repair its network";
        registry.register("netd_fault", fault, self.fault.clone());
        let unreachable = "1 for each node that this node cannot reach over the data path";
        registry.register(
            "netd_peer_unreachable",
            unreachable,
            self.unreachable.clone(),
        );
        let excluded =
            "Task addresses that get no new connections because their node is unreachable";
        registry.register("netd_excluded_backends", excluded, self.excluded.clone());
    }
}

//! Latency metrics of this worker. One set per process.

use std::sync::LazyLock;

use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// The worker's metrics.
#[derive(Debug)]
pub struct Metrics {
    /// Seconds to create a container once its image is present.
    pub creations: Histogram,
    /// Seconds to start a created container.
    pub starts: Histogram,
}

static METRICS: LazyLock<Metrics> = LazyLock::new(|| {
    // 0.5 ms to 16 s.
    let times = || Histogram::new(exponential_buckets(5e-4, 2.0, 16));
    Metrics {
        creations: times(),
        starts: times(),
    }
});

/// Returns the process-wide metrics.
pub fn metrics() -> &'static Metrics {
    &METRICS
}

impl Metrics {
    /// Registers all metrics under the registry's prefix.
    pub fn register(&self, registry: &mut Registry) {
        let creations = "Time to create a container once its image is present";
        registry.register(
            "container_create_seconds",
            creations,
            self.creations.clone(),
        );
        let starts = "Time to start a container after its creation";
        registry.register("container_start_seconds", starts, self.starts.clone());
    }
}

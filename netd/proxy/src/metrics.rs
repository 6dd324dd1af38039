//! Counts responses by route, for Prometheus, and remembers the last failure.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;

/// The upper bounds of the latency buckets, in seconds.
const BOUNDS: [f64; 8] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0];
/// For how long a failure is of interest.
const FAILURE_KEPT: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct RouteMetrics {
    buckets: [AtomicU64; BOUNDS.len() + 1],
    micros: AtomicU64,
    errors: AtomicU64,
    last_failure: Mutex<Option<LastFailure>>,
}

/// A response with 5xx that the proxy has made up. 504 stands for a request whose client has given up.
#[derive(Clone)]
pub(crate) struct LastFailure {
    pub status: StatusCode,
    pub cause: String,
    pub at: Instant,
}

impl RouteMetrics {
    pub fn note_failure(&self, status: StatusCode, cause: String) {
        let at = Instant::now();
        *self.last_failure.lock() = Some(LastFailure { status, cause, at });
    }

    pub fn last_failure(&self) -> Option<LastFailure> {
        let mut failure = self.last_failure.lock();
        failure.take_if(|failure| failure.at.elapsed() > FAILURE_KEPT);
        failure.clone()
    }

    pub fn record(&self, status: StatusCode, took: Duration) {
        self.buckets[BOUNDS.partition_point(|it| *it < took.as_secs_f64())].fetch_add(1, Relaxed);
        self.micros
            .fetch_add(u64::try_from(took.as_micros()).unwrap_or(0), Relaxed);
        if status.is_server_error() {
            self.errors.fetch_add(1, Relaxed);
        }
    }
}

/// Encodes the metrics of each URL and service. Neither has a character that needs escaping.
pub(crate) fn encode<'a>(
    routes: impl Iterator<Item = (&'a str, &'a str, &'a RouteMetrics)>,
) -> String {
    let [mut requests, mut errors, mut latency] = [
        (
            "requests",
            "counter",
            "Requests that this node's proxy answered",
        ),
        ("errors", "counter", "Responses with a status of 5xx"),
        (
            "latency_seconds",
            "histogram",
            "Time until the head of the response",
        ),
    ]
    .map(|(name, kind, help)| {
        format!("# HELP skep_route_{name} {help}.\n# TYPE skep_route_{name} {kind}\n")
    });
    for (url, service, metrics) in routes {
        let labels = format!("route=\"{url}\",service=\"{service}\"");
        let bounds = BOUNDS
            .iter()
            .map(|it| format!("{it:?}"))
            .chain(["+Inf".to_owned()]);
        let mut count = 0;
        for (bound, bucket) in bounds.zip(&metrics.buckets) {
            count += bucket.load(Relaxed);
            latency +=
                &format!("skep_route_latency_seconds_bucket{{{labels},le=\"{bound}\"}} {count}\n");
        }
        let sum = Duration::from_micros(metrics.micros.load(Relaxed)).as_secs_f64();
        latency += &format!("skep_route_latency_seconds_sum{{{labels}}} {sum}\n");
        latency += &format!("skep_route_latency_seconds_count{{{labels}}} {count}\n");
        requests += &format!("skep_route_requests_total{{{labels}}} {count}\n");
        errors += &format!(
            "skep_route_errors_total{{{labels}}} {}\n",
            metrics.errors.load(Relaxed)
        );
    }
    [requests, errors, latency].concat()
}

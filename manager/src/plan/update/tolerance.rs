//! For how long an update watches a task, and how many may fail. Pure.

use std::time::Duration;

use skep_proto::service::Update;

/// How long a new task is watched. The update waits out the delay for it, so a crash within the delay counts too, as in
/// Swarm.
pub(super) fn watched_for(update: &Update) -> Duration {
    update.config.monitor.max(update.config.delay)
}

/// Whether the failures exceed the maximum failure ratio.
pub(in crate::plan) fn too_many(update: &Update) -> bool {
    exceeds_ratio(update, update.failed.len())
}

/// Whether so many failed slots exceed the maximum failure ratio.
pub(super) fn exceeds_ratio(update: &Update, failed: usize) -> bool {
    // For a canary, the ratio applies to the canary slots only.
    let of = update
        .canary_of()
        .map_or(update.total, |first| first.min(update.total));
    let failed = u64::try_from(failed).unwrap_or(u64::MAX);
    let may = u64::from(update.config.max_failure_millionths).saturating_mul(u64::from(of.max(1)));
    failed.saturating_mul(1_000_000) > may
}

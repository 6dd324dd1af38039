//! Events, logs, metrics and problems.

pub mod events;
pub mod logs;
pub mod metrics;
pub mod status;

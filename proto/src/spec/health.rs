//! Container health checks. Names and defaults follow Docker.

use std::time::Duration;

/// A container's health check. Unset fields fall back to the image's value, then to the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HealthCheck {
    /// The test to run.
    pub test: Option<HealthTest>,
    /// Time from the end of one check to the next; the default is 30 s.
    pub interval: Option<Duration>,
    /// A check that takes longer fails; the default is 30 s.
    pub timeout: Option<Duration>,
    /// Consecutive failures after which the container is unhealthy; the default is 3.
    pub retries: Option<u32>,
    /// Time after the start in which failures do not count, until the first success; the default is 0.
    pub start_period: Option<Duration>,
    /// Time between checks during the start period; the default is 5 s.
    pub start_interval: Option<Duration>,
}

/// The test that a health check runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HealthTest {
    /// Disables the health check, including the image's: the container is healthy while it runs.
    None,
    /// A command and its arguments, run in the container; exit code 0 means healthy.
    Command(Vec<String>),
    /// A command line run with /bin/sh in the container.
    Shell(String),
}

/// The default of [`HealthCheck::interval`].
pub const INTERVAL: Duration = Duration::from_secs(30);
/// The default of [`HealthCheck::timeout`].
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// The default of [`HealthCheck::retries`].
pub const RETRIES: u32 = 3;
/// The default of [`HealthCheck::start_interval`].
pub const START_INTERVAL: Duration = Duration::from_secs(5);

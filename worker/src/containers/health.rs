//! Derives a running container's health from its health check results. Pure: the time is passed in.
//!
//! The rules are Docker's: a container is starting until its first success, and unhealthy after `retries` consecutive
//! failures. Failures in the start period do not count, and the first success ends that period.

pub(crate) mod log;
pub(crate) mod run;

use std::time::Duration;

use skep_proto::spec::health::{INTERVAL, RETRIES, START_INTERVAL, TIMEOUT};
use skep_proto::spec::{HealthCheck, HealthTest};

use crate::node::clock::Moment;

/// A check with all defaults filled in.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    /// The program to run in the container, and its arguments.
    pub command: Vec<String>,
    /// Time from the end of one check to the next.
    pub interval: Duration,
    /// A check that takes longer fails.
    pub timeout: Duration,
    /// Consecutive failures before the container is unhealthy.
    pub retries: u32,
    /// Time after the start during which failures do not count.
    pub start_period: Duration,
    /// Time between checks during the start period.
    pub start_interval: Duration,
}

impl Check {
    /// Merges the service's check with the image's and then with the defaults. Returns `None` if there is no check or
    /// it is disabled.
    pub fn of(service: Option<&HealthCheck>, image: Option<&HealthCheck>) -> Option<Self> {
        let none = HealthCheck::default();
        let (own, image) = (service.unwrap_or(&none), image.unwrap_or(&none));
        let test = own.test.as_ref().or(image.test.as_ref())?;
        let command = match test {
            HealthTest::None => return None,
            HealthTest::Command(words) => words.clone(),
            HealthTest::Shell(line) => ["/bin/sh", "-c", line].map(str::to_owned).into(),
        };
        let time = |of: fn(&HealthCheck) -> Option<Duration>, default: Duration| {
            of(own).or(of(image)).unwrap_or(default)
        };
        Some(Self {
            command,
            interval: time(|check| check.interval, INTERVAL),
            timeout: time(|check| check.timeout, TIMEOUT),
            retries: own.retries.or(image.retries).unwrap_or(RETRIES),
            start_period: time(|check| check.start_period, Duration::ZERO),
            start_interval: time(|check| check.start_interval, START_INTERVAL),
        })
    }
}

/// The result of one health check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// Exit code 0.
    Well,
    /// Any other result, with a message for the user.
    Failed(String),
}

/// The health state of a container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    check: Check,
    started: Moment,
    well: bool,
    failures: u32,
    next: Moment,
    last: String,
}

impl Health {
    /// Starts tracking a newly started or recovered container. `was_well` says whether a check has succeeded before.
    pub fn begin(check: Check, now: Moment, was_well: PriorHealth) -> Self {
        let well = was_well == PriorHealth::Well;
        let mut health = Self {
            check,
            started: now,
            well,
            failures: 0,
            next: now,
            last: String::new(),
        };
        health.next = now.after(health.pause(now));
        health
    }

    /// Returns the health check's settings.
    pub fn check(&self) -> &Check {
        &self.check
    }

    /// Returns when the next check is due.
    pub fn next(&self) -> Moment {
        self.next
    }

    /// Returns whether a check has succeeded.
    pub fn is_well(&self) -> bool {
        self.well
    }

    /// Returns the number of consecutive failures that count.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Returns the message of the last failed check; empty if there is none.
    pub fn last(&self) -> &str {
        &self.last
    }

    /// Records a check's result. Returns the reason if the container is now unhealthy.
    pub fn record(&mut self, outcome: Outcome, now: Moment) -> Option<String> {
        let verdict = match outcome {
            Outcome::Well => {
                self.well = true;
                self.failures = 0;
                self.last.clear();
                None
            }
            Outcome::Failed(why) => {
                if !self.is_starting(now) {
                    self.failures = self.failures.saturating_add(1);
                }
                self.last = why;
                let over = self.failures >= self.check.retries.max(1);
                over.then(|| {
                    let times = match self.failures {
                        1 => "a health check failed".to_owned(),
                        many => format!("{many} health checks in a row failed"),
                    };
                    format!("unhealthy: {times}; the last: {}", self.last)
                })
            }
        };
        self.next = now.after(self.pause(now));
        verdict
    }

    /// Skips an inconclusive check and schedules the next one as usual.
    pub(crate) fn pass_over(&mut self, now: Moment) {
        self.next = now.after(self.pause(now));
    }

    fn is_starting(&self, now: Moment) -> bool {
        !self.well && now < self.started.after(self.check.start_period)
    }

    fn pause(&self, now: Moment) -> Duration {
        match self.is_starting(now) {
            true => self.check.start_interval,
            false => self.check.interval,
        }
    }
}

/// A container's previously known health.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum PriorHealth {
    /// No check is known to have succeeded.
    #[default]
    Nothing,
    /// A check has succeeded.
    Well,
}

#[cfg(test)]
mod tests;

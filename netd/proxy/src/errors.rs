//! Whether a task responds with errors, and whether the tasks before it did. An update fails if only the new ones do.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32};
use std::time::{Duration, Instant};

use http::StatusCode;
use parking_lot::Mutex;

/// How many responses count. They do not expire, so a route with few clients has a record too.
const RECENT: u32 = 16;
/// The pause between the checks of a task that an update waits for.
const SAMPLED_INTERVAL: Duration = Duration::from_secs(1);
/// The same for any other task. Its checks end after [`MAX_IDLE_CHECKS`], because it has started by then.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_IDLE_CHECKS: u32 = 30;

/// What the earlier tasks of a route have failed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Baseline {
    requests: bool,
    check: bool,
}

/// What the leader is told about one port of a task.
pub(crate) struct Summary {
    pub responses: u32,
    pub errors: u32,
    pub is_unavailable: bool,
    /// 0 if it has not been checked, and 504 while no check has had a response.
    pub check_status: u16,
    pub failed_before: bool,
    pub check_failed_before: bool,
}

impl Baseline {
    /// Takes in the tasks that a route has had until now.
    pub fn update<'a>(&mut self, records: impl Iterator<Item = &'a ErrorRecord> + Clone) {
        let records = || records.clone();
        if records().next().is_none() {
            return;
        }

        let responses: u32 = records().map(ErrorRecord::responses).sum();
        let errors: u32 = records().map(ErrorRecord::errors).sum();
        self.requests = errors * 2 > responses;

        // Only one task is checked, and it may have gone first.
        if let Some(best) = records().filter_map(ErrorRecord::check_result).min() {
            self.check = best >= 500;
        }
    }
}

/// The errors of one task.
#[derive(Default)]
pub(crate) struct ErrorRecord {
    /// A bit for each recent response, set for an error, below one leading bit.
    recent: AtomicU32,
    is_unavailable: AtomicBool,
    check_status: AtomicU16,
    checks: Mutex<Checks>,
    baseline: OnceLock<Baseline>,
}

#[derive(Default)]
struct Checks {
    count: u32,
    is_running: bool,
    ended: Option<Instant>,
}

impl ErrorRecord {
    pub fn record(&self, is_error: bool) {
        let _ = self.recent.try_update(Relaxed, Relaxed, |bits| {
            let mut next = (bits.max(1) << 1) | u32::from(is_error);
            if next.ilog2() > RECENT {
                next = (next & ((1 << RECENT) - 1)) | (1 << RECENT);
            }
            (next != bits).then_some(next)
        });
    }

    /// Notes the status of a response with 5xx.
    pub fn note_error(&self, status: StatusCode) {
        self.is_unavailable
            .store((502..=504).contains(&status.as_u16()), Relaxed);
    }

    /// Only the first call counts: later ones would compare the task with itself.
    pub fn inherit(&self, baseline: Baseline) {
        self.baseline.get_or_init(|| baseline);
    }

    fn responses(&self) -> u32 {
        self.recent.load(Relaxed).max(1).ilog2()
    }

    fn errors(&self) -> u32 {
        self.recent.load(Relaxed).max(1).count_ones() - 1
    }

    fn check_status(&self) -> Option<u16> {
        Some(self.check_status.load(Relaxed)).filter(|status| *status != 0)
    }

    /// Like [`Self::check_status`], but a task that has responded to no check counts as timed out.
    fn check_result(&self) -> Option<u16> {
        let timeout = || {
            self.was_checked()
                .then_some(StatusCode::GATEWAY_TIMEOUT.as_u16())
        };
        self.check_status().or_else(timeout)
    }

    pub fn summary(&self) -> Summary {
        let baseline = self.baseline.get().copied().unwrap_or_default();
        Summary {
            responses: self.responses(),
            errors: self.errors(),
            is_unavailable: self.is_unavailable.load(Relaxed)
                || self.check_result() != self.check_status() && self.errors() == 0,
            check_status: self.check_result().unwrap_or(0),
            failed_before: baseline.requests,
            check_failed_before: baseline.check,
        }
    }

    /// Returns whether a check is due, which the caller then has to end.
    pub fn start_check(&self, is_sampled: bool) -> bool {
        if self.check_status().is_some_and(|status| status < 500) {
            return false;
        }
        let mut checks = self.checks.lock();
        let interval = if is_sampled {
            SAMPLED_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        let is_due = !checks.is_running
            && (is_sampled || checks.count < MAX_IDLE_CHECKS)
            && checks.ended.is_none_or(|at| at.elapsed() >= interval);

        checks.is_running |= is_due;
        checks.count = checks.count.saturating_add(is_due.into());
        is_due
    }

    pub fn end_check(&self) {
        let mut checks = self.checks.lock();
        checks.is_running = false;
        checks.ended = Some(Instant::now());
    }

    pub fn was_checked(&self) -> bool {
        self.checks.lock().count > 0
    }

    pub fn note_check(&self, status: StatusCode) {
        let before = self.check_status.swap(status.as_u16(), Relaxed);
        if status.is_server_error() {
            self.note_error(status);
        } else if before >= 500 || self.is_unavailable.load(Relaxed) {
            // The program has finished its start, and its errors until now say nothing about it.
            self.recent.store(0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_unavailable_until_it_responds_to_a_check() {
        let record = ErrorRecord::default();
        let shown = || {
            (
                record.summary().check_status,
                record.summary().is_unavailable,
            )
        };
        assert_eq!(shown(), (0, false));

        assert!(record.start_check(true));
        assert_eq!(shown(), (504, true));
        record.note_check(StatusCode::UNAUTHORIZED);
        assert_eq!(shown(), (401, false));
    }
}

//! Counts how a task has recently dealt with its requests, for the error rate of an update.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::errors::ErrorRecord;

/// How many seconds a sample covers.
const SAMPLE_SECONDS: usize = 60;
/// A client that leaves sooner has changed its mind, and has not waited in vain.
pub(crate) const MIN_ABANDONED: Duration = Duration::from_millis(500);

/// How a task has failed a request.
#[derive(Clone, Copy)]
pub(crate) enum Fault {
    /// It responded with 5xx.
    Status,
    Refused,
    /// It closed the connection before the end of a valid response.
    Reset,
    Unanswered,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    pub requests: u64,
    /// The next three, and the responses with 5xx.
    pub errors: u64,
    pub refused: u64,
    pub reset: u64,
    pub unanswered: u64,
    /// Requests that wait for their response, and are not among the others yet.
    pub pending: u64,
}

impl Counts {
    fn add_fault(&mut self, fault: Fault) {
        self.errors += 1;
        match fault {
            Fault::Status => {}
            Fault::Refused => self.refused += 1,
            Fault::Reset => self.reset += 1,
            Fault::Unanswered => self.unanswered += 1,
        }
    }
}

#[derive(Default)]
pub(crate) struct Sample {
    /// Each recent second, newest first. Empty until there is a request.
    seconds: Mutex<VecDeque<Counts>>,
    watched: Mutex<Vec<Weak<ResponseTimer>>>,
    /// The clients that have given up since the last response.
    pub abandoned: AtomicU32,
    has_served: AtomicBool,
    pub errors: ErrorRecord,
}

impl Sample {
    /// Call it once a second.
    pub fn tick(&self) {
        self.watched.lock().retain(|timer| timer.strong_count() > 0);
        let mut seconds = self.seconds.lock();
        if !seconds.is_empty() {
            let expired = seconds
                .get(SAMPLE_SECONDS - 1)
                .map_or(0, |counts| counts.unanswered);
            seconds.truncate(SAMPLE_SECONDS - 1);
            // A task that hangs has not recovered just because its clients stay away.
            if let Some(oldest) = seconds.back_mut().filter(|_| !self.has_served()) {
                oldest.requests += expired;
                oldest.errors += expired;
                oldest.unanswered += expired;
            }
            seconds.push_front(Counts::default());
        }
    }

    fn count(&self, requests: u64, fault: Option<Fault>) {
        let mut seconds = self.seconds.lock();
        let mut counts = seconds.pop_front().unwrap_or_default();
        counts.requests += requests;
        if let Some(fault) = fault {
            counts.add_fault(fault);
        }
        seconds.push_front(counts);
    }

    pub fn record(&self, fault: Option<Fault>) {
        if fault.is_none() && !self.has_served() {
            self.has_served.store(true, Relaxed);
        }
        if matches!(fault, None | Some(Fault::Status | Fault::Reset)) {
            self.errors.record(fault.is_some());
        }
        self.count(1, fault);
    }

    pub fn has_served(&self) -> bool {
        self.has_served.load(Relaxed)
    }

    /// Notes that a response which was recorded as a success has broken off.
    pub fn record_break(&self) {
        self.count(0, Some(Fault::Reset));
    }

    /// The requests that have ended in the sampled time.
    pub fn ended(&self) -> Counts {
        let mut sum = Counts::default();
        for second in self.seconds.lock().iter() {
            sum.requests += second.requests;
            sum.errors += second.errors;
            sum.refused += second.refused;
            sum.reset += second.reset;
            sum.unanswered += second.unanswered;
        }
        sum
    }

    /// Like [`Sample::ended`], with the requests that still wait. One that is overdue counts as unanswered.
    pub fn total(&self) -> Counts {
        let mut sum = self.ended();
        for timer in self.watched.lock().iter().filter_map(Weak::upgrade) {
            match timer.waited() {
                Some(waited) if waited >= timer.limit => {
                    sum.requests += 1;
                    sum.add_fault(Fault::Unanswered);
                }
                Some(_) => sum.pending += 1,
                None => {}
            }
        }
        sum
    }

    /// Starts to time a request, which is overdue after `limit`.
    pub fn watch(&self, limit: Duration) -> Watch<'_> {
        let since = Mutex::new(Some(Instant::now()));
        let timer = Arc::new(ResponseTimer { since, limit });
        self.watched.lock().push(Arc::downgrade(&timer));
        Watch {
            sample: self,
            timer,
            has_ended: false,
        }
    }
}

/// Measures for how long a request has waited for its task.
pub(crate) struct ResponseTimer {
    /// `None` while the task waits for the client's body.
    since: Mutex<Option<Instant>>,
    limit: Duration,
}

impl ResponseTimer {
    pub fn stop(&self) {
        *self.since.lock() = None;
    }

    pub fn restart(&self) {
        *self.since.lock() = Some(Instant::now());
    }

    fn waited(&self) -> Option<Duration> {
        self.since.lock().map(|since| since.elapsed())
    }
}

/// A request without a response. It is dropped before its end if the client gives up.
pub(crate) struct Watch<'a> {
    sample: &'a Sample,
    timer: Arc<ResponseTimer>,
    has_ended: bool,
}

impl Watch<'_> {
    pub fn timer(&self) -> Weak<ResponseTimer> {
        Arc::downgrade(&self.timer)
    }

    /// Leaves the recording of the result to the caller.
    pub fn end(mut self) {
        self.has_ended = true;
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if !self.has_ended && self.timer.waited() >= Some(MIN_ABANDONED) {
            self.sample.record(Some(Fault::Unanswered));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_without_a_response_counts_until_the_task_serves() {
        let sample = Sample::default();
        sample.record(Some(Fault::Unanswered));
        sample.record(Some(Fault::Status));
        (0..2 * SAMPLE_SECONDS).for_each(|_| sample.tick());
        assert_eq!((sample.ended().errors, sample.ended().unanswered), (1, 1));

        sample.record(None);
        sample.tick();
        assert_eq!((sample.ended().requests, sample.ended().errors), (1, 0));
    }
}

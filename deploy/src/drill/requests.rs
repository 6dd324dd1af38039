//! Counts the requests sent to services during a drill, and their outcomes. Pure.

use serde::{Deserialize, Serialize};

/// Length of one timeline span, in milliseconds.
const SPAN_MS: u64 = 250;
/// Maximum number of spans kept: ten minutes.
const MAX_SPANS: usize = 2400;

/// One completed request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestSample {
    /// Index of the endpoint, in the order given to [`Requests::new`].
    pub endpoint: usize,
    /// Start time, in milliseconds of the watcher's clock.
    pub at: u64,
    /// Duration in milliseconds.
    pub took: u64,
    /// Why it was lost; `None` if it was answered.
    pub error: Option<String>,
}

/// Statistics of all requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Requests {
    endpoints: Vec<EndpointReport>,
    /// Per endpoint: the start time of the first request in the current run of losses.
    since: Vec<Option<u64>>,
    spans: Vec<(u64, u32, u32)>,
    /// Progress per endpoint.
    latest: Vec<EndpointProgress>,
}

/// How far the requests to one place are.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct EndpointProgress {
    /// Every request that was sent before this time has ended.
    settled: u64,
    /// When the last lost request was sent.
    lost: Option<u64>,
    /// When the first was sent, and when the last ended.
    affected: Option<(u64, u64)>,
    /// No more requests are made.
    stopped: bool,
}

/// Summary of the requests.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RequestReport {
    /// Number of requests sent.
    pub sent: u64,
    /// Number of requests lost.
    pub lost: u64,
    /// Statistics per endpoint.
    #[serde(rename = "doors")]
    pub endpoints: Vec<EndpointReport>,
    /// Requests sent and lost over time.
    pub spans: Vec<Span>,
}

/// Statistics of one endpoint.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EndpointReport {
    /// Display name, such as `web at http://10.0.0.2:8080/`.
    pub name: String,
    /// Number of requests sent.
    pub sent: u64,
    /// Number of requests lost.
    pub lost: u64,
    /// Longest time from the first of consecutive lost requests to the next answered one, in milliseconds.
    pub longest_gap_ms: u64,
    /// Time from the first lost request to the end of the last, in milliseconds. If only some addresses of a name fail,
    /// the gaps are short, and this says for how long visitors were affected.
    #[serde(default)]
    pub affected_ms: u64,
    /// Longest response time, in milliseconds.
    pub slowest_ms: u64,
    /// The error of the first lost request.
    pub first_error: Option<String>,
}

/// One interval of the timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Span {
    /// Start of the interval, in milliseconds since the failure.
    pub at_ms: i64,
    /// Number of requests started in it.
    pub sent: u32,
    /// Number of those that were lost.
    pub lost: u32,
}

impl Requests {
    /// Creates empty statistics for endpoints with these names.
    pub fn new(targets: impl IntoIterator<Item = String>) -> Self {
        let targets = targets.into_iter().map(|name| EndpointReport {
            name,
            ..EndpointReport::default()
        });
        let targets: Vec<_> = targets.collect();
        Self {
            since: vec![None; targets.len()],
            latest: vec![EndpointProgress::default(); targets.len()],
            endpoints: targets,
            spans: Vec::new(),
        }
    }

    /// Records a request. An endpoint's requests arrive roughly in the order in which they started.
    pub fn take(&mut self, sample: &RequestSample) {
        let (Some(target), Some(since)) = (
            self.endpoints.get_mut(sample.endpoint),
            self.since.get_mut(sample.endpoint),
        ) else {
            return;
        };
        target.sent = target.sent.saturating_add(1);
        match &sample.error {
            Some(error) => {
                target.lost = target.lost.saturating_add(1);
                target.first_error.get_or_insert_with(|| error.clone());
                let begun = since.get_or_insert(sample.at);
                *begun = (*begun).min(sample.at);
                let gap = sample.at.saturating_add(sample.took).saturating_sub(*begun);
                target.longest_gap_ms = target.longest_gap_ms.max(gap);
            }
            None => {
                target.slowest_ms = target.slowest_ms.max(sample.took);
                if let Some(begun) = since.take_if(|begun| *begun <= sample.at) {
                    let gap = sample.at.saturating_sub(begun);
                    target.longest_gap_ms = target.longest_gap_ms.max(gap);
                }
            }
        }
        if let Some(latest) = self
            .latest
            .get_mut(sample.endpoint)
            .filter(|_| sample.error.is_some())
        {
            latest.lost = latest.lost.max(Some(sample.at));
            let ended = sample.at.saturating_add(sample.took);
            let (first, last) = latest.affected.get_or_insert((sample.at, ended));
            (*first, *last) = (sample.at.min(*first), ended.max(*last));
            target.affected_ms = *last - *first;
        }
        self.span(sample);
    }

    /// Records that every request sent to an endpoint before `time` has finished.
    pub fn settle(&mut self, target: usize, time: u64) {
        if let Some(latest) = self.latest.get_mut(target) {
            latest.settled = latest.settled.max(time);
        }
    }

    /// Records that an endpoint gets no more requests.
    pub fn stop(&mut self, target: usize) {
        if let Some(latest) = self.latest.get_mut(target) {
            latest.stopped = true;
        }
    }

    /// Every request that was sent before this time is answered or counted as lost.
    pub fn settled(&self) -> u64 {
        let asked = self.latest.iter().filter(|it| !it.stopped);
        asked.map(|it| it.settled).min().unwrap_or(u64::MAX)
    }

    /// The places that have answered at some time, each with the time at which its last lost request was sent.
    pub(super) fn last_losses(&self) -> impl Iterator<Item = (&str, u64)> {
        let all = self.endpoints.iter().zip(&self.latest);
        let answered = all.filter(|(target, latest)| target.lost < target.sent && !latest.stopped);
        answered.filter_map(|(target, latest)| Some((target.name.as_str(), latest.lost?)))
    }

    /// The places that never answered.
    pub(super) fn silent(&self) -> impl Iterator<Item = &str> {
        let all = self.endpoints.iter().zip(&self.latest);
        let silent = all.filter(|(target, latest)| target.lost == target.sent && !latest.stopped);
        silent.map(|(target, _)| target.name.as_str())
    }

    fn span(&mut self, sample: &RequestSample) {
        let begin = sample.at / SPAN_MS * SPAN_MS;
        let lost = u32::from(sample.error.is_some());
        let has_space = self.spans.len() < MAX_SPANS;
        let found = self.spans.iter_mut().rev().find(|span| span.0 == begin);
        match found {
            Some(span) => {
                span.1 = span.1.saturating_add(1);
                span.2 = span.2.saturating_add(lost);
            }
            None if has_space => self.spans.push((begin, 1, lost)),
            None => {}
        }
    }

    /// Returns the number of lost requests.
    pub fn lost(&self) -> u64 {
        self.endpoints.iter().map(|target| target.lost).sum()
    }

    /// Returns the summary, with times relative to `zero`.
    pub fn report(&self, zero: u64) -> RequestReport {
        let mut spans: Vec<Span> = self
            .spans
            .iter()
            .map(|(at, sent, lost)| Span {
                at_ms: i64::try_from(i128::from(*at) - i128::from(zero)).unwrap_or(i64::MAX),
                sent: *sent,
                lost: *lost,
            })
            .collect();
        spans.sort_by_key(|span| span.at_ms);
        RequestReport {
            sent: self.endpoints.iter().map(|target| target.sent).sum(),
            lost: self.lost(),
            endpoints: self.endpoints.clone(),
            spans,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(at: u64, error: Option<&str>) -> RequestSample {
        RequestSample {
            endpoint: 0,
            at,
            took: 10,
            error: error.map(str::to_owned),
        }
    }

    #[test]
    fn a_gap_spans_from_the_first_lost_request_to_the_next_response() {
        let mut requests = Requests::new(["web".to_owned()]);
        for request in [
            sample(0, None),
            sample(1000, Some("refused")),
            sample(1500, Some("late")),
            sample(2200, None),
            sample(3000, Some("again")),
        ] {
            requests.take(&request);
        }
        let report = requests.report(1000);
        let target = &report.endpoints[0];
        assert_eq!((report.sent, report.lost), (5, 3));
        assert_eq!((target.longest_gap_ms, target.affected_ms), (1200, 2010));
        assert_eq!(target.first_error.as_deref(), Some("refused"));
        let lost: Vec<i64> = report
            .spans
            .iter()
            .filter(|span| span.lost > 0)
            .map(|span| span.at_ms)
            .collect();
        assert_eq!(lost, [0, 500, 2000]);
        assert_eq!(report.spans[0].at_ms, -1000);
    }

    #[test]
    fn samples_are_bounded_and_strays_are_dropped() {
        let mut requests = Requests::new(["web".to_owned()]);
        for number in 0..10_000 {
            requests.take(&sample(number * SPAN_MS, None));
        }
        requests.take(&RequestSample {
            endpoint: 7,
            ..sample(0, None)
        });
        let report = requests.report(0);
        assert_eq!((report.sent, report.spans.len()), (10_000, MAX_SPANS));
    }
}

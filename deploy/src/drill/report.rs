//! The result of a drill: measurements, a verdict and its reasons. Pure.

use serde::{Deserialize, Serialize};
use skep_proto::drill::{DrillKind, MAX_REPORT_BYTES};

use super::measurements::{ServiceReport, TimelineEvent, Timings};
use super::requests::RequestReport;
use super::watch::{Stage, Watch};

/// Version of the report format.
pub const VERSION: u32 = 1;

/// The limits that a drill must stay within to pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Budget {
    /// Maximum time from the failure until all tasks run again and every node has their addresses, in milliseconds.
    pub max_recovery_ms: u64,
    /// Maximum number of lost requests; with `None` they are counted but do not affect the verdict.
    pub max_lost: Option<u64>,
}

/// Whether a drill stayed within its budget.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// It stayed within the budget, and the cluster is as it was before.
    Passed,
    /// It exceeded the budget, or the cluster is not as it was before.
    Failed,
}

impl Verdict {
    /// Returns the verdict as one word.
    pub fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
        }
    }
}

/// Identifies a drill.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DrillInfo {
    /// Drill id.
    pub id: String,
    /// Drill kind.
    pub kind: String,
    /// The target, such as `web.2 on n3`.
    pub target: String,
    /// Who started it.
    pub by: String,
    /// Start time in RFC 3339 format.
    pub begun: String,
}

/// The report of a drill.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// Version of the report format.
    pub version: u32,
    /// The drill that this report is about.
    pub drill: DrillInfo,
    /// Whether it was within its budget.
    pub verdict: Verdict,
    /// Why it failed; empty if it passed.
    pub reasons: Vec<String>,
    /// The limits that it had to meet.
    pub budget: Budget,
    /// Time of the failure by the watcher's wall clock, in Unix milliseconds.
    pub failed_at_ms: Option<u64>,
    /// Times since the failure.
    pub measured: Timings,
    /// The affected services.
    pub services: Vec<ServiceReport>,
    /// The requests sent during the drill.
    pub requests: RequestReport,
    /// The timeline, in order.
    pub moments: Vec<TimelineEvent>,
}

impl Report {
    /// Builds the report from the observations.
    pub fn new(
        drill: DrillInfo,
        kind: DrillKind,
        budget: Budget,
        watch: &Watch,
        requests: &super::Requests,
    ) -> Self {
        let requests = requests.report(watch.failed_at().unwrap_or_default());
        let reasons = reasons(kind, budget, watch, &requests);
        Self {
            version: VERSION,
            drill,
            verdict: match reasons.is_empty() {
                true => Verdict::Passed,
                false => Verdict::Failed,
            },
            reasons,
            budget,
            failed_at_ms: watch.failed_at(),
            measured: watch.measured(),
            services: watch.services(),
            requests,
            moments: watch.moments(),
        }
    }

    /// Serializes the report for storage in the cluster. If it is too large, timeline detail is dropped first.
    pub fn kept(&self) -> String {
        let write = |report: &Self| serde_json::to_string(report).unwrap_or_default();
        let whole = write(self);
        if whole.len() <= MAX_REPORT_BYTES {
            return whole;
        }
        let mut less = self.clone();
        less.requests.spans.retain(|span| span.lost > 0);
        less.requests.spans.truncate(200);
        let text = write(&less);
        if text.len() <= MAX_REPORT_BYTES {
            return text;
        }
        less.requests.spans.clear();
        less.moments.truncate(20);
        less.requests.endpoints.truncate(20);
        less.services.truncate(50);
        let text = write(&less);
        if text.len() <= MAX_REPORT_BYTES {
            text
        } else {
            String::new()
        }
    }
}

fn reasons(
    kind: DrillKind,
    budget: Budget,
    watch: &Watch,
    requests: &RequestReport,
) -> Vec<String> {
    let mut reasons = Vec::new();
    let measured = watch.measured();
    if let Some(error) = watch.refused() {
        reasons.push(format!("the node reported an error: {error}"));
        return reasons;
    }
    if watch.ended() {
        reasons.push("the drill was stopped early".to_owned());
    }
    let limit = budget.max_recovery_ms;
    match (watch.stage(), measured.recovered_ms) {
        (Stage::Asked, _) => reasons.push("the node never accepted the drill".to_owned()),
        (Stage::Accepted, _) => reasons.push(match kind {
            DrillKind::Task => "the task's exit was not observed".to_owned(),
            _ => "no manager detected the failure: it did not last long enough".to_owned(),
        }),
        (_, Some(took)) if took > limit => reasons.push(format!(
            "it took {} to recover, and {} are allowed",
            seconds(took),
            seconds(limit)
        )),
        (_, None) => reasons.push(missing(kind, &measured)),
        _ => {}
    }
    if watch.stage() == Stage::Recovered {
        reasons
            .push("not everything came back in time after the drill; see: skep node ls".to_owned());
    }
    reasons.extend_from_slice(watch.differences());
    if let Some(max) = budget.max_lost.filter(|max| requests.lost > *max) {
        reasons.push(format!(
            "{} of {} requests were lost, and {max} are allowed",
            requests.lost, requests.sent
        ));
    }
    if budget.max_lost.is_some() && requests.sent == 0 {
        reasons.push("no requests were sent, so request loss could not be measured".to_owned());
    }
    reasons
}

/// Describes the recovery step that did not complete.
fn missing(kind: DrillKind, measured: &Timings) -> String {
    if measured.replaced_ms.is_none() {
        return "not all desired tasks were running again".to_owned();
    }
    if kind == DrillKind::Leader && measured.leader_ms.is_none() {
        return "no other manager became the leader".to_owned();
    }
    "not all nodes received the new DNS records and addresses".to_owned()
}

/// Formats milliseconds for display.
pub(super) fn seconds(millis: u64) -> String {
    if millis < 1000 {
        return format!("{millis} ms");
    }
    format!("{}.{:02} s", millis / 1000, millis % 1000 / 10)
}

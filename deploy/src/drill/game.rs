//! The result of a game day: several drills run in sequence and reported together. Pure.

use serde::{Deserialize, Serialize};

use super::report::{Report, Verdict, seconds};
use super::text::text;

/// Version of the report format.
pub const VERSION: u32 = 1;

/// The outcome of a step.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StepEnd {
    /// Its drill was within its budget.
    Passed,
    /// Its drill was not within its budget.
    Failed,
    /// Its drill was refused, and nothing was changed.
    Refused,
    /// The game day stopped before this step.
    Skipped,
}

impl StepEnd {
    /// Returns the outcome as one word.
    pub fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::Refused => "refused",
            Self::Skipped => "skipped",
        }
    }
}

/// A step and its outcome.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct StepReport {
    /// Step number, starting at 1.
    pub number: usize,
    /// The kind of drill.
    pub drill: String,
    /// The target, as written in the step.
    pub target: Option<String>,
    /// The outcome.
    pub end: StepEnd,
    /// Why the drill was refused.
    pub refused: Option<String>,
    /// The drill's report, if it was started.
    pub report: Option<Report>,
}

impl StepReport {
    /// Returns the drill's kind and target.
    pub fn title(&self) -> String {
        let taken = self.report.as_ref().map(|report| &report.drill.target);
        match taken.or(self.target.as_ref()) {
            Some(target) => format!("{} {target}", self.drill),
            None => self.drill.clone(),
        }
    }

    /// Returns a short summary of the outcome.
    pub fn summary(&self) -> String {
        let Some(report) = &self.report else {
            return self.refused.clone().unwrap_or_default();
        };
        if !report.reasons.is_empty() {
            return report.reasons.join("; ");
        }
        let recovered = report.measured.recovered_ms.map(seconds);
        let requests = &report.requests;
        match requests.sent {
            0 => format!("recovered in {}", recovered.unwrap_or_default()),
            sent => format!(
                "recovered in {}, {} of {sent} requests lost",
                recovered.unwrap_or_default(),
                requests.lost
            ),
        }
    }
}

/// The report of a game day.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct GameDay {
    /// Version of the report format.
    pub version: u32,
    /// Name of the game day; may be empty.
    pub name: String,
    /// Start time in RFC 3339 format.
    pub begun: String,
    /// Whether all of its steps passed.
    pub verdict: Verdict,
    /// The steps, in order.
    pub steps: Vec<StepReport>,
}

impl GameDay {
    /// Builds the report and its verdict from the steps.
    pub fn new(name: String, begun: String, steps: Vec<StepReport>) -> Self {
        let passed = steps.iter().all(|step| step.end == StepEnd::Passed);
        Self {
            version: VERSION,
            name,
            begun,
            verdict: match passed {
                true => Verdict::Passed,
                false => Verdict::Failed,
            },
            steps,
        }
    }

    /// Returns the title for display.
    pub fn title(&self) -> String {
        match self.name.as_str() {
            "" => "Game day".to_owned(),
            name => format!("Game day {name}"),
        }
    }

    /// Renders a summary of the steps, then each drill's report, as text.
    pub fn text(&self) -> String {
        let mut parts = vec![format!("{}: {}", self.title(), self.verdict.word())];
        let longest = self.steps.iter().map(|step| step.title().len()).max();
        let wide = longest.unwrap_or_default();
        parts.extend(self.steps.iter().map(|step| {
            let (number, title, end) = (step.number, step.title(), step.end.word());
            format!(
                "  {number:>2}  {title:<wide$}  {end:<7}  {}",
                step.summary()
            )
        }));
        for report in self.steps.iter().filter_map(|step| step.report.as_ref()) {
            parts.push(String::new());
            parts.push(text(report));
        }
        parts.join("\n")
    }
}

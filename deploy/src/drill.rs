//! Drills: measurements taken during an injected fault, and the reports on them.
//!
//! [`driver`] runs a drill and supplies timestamped cluster snapshots and service responses. The other modules are
//! pure: `watch` interprets these and `report` derives the result.

mod audit;
mod census;
pub mod driver;
mod game;
mod html;
mod measurements;
mod report;
mod requests;
mod text;
mod trend;
mod watch;

pub use audit::{Audit, Findings};
pub use census::{Census, CopyUse, PlannedFault};
pub use game::{GameDay, StepEnd, StepReport};
pub use html::{game_html, html};
pub use measurements::{ServiceReport, TimelineEvent, Timings};
pub use report::{Budget, DrillInfo, Report, Verdict};
pub use requests::{EndpointReport, RequestReport, RequestSample, Requests, Span};
pub use text::text;
pub use trend::{Pace, PastDrill, Trend, trends};
pub use watch::{DrillSnapshot, ServiceSnapshot, Stage, Watch};

//! Runs drills on a cluster: plans a drill, starts it, watches and probes, ends it and reports the result.
//!
//! A drill ends without its driver: its node undoes the fault, and its lease expires. So the driver may be killed at
//! any time.

mod census;
mod game_day;
mod host;
mod options;
mod prober;
mod request;
mod run;
mod targets;

pub use census::plan_warnings;
pub use game_day::{Script, Step, run_game_day};
pub use host::DrillHost;
pub use options::{DrillOptions, DrillParams, MeasureOptions, Probe};
pub use request::{drill_request, plan, stop};
pub use run::{Ending, REFUSED, exit_code, run_drill};

//! The flags of commands that wait for a rollout.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::args::read;

/// Options for waiting until a service converges.
#[derive(Args, Debug, Clone, Copy, Default)]
pub(crate) struct WaitArgs {
    /// Do not wait until the service runs.
    #[arg(long, short)]
    pub detach: bool,
    /// Suppress progress output.
    #[arg(long, short)]
    pub quiet: bool,
    /// Exit with 12 this long after the command started; the rollout continues [default: no timeout].
    #[arg(long, value_name = "DURATION", value_parser = read::duration)]
    pub timeout: Option<Duration>,
    /// Progress format [default: tty on a terminal, otherwise lines].
    #[arg(long = "format", alias = "output", value_enum, value_name = "FORMAT")]
    pub output: Option<OutputArg>,
}

/// The progress format.
#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputArg {
    /// Progress bars.
    Tty,
    /// One line per event.
    Lines,
    /// One JSON object per event, on standard output.
    Json,
}

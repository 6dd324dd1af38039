//! Shows a service's progress towards its desired state: progress bars on a terminal, otherwise one line per change.

use std::io::IsTerminal;
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
pub(crate) use skep_deploy::rollout::SlotProgress;
use skep_proto::unit::duration_text;

/// With more slots than this, only the overall progress is shown, as in Docker.
const MAX_BARS: usize = 20;
/// Number of steps from no task to a running task.
const STEPS: u64 = 8;

/// A display of a service's progress.
pub(crate) enum Progress {
    /// Shows nothing.
    Quiet,
    /// Redraws progress bars.
    Bars {
        /// The container of all bars.
        all: MultiProgress,
        /// The overall progress.
        overall: ProgressBar,
        /// One bar per slot, up to the limit.
        slots: Vec<ProgressBar>,
    },
    /// Prints each change, for logs.
    Lines {
        /// The text printed last.
        last: String,
    },
}

impl Progress {
    /// Uses bars if the standard error is a terminal, otherwise lines; shows nothing if `quiet`.
    pub(crate) fn new(quiet: bool) -> Self {
        if quiet {
            return Self::Quiet;
        }
        if std::io::stderr().is_terminal() {
            Self::bars()
        } else {
            Self::lines()
        }
    }

    /// Prints one line per change.
    pub(crate) fn lines() -> Self {
        Self::Lines {
            last: String::new(),
        }
    }

    /// Uses bars, even if the standard error is not a terminal.
    pub(crate) fn bars() -> Self {
        let all = MultiProgress::with_draw_target(ProgressDrawTarget::stderr());
        let overall =
            all.add(ProgressBar::no_length().with_style(style("overall progress: {msg}")));
        Self::Bars {
            all,
            overall,
            slots: Vec::new(),
        }
    }

    /// Shows that `running` of `wanted` tasks are running, and each slot's progress. During the stability check,
    /// `verifies` is how long they must stay running.
    pub(crate) fn show(
        &mut self,
        running: usize,
        wanted: usize,
        slot_tasks: &[SlotProgress],
        verifies: Option<Duration>,
    ) {
        let sum = format!("{running} out of {wanted} tasks");
        let verifies = verifies.map_or_else(String::new, |time| {
            let time = duration_text(time);
            format!("\nverify: Waiting {time} to verify that tasks are stable")
        });
        match self {
            Self::Quiet => {}
            Self::Lines { last } => {
                let waiting = slot_tasks.iter().find(|slot| slot.rung < STEPS);
                let reason = waiting
                    .map(|slot| format!(" ({}: {})", slot.slot, slot.message))
                    .unwrap_or_default();
                let text = format!("overall progress: {sum}{reason}{verifies}");
                if *last != text {
                    super::write::notice(&text);
                    *last = text;
                }
            }
            Self::Bars {
                all,
                overall,
                slots,
            } => {
                overall.set_message(sum + &verifies);
                show_slots(all, overall, slots, slot_tasks);
            }
        }
    }

    /// Prints text above the bars, also in quiet mode.
    pub(crate) fn notice(&self, text: &str) {
        match self {
            Self::Bars { all, .. } => all.suspend(|| super::write::notice(text)),
            Self::Quiet | Self::Lines { .. } => super::write::notice(text),
        }
    }

    /// Prints the outcome and leaves the final state of the bars on screen.
    pub(crate) fn finish(self, verdict: &str) {
        match self {
            Self::Quiet => {}
            Self::Lines { .. } => super::write::notice(verdict),
            Self::Bars { overall, slots, .. } => {
                for bar in slots {
                    bar.abandon();
                }
                overall.abandon();
                super::write::notice(verdict);
            }
        }
    }
}

/// Updates `bars`, which are drawn below `sum`, to one per slot, or none if there are too many slots.
pub(crate) fn show_slots(
    all: &MultiProgress,
    sum: &ProgressBar,
    bars: &mut Vec<ProgressBar>,
    slots: &[SlotProgress],
) {
    let shown = if slots.len() > MAX_BARS { &[] } else { slots };
    for bar in bars.drain(shown.len().min(bars.len())..) {
        bar.finish_and_clear();
    }
    while bars.len() < shown.len() {
        let bar = ProgressBar::new(STEPS).with_style(style("{prefix:>6}: [{bar:24}] {msg}"));
        bars.push(all.insert_after(bars.last().unwrap_or(sum), bar));
    }
    for (bar, slot) in bars.iter().zip(shown) {
        bar.set_prefix(slot.slot.clone());
        bar.set_message(super::escape::inline(&slot.message).into_owned());
        bar.set_position(slot.rung);
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template)
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("=> ")
}

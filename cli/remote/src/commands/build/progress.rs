//! Shows the steps of a build on the standard error.

use std::collections::{BTreeMap, VecDeque};
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use skep_proto::wire;

use super::args::ProgressArg;
use crate::output::{self, escape};

/// The lines of a running step that a terminal shows.
const LINES_SHOWN: usize = 5;
/// The lines that are kept, to be shown if the step fails.
const LINES_KEPT: usize = 100;
/// The characters of a line that fit on a terminal of the usual width.
const LINE_CHARS: usize = 76;

/// The progress display of a build.
pub(crate) struct BuildProgress {
    form: ProgressArg,
    bars: MultiProgress,
    running: BTreeMap<u32, Step>,
}

struct Step {
    title: String,
    started: Instant,
    lines: VecDeque<String>,
    bar: Option<ProgressBar>,
}

impl BuildProgress {
    pub(crate) fn new(form: ProgressArg) -> Self {
        Self {
            form: match (form, std::io::stderr().is_terminal()) {
                (ProgressArg::Auto | ProgressArg::Tty, true) => ProgressArg::Tty,
                (ProgressArg::Auto | ProgressArg::Tty, false) => ProgressArg::Plain,
                _ => form,
            },
            bars: MultiProgress::with_draw_target(ProgressDrawTarget::stderr()),
            running: BTreeMap::new(),
        }
    }

    /// Prints a line that stays, unless the display is quiet.
    pub(crate) fn line(&self, text: &str) {
        if self.form != ProgressArg::Quiet {
            self.bars.suspend(|| output::notice(text));
        }
    }

    pub(crate) fn started(&mut self, step: &wire::BuildStepStarted) {
        let position = format!("{} {}/{}", step.stage, step.number, step.total);
        let title = format!("[{}] {}", position.trim_start(), step.instruction);
        let bar = (self.form == ProgressArg::Tty).then(|| {
            let style = ProgressStyle::with_template("{spinner} {elapsed:>4} {prefix}{msg}");
            let style = style.unwrap_or_else(|_| ProgressStyle::default_spinner());
            let bar = self.bars.add(ProgressBar::new_spinner().with_style(style));
            bar.set_prefix(shortened(&title, LINE_CHARS - 4));
            bar.enable_steady_tick(Duration::from_millis(100));
            bar
        });
        if bar.is_none() {
            self.line(&format!("#{} {title}", step.step));
        }
        let running = Step {
            title,
            started: Instant::now(),
            lines: VecDeque::new(),
            bar,
        };
        self.running.insert(step.step, running);
    }

    pub(crate) fn output(&mut self, output: &wire::BuildStepOutput) {
        let Some(step) = self.running.get_mut(&output.step) else {
            return;
        };
        // Of a line that was redrawn, the last state counts.
        let lines = output.text.lines();
        for line in lines.map(|it| it.rsplit('\r').find(|it| !it.is_empty()).unwrap_or("")) {
            match self.form {
                ProgressArg::Plain => output::notice(&format!("#{} {line}", output.step)),
                _ => step.lines.push_back(line.to_owned()),
            }
        }
        step.lines
            .drain(..step.lines.len().saturating_sub(LINES_KEPT));
        if let Some(bar) = &step.bar {
            let last = step
                .lines
                .iter()
                .skip(step.lines.len().saturating_sub(LINES_SHOWN));
            let last = last.map(|line| format!("\n  | {}", shortened(line, LINE_CHARS)));
            bar.set_message(last.collect::<String>());
        }
    }

    pub(crate) fn finished(&mut self, finished: &wire::BuildStepFinished) {
        let Some(step) = self.running.remove(&finished.step) else {
            return;
        };
        let result = match finished.cached {
            true => "CACHED".to_owned(),
            false => format!("DONE {:.1}s", step.started.elapsed().as_secs_f64()),
        };
        match &step.bar {
            Some(bar) => {
                bar.finish_and_clear();
                self.bars.remove(bar);
                self.line(&format!(
                    "{result:<11} {}",
                    shortened(&step.title, LINE_CHARS - 8)
                ));
            }
            None => self.line(&format!("#{} {result}", finished.step)),
        }
    }

    /// Shows the output of the steps that did not finish, unless it was shown already.
    pub(crate) fn failed(self) {
        let bars = self.running.values().filter_map(|step| step.bar.as_ref());
        bars.for_each(ProgressBar::finish_and_clear);
        for step in self.running.values().filter(|step| !step.lines.is_empty()) {
            output::notice(&step.title);
            for line in &step.lines {
                output::notice(&format!("  | {line}"));
            }
        }
    }
}

fn shortened(text: &str, chars: usize) -> String {
    escape::inline(&text.replace('\t', " "))
        .chars()
        .take(chars)
        .collect()
}

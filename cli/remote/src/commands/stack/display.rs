//! Shows the progress of a deploy: progress bars, one line per event, or JSON objects.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use parking_lot::Mutex;
use serde::Serialize;
use skep_deploy::rollout::{RolloutResult, SlotProgress};
use skep_deploy::stack::apply::{DeployAction, Observer, ServiceSummary};

use crate::commands::models::{self, to_json};
use crate::commands::watch::args::OutputArg;
use crate::output;
use crate::output::progress::show_slots;

/// The progress display of a deploy.
pub(crate) struct DeployProgress {
    form: ProgressMode,
    /// Whether to print the final JSON object, even in quiet mode.
    json: bool,
    /// The results of services that did not converge. They are printed at the end, where the worst is the last line.
    failures: Mutex<Vec<RolloutResult>>,
}

/// The summary bar and the task bars of each service.
type ServiceBars = BTreeMap<String, (ProgressBar, Vec<ProgressBar>)>;

enum ProgressMode {
    Quiet,
    Lines,
    Json,
    Bars {
        all: MultiProgress,
        services: Mutex<ServiceBars>,
    },
}

impl DeployProgress {
    /// Creates a display in the requested format. The default is bars if standard error is a terminal, otherwise lines.
    pub(crate) fn new(quiet: bool, output: Option<OutputArg>) -> Self {
        let bars = || ProgressMode::Bars {
            all: MultiProgress::with_draw_target(ProgressDrawTarget::stderr()),
            services: Mutex::default(),
        };
        let form = match output {
            _ if quiet => ProgressMode::Quiet,
            Some(OutputArg::Json) => ProgressMode::Json,
            Some(OutputArg::Lines) => ProgressMode::Lines,
            Some(OutputArg::Tty) => bars(),
            None if std::io::stderr().is_terminal() => bars(),
            None => ProgressMode::Lines,
        };
        let json = output == Some(OutputArg::Json);
        Self {
            form,
            json,
            failures: Mutex::default(),
        }
    }

    /// Reports the overall result with `text`.
    ///
    /// # Errors
    /// Fails if the output cannot be written.
    pub(crate) fn finish(
        &self,
        stack: &str,
        end: &RolloutResult,
        text: &str,
    ) -> anyhow::Result<()> {
        if let ProgressMode::Bars { services, .. } = &self.form {
            for (sum, tasks) in services.lock().values() {
                tasks.iter().chain([sum]).for_each(ProgressBar::abandon);
            }
        }
        for other in self
            .failures
            .lock()
            .iter()
            .filter(|failure| *failure != end)
        {
            output::notice(&other.to_string());
        }
        if self.json {
            return print_json(&to_json(&models::RolloutEnd {
                service: None,
                stack: Some(stack.to_owned()),
                end: end.word(),
                code: end.code(),
                message: text.to_string(),
            }));
        }
        let wrong = matches!(end, RolloutResult::Refused(_) | RolloutResult::NoAnswer(_));
        output::notice(&format!("{}{text}", if wrong { "Error: " } else { "" }));
        Ok(())
    }
}

impl Observer for DeployProgress {
    fn action(&self, act: DeployAction<'_>, details: &str) -> anyhow::Result<()> {
        let line = || output::line(&format!("{} {} {}{details}", act.act, act.kind, act.name));
        match &self.form {
            ProgressMode::Quiet => {}
            ProgressMode::Lines => line()?,
            ProgressMode::Json => print_json(&act)?,
            ProgressMode::Bars { all, .. } => all.suspend(line)?,
        }
        Ok(())
    }

    fn notice(&self, text: &str) {
        match &self.form {
            ProgressMode::Bars { all, .. } => all.suspend(|| output::notice(text)),
            _ => output::notice(text),
        }
    }

    fn service(&self, summary: ServiceSummary<'_>) {
        let ServiceSummary {
            service,
            running,
            desired,
            message,
        } = summary;
        match &self.form {
            ProgressMode::Quiet => {}
            ProgressMode::Lines => output::notice(&format!("{service}: {message}")),
            // The deploy continues even if the output cannot be written.
            ProgressMode::Json => drop(print_json(&summary)),
            ProgressMode::Bars { all, services } => {
                let mut services = services.lock();
                let (bar, _) = services.entry(service.to_owned()).or_insert_with(|| {
                    let bar = all.add(ProgressBar::new(0).with_style(style()));
                    bar.set_prefix(service.to_owned());
                    (bar, Vec::new())
                });
                bar.set_length(u64::from(desired));
                bar.set_position(u64::from(running));
                bar.set_message(output::escape::inline(message).into_owned());
            }
        }
    }

    fn tasks(&self, service: &str, slots: &[SlotProgress]) {
        if let ProgressMode::Bars { all, services } = &self.form
            && let Some((sum, bars)) = services.lock().get_mut(service)
        {
            show_slots(all, sum, bars, slots);
        }
    }

    fn ended(&self, end: &RolloutResult) {
        match &self.form {
            ProgressMode::Lines | ProgressMode::Bars { .. } => {
                self.failures.lock().push(end.clone())
            }
            // The final line or object reports the worst result.
            ProgressMode::Quiet | ProgressMode::Json => {}
        }
    }
}

fn print_json(event: &impl Serialize) -> anyhow::Result<()> {
    Ok(output::line(&serde_json::to_string(event)?)?)
}

fn style() -> ProgressStyle {
    ProgressStyle::with_template("{prefix}: [{bar:24}] {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("=> ")
}

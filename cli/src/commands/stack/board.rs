//! Shows how a deploy gets on: bars on a terminal, a line for each event, or objects for programs.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::IsTerminal;

use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;
use skep_deploy::rollout::End;

use crate::args::service::OutputArg;
use crate::output;
use crate::output::progress::{SlotProgress, show_slots};

/// Shows a deploy.
pub struct Board {
    form: Form,
    /// The last object is printed even where nothing else is.
    json: bool,
}

enum Form {
    Quiet,
    Lines,
    Json,
    Bars {
        all: MultiProgress,
        /// The sum of each, and its tasks.
        services: RefCell<BTreeMap<String, (ProgressBar, Vec<ProgressBar>)>>,
    },
}

/// Something that was asked of the cluster.
#[derive(Serialize, Clone, Copy)]
pub struct Act<'a> {
    /// Such as `Creating`.
    pub act: &'static str,
    /// Such as `service`.
    pub kind: &'a str,
    /// Its name.
    pub name: &'a str,
}

/// How a service stands.
#[derive(Serialize, Clone, Copy)]
pub struct Standing<'a> {
    /// Its name.
    pub service: &'a str,
    /// Tasks that run.
    pub running: u32,
    /// Tasks that are to run.
    pub desired: u32,
    /// The same for people, with what is in the way.
    pub message: &'a str,
}

impl Board {
    /// In the form that was asked for; by default bars where the standard error output is a terminal, else lines.
    pub fn new(quiet: bool, output: Option<OutputArg>) -> Self {
        let bars = || Form::Bars {
            all: MultiProgress::with_draw_target(ProgressDrawTarget::stderr()),
            services: RefCell::default(),
        };
        let form = match output {
            _ if quiet => Form::Quiet,
            Some(OutputArg::Json) => Form::Json,
            Some(OutputArg::Lines) => Form::Lines,
            Some(OutputArg::Tty) => bars(),
            None if std::io::stderr().is_terminal() => bars(),
            None => Form::Lines,
        };
        let json = output == Some(OutputArg::Json);
        Self { form, json }
    }

    /// Says what is asked of the cluster; `more` stands behind it for people.
    ///
    /// # Errors
    /// When nothing can be written.
    pub fn act(&self, act: Act<'_>, more: &str) -> anyhow::Result<()> {
        let line = || output::line(&format!("{} {} {}{more}", act.act, act.kind, act.name));
        match &self.form {
            Form::Quiet => {}
            Form::Lines => line()?,
            Form::Json => say(&act)?,
            Form::Bars { all, .. } => all.suspend(line)?,
        }
        Ok(())
    }

    /// The same with nothing behind it.
    ///
    /// # Errors
    /// When nothing can be written.
    pub fn said(&self, act: &'static str, kind: &str, name: &str) -> anyhow::Result<()> {
        self.act(Act { act, kind, name }, "")
    }

    /// Shows how a service stands.
    pub fn service(&self, standing: Standing<'_>) {
        let Standing {
            service,
            running,
            desired,
            message,
        } = standing;
        match &self.form {
            Form::Quiet => {}
            Form::Lines => output::notice(&format!("{service}: {message}")),
            // Who cannot be told goes on all the same.
            Form::Json => drop(say(&standing)),
            Form::Bars { all, services } => {
                let mut services = services.borrow_mut();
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

    /// Shows on a terminal where these tasks of a service stand, below it.
    pub fn tasks(&self, service: &str, slots: &[SlotProgress]) {
        if let Form::Bars { all, services } = &self.form
            && let Some((sum, bars)) = services.borrow_mut().get_mut(service)
        {
            show_slots(all, sum, bars, slots);
        }
    }

    /// Says how a service ended where that was not as it should.
    pub fn ended(&self, end: &End) {
        match &self.form {
            Form::Lines => output::notice(&end.to_string()),
            Form::Bars { all, .. } => all.suspend(|| output::notice(&end.to_string())),
            // The worst stands in the last line or object.
            Form::Quiet | Form::Json => {}
        }
    }

    /// Says how all of it ended, in these words.
    ///
    /// # Errors
    /// When nothing can be written.
    pub fn finish(&self, stack: &str, end: &End, text: &str) -> anyhow::Result<()> {
        if let Form::Bars { services, .. } = &self.form {
            for (sum, tasks) in services.borrow().values() {
                tasks.iter().chain([sum]).for_each(ProgressBar::abandon);
            }
        }
        if self.json {
            return say(&serde_json::json!({
                "stack": stack,
                "end": end.word(),
                "code": end.code(),
                "message": text,
            }));
        }
        let wrong = matches!(end, End::Refused(_) | End::NoAnswer(_));
        output::notice(&format!("{}{text}", if wrong { "Error: " } else { "" }));
        Ok(())
    }
}

fn say(event: &impl Serialize) -> anyhow::Result<()> {
    Ok(output::line(&serde_json::to_string(event)?)?)
}

fn style() -> ProgressStyle {
    ProgressStyle::with_template("{prefix}: [{bar:24}] {msg}")
        .unwrap_or_else(|_| ProgressStyle::default_bar())
        .progress_chars("=> ")
}

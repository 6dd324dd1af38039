//! Turns an instruction into a change of the image's configuration, or into an action on its files. Pure.

mod action;
mod chmod;
mod mount;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::json;
use skep_image::{ImageConfig, ImageHealth};
use skep_proto::limits::{ARGUMENTS, PORTS};
use skep_proto::unit;

pub use crate::arguments::{Arguments, PROXY_ARGS};
use crate::arguments::{declare, not_empty};
use crate::budget::{Budget, ENTRY_BYTES, json_size};
use crate::dockerfile::{Command, Instruction, Kind};
use crate::expand::{Expander, Variables, split};
use crate::text::absolute;
pub use action::{Action, Copy, Input, Run};
pub use chmod::Chmod;
pub use mount::{Mount, MountKind, Permissions};

const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The `config` of an image, and what else the instructions of a stage have set so far.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Settings {
    #[serde(flatten)]
    pub config: ImageConfig,
    #[serde(skip_serializing_if = "Option::is_none")]
    shell: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    on_build: Option<Vec<String>>,
    #[serde(skip)]
    pub author: Option<String>,
    /// The environment and the declared arguments. For a name that both have, the later instruction counts.
    #[serde(skip)]
    variables: Variables,
    /// The position of each name in the environment.
    #[serde(skip)]
    positions: BTreeMap<String, usize>,
    /// How many entries of the environment are in those two.
    #[serde(skip)]
    indexed: usize,
    /// Whether this stage has had a `CMD`.
    #[serde(skip)]
    has_cmd: bool,
}

impl Settings {
    /// Continues from a configuration whose command stays if the entrypoint changes.
    pub fn keeping(config: ImageConfig) -> Self {
        Self {
            config,
            has_cmd: true,
            ..Self::default()
        }
    }

    /// Starts a stage from these settings, and returns the `ONBUILD` triggers that run first.
    pub fn start_stage(&mut self) -> Vec<String> {
        if !self.config.env.iter().any(|it| it.starts_with("PATH=")) {
            self.config.env.push(DEFAULT_PATH.to_owned());
        }
        self.has_cmd = false;
        self.on_build.take().unwrap_or_default()
    }

    /// Returns about the memory that a copy takes.
    pub fn size(&self) -> usize {
        let config = &self.config;
        let lists = [&config.env, &config.cmd, &config.entrypoint].into_iter();
        let lists = lists.chain(&self.shell).chain(&self.on_build);
        let entries = lists
            .chain(config.healthcheck.iter().map(|it| &it.test))
            .map(Vec::len)
            .sum::<usize>()
            + config.labels.len()
            + config.exposed_ports.len()
            + config.volumes.len()
            + self.variables.len()
            + self.positions.len();
        let text = json_size(&(self, &self.author, &self.variables, &self.positions));
        text.saturating_add(entries * ENTRY_BYTES)
    }

    /// Makes variables of the entries that the base image has put into the environment.
    fn index_env(&mut self) {
        for (position, entry) in self.config.env.iter().enumerate().skip(self.indexed) {
            if let Some((name, value)) = entry.split_once('=') {
                self.variables.insert(name.to_owned(), value.to_owned());
                self.positions.entry(name.to_owned()).or_insert(position);
            }
        }
        self.indexed = self.config.env.len();
    }

    /// Applies an instruction, and returns what is left to do.
    pub fn apply(
        &mut self,
        step: &Instruction,
        arguments: Arguments<'_>,
    ) -> Result<Option<Action>, String> {
        step.check_flags()?;
        self.index_env();
        let variables = &self.variables;
        if variables.len() > ARGUMENTS.max {
            return Err(ARGUMENTS.exceeded());
        }
        let (escape, budget) = (step.escape, arguments.budget);
        let expander = Expander {
            variables,
            escape,
            budget,
        };
        match &step.kind {
            Kind::From(_) => {}
            Kind::Arg(text) => declare(text, escape, arguments, &mut self.variables)?,
            Kind::Env(text) => {
                for (name, value) in pairs(text, expander)? {
                    self.set_env(name, value);
                }
            }
            Kind::Label(text) => self.config.labels.extend(pairs(text, expander)?),
            Kind::Maintainer(name) => self.author = Some(name.clone()),
            Kind::User(user) => self.config.user = expander.word(user)?,
            Kind::StopSignal(signal) => {
                self.config.stop_signal = expander.word(signal)?;
                unit::signal(&self.config.stop_signal)?;
            }
            Kind::Expose(words) => {
                for word in expander.word(&words.join(" "))?.split_whitespace() {
                    let ports = ports(word)?.into_iter().map(|port| (port, json!({})));
                    budget.charge(ports.len() * ENTRY_BYTES)?;
                    self.config.exposed_ports.extend(ports);
                }
            }
            Kind::Volume(paths) => {
                for path in paths {
                    let path = not_empty(expander.word(path)?)?;
                    self.config.volumes.insert(path, json!({}));
                }
            }
            Kind::Shell(words) => self.shell = Some(words.clone()),
            Kind::Cmd(command) => {
                (self.config.cmd, self.has_cmd) = (self.words(command, budget)?, true)
            }
            Kind::Entrypoint(command) => {
                self.config.entrypoint = self.words(command, budget)?;
                // The base image's command was meant for its entrypoint.
                self.config.cmd.retain(|_| self.has_cmd);
            }
            Kind::Healthcheck(command) => {
                self.config.healthcheck = Some(health(step, command.as_ref())?);
            }
            Kind::Onbuild(text) => self.on_build.get_or_insert_default().push(text.clone()),
            Kind::Workdir(path) => {
                let path = absolute(&self.config.working_dir, &expander.word(path)?);
                self.config.working_dir.clone_from(&path);
                return Ok(Some(Action::Workdir(path)));
            }
            Kind::Run(_) | Kind::Script(_) | Kind::Copy { .. } => {
                return action::of(self, step, expander);
            }
        }
        Ok(None)
    }

    fn set_env(&mut self, name: String, value: String) {
        let (env, entry) = (&mut self.config.env, format!("{name}={value}"));
        let position = *self.positions.entry(name.clone()).or_insert(env.len());
        match env.get_mut(position) {
            Some(known) => *known = entry,
            None => env.push(entry),
        }
        self.indexed = env.len();
        self.variables.insert(name, value);
    }

    /// Returns the program and arguments of a command.
    fn words(&self, command: &Command, budget: &Budget) -> Result<Vec<String>, String> {
        let line = match command {
            Command::Exec(words) => return Ok(words.clone()),
            Command::Shell(line) => line,
        };
        let shell = self.shell.clone().filter(|it| !it.is_empty());
        let shell = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
        budget.charge(shell.iter().map(|it| it.len() + ENTRY_BYTES).sum())?;
        Ok(shell.into_iter().chain([line.clone()]).collect())
    }
}

/// Reads `NAME=VALUE…`, or the older `NAME VALUE`.
fn pairs(text: &str, expander: Expander<'_>) -> Result<Vec<(String, String)>, String> {
    let words = split(text, expander.escape);
    let pair = |(name, value): (&str, &str)| -> Result<_, String> {
        Ok((not_empty(expander.word(name)?)?, expander.word(value)?))
    };
    match words.as_slice() {
        [name, _, ..] if !name.contains('=') => {
            let value = text.trim().strip_prefix(name.as_str()).unwrap_or_default();
            Ok(vec![pair((name, value.trim()))?])
        }
        words => {
            let fault =
                |word| format!("expected NAME=VALUE, found {word}; quote a value with spaces");
            let read = words
                .iter()
                .map(|it| it.split_once('=').ok_or_else(|| fault(it)));
            read.map(|it| pair(it?)).collect()
        }
    }
}

/// Reads `PORT[-PORT][/PROTOCOL]`. As in Docker, a host's port before a colon has no effect.
fn ports(word: &str) -> Result<Vec<String>, String> {
    let invalid = || format!("\"{word}\" is not a port such as 80, 53/udp or 8000-8010");
    let (range, protocol) = word.split_once('/').unwrap_or((word, "tcp"));
    let (range, protocol) = (range.rsplit(':').next(), protocol.to_ascii_lowercase());
    let range = range.unwrap_or_default();
    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let number = |text: &str| text.parse::<u16>().map_err(|_| invalid());
    let range = number(first)?..=number(last)?;
    if range.is_empty() || !["tcp", "udp", "sctp"].contains(&protocol.as_str()) {
        return Err(invalid());
    }
    if range.len() > PORTS.max {
        return Err(format!("{word} has more than {PORTS} ports"));
    }
    Ok(range.map(|port| format!("{port}/{protocol}")).collect())
}

fn health(step: &Instruction, command: Option<&Command>) -> Result<ImageHealth, String> {
    let nanos = |name: &str| -> Result<i64, String> {
        let duration = step.flag(name).next().map(unit::duration).transpose()?;
        let nanos = duration.unwrap_or_default().as_nanos();
        i64::try_from(nanos).map_err(|_| format!("--{name} is too long"))
    };
    let retries = step.flag("retries").next().unwrap_or("0").parse::<u32>();
    let test = match command {
        None => vec!["NONE".to_owned()],
        Some(Command::Shell(line)) if line.is_empty() => return Err("CMD needs a command".into()),
        Some(Command::Shell(line)) => vec!["CMD-SHELL".to_owned(), line.clone()],
        Some(Command::Exec(words)) => [&["CMD".to_owned()], words.as_slice()].concat(),
    };
    Ok(ImageHealth {
        test,
        interval: nanos("interval")?,
        timeout: nanos("timeout")?,
        start_period: nanos("start-period")?,
        start_interval: nanos("start-interval")?,
        retries: retries.map_err(|_| "--retries is not a number")?.into(),
    })
}

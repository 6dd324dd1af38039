//! Templates in the language of Go's text/template: what `--format` shows, and what a task's spec, secrets and configs
//! say of the task. Pure.
//!
//! A template is read once and run for each object. What is not understood is told with its place. Named
//! templates (`define`, `template`, `block`) are left out: one text is one template.

mod check;
mod functions;
mod lex;
mod number;
mod parse;
mod printf;
mod run;
#[cfg(test)]
mod tests;

use std::fmt;

use serde_json::Value;

/// Where an object has its labels by their names, if its `Labels` are one string. `.Label "NAME"` looks here first.
pub const LABEL: &str = "Label";

/// Work that filling one object may take, in bytes that are copied: a template that managers run for users must end.
pub const WORK: usize = 64 << 20;

/// A template that was read.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    text: String,
    dialect: Dialect,
    nodes: Vec<parse::Node>,
}

/// What a template is for: it decides which functions there are, and how its text is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// `--format`. `\\t` and `\\n` between actions are a tab and a line end; a label that is not there is shown so.
    Format,
    /// A field of a spec. `join` takes what stands between first, and a label must be there: both as in Docker's
    /// swarm mode.
    Spec,
    /// A secret or config: as [`Dialect::Spec`], with `env`, `secret` and `config` besides.
    File,
}

/// Answers `env`, `secret` and `config`: gets the function and what is asked for.
pub type Ask<'a> = &'a dyn Fn(&str, &str) -> Result<String, String>;

/// What is wrong with a template, and where.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateError {
    /// From 1.
    pub line: usize,
    /// In characters, from 1.
    pub column: usize,
    /// What is wrong and what would be right.
    pub message: String,
}

impl TemplateError {
    /// The position alone, for a template that may hold a credential: the message can quote a part of it.
    #[must_use]
    pub fn redacted(self) -> Self {
        let message = "invalid template (details are hidden because they may quote a credential)";
        Self {
            message: message.to_owned(),
            ..self
        }
    }
}

impl fmt::Display for TemplateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "template:{}:{}: {}",
            self.line, self.column, self.message
        )
    }
}

impl std::error::Error for TemplateError {}

/// What is wrong at a byte of the text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fault {
    at: usize,
    message: String,
}

impl Fault {
    fn new(at: usize, message: impl Into<String>) -> Self {
        Self {
            at,
            message: message.into(),
        }
    }

    fn placed(self, text: &str) -> TemplateError {
        let before = text.get(..self.at).unwrap_or(text);
        let line_begin = before.rfind('\n').map_or(0, |end| end + 1);
        TemplateError {
            line: before.matches('\n').count() + 1,
            column: before[line_begin..].chars().count() + 1,
            message: self.message,
        }
    }
}

impl Template {
    /// Reads a template of `--format`.
    ///
    /// # Errors
    /// Says what is not understood, and where.
    pub fn read(text: &str) -> Result<Self, TemplateError> {
        Self::read_as(Dialect::Format, text)
    }

    /// Reads a template.
    ///
    /// # Errors
    /// Says what is not understood, and where.
    pub fn read_as(dialect: Dialect, text: &str) -> Result<Self, TemplateError> {
        let tokens = lex::tokens(text, dialect).map_err(|fault| fault.placed(text))?;
        let nodes = parse::nodes(tokens, dialect).map_err(|fault| fault.placed(text))?;
        Ok(Self {
            text: text.to_owned(),
            dialect,
            nodes,
        })
    }

    /// As it was written.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Looks for fields that an object shaped like `sample` does not have, also where this object would not lead.
    ///
    /// # Errors
    /// Names the first, with its place and what is near it.
    pub fn check(&self, sample: &Value) -> Result<(), TemplateError> {
        check::fields(&self.nodes, sample).map_err(|fault| fault.placed(&self.text))
    }

    /// What the template makes of `dot`.
    ///
    /// # Errors
    /// Says which field or function does not fit, and where.
    pub fn run(&self, dot: &Value) -> Result<String, TemplateError> {
        self.run_within(dot, &mut { WORK })
    }

    /// As [`Template::run`], within what is left of the work for several.
    ///
    /// # Errors
    /// As there.
    pub fn run_within(&self, dot: &Value, left: &mut usize) -> Result<String, TemplateError> {
        let ask: Ask<'_> = &|name, _| Err(functions::unknown(name, self.dialect));
        run::run(&self.nodes, dot, self.dialect, ask, left)
            .map_err(|fault| fault.placed(&self.text))
    }

    /// What the template makes of `dot`, with somebody who answers `env`, `secret` and `config`.
    ///
    /// # Errors
    /// Says which field or function does not fit, and where.
    pub fn run_with(&self, dot: &Value, ask: Ask<'_>) -> Result<String, TemplateError> {
        run::run(&self.nodes, dot, self.dialect, ask, &mut { WORK })
            .map_err(|fault| fault.placed(&self.text))
    }
}

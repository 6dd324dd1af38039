//! Templates in the syntax of Go's text/template, used for `--format` and for task placeholders in specs, secrets and
//! configs. Pure.
//!
//! A template is parsed once and run for each object. Errors include the line and column. Named templates (`define`,
//! `template`, `block`) are not supported: one text is one template.

mod check;
mod functions;
mod lex;
mod number;
mod parse;
mod printf;
mod run;
#[cfg(test)]
mod tests;
mod value;

use std::fmt;

pub(crate) use parse::MAX_DEPTH;
use serde_json::Value;

/// The key of an object's label map, if its `Labels` field is a single string. `.Label "NAME"` looks here first.
pub const LABEL: &str = "Label";

/// Budget for rendering one object, in bytes copied. Managers run user-supplied templates, so these must terminate.
pub const RENDER_BUDGET: usize = 64 << 20;

/// A parsed template.
#[derive(Clone, Debug, PartialEq)]
pub struct Template {
    text: String,
    dialect: Dialect,
    nodes: Vec<parse::Node>,
}

/// Where a template is used. Determines the available functions and how the text is parsed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// `--format`. Tab and newline escapes between actions are expanded; a missing label is not an error.
    Format,
    /// A field of a spec. As in Docker's swarm mode, `join` takes the separator first and a missing label is an error.
    Spec,
    /// A secret or config: like [`Dialect::Spec`], plus `env`, `secret` and `config`.
    File,
}

/// Resolves `env`, `secret` and `config`. Receives the function name and its argument.
pub type LookupFn<'a> = &'a dyn Fn(&str, &str) -> Result<String, String>;

/// An error in a template, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TemplateError {
    /// Starting at 1.
    pub line: usize,
    /// In characters, starting at 1.
    pub column: usize,
    /// What is wrong and what was expected.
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

/// An error at a byte offset of the template text.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OffsetError {
    at: usize,
    message: String,
}

impl OffsetError {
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
    /// Parses a `--format` template.
    ///
    /// # Errors
    /// Fails on a syntax error, with its position.
    pub fn read(text: &str) -> Result<Self, TemplateError> {
        Self::read_as(Dialect::Format, text)
    }

    /// Parses a template.
    ///
    /// # Errors
    /// Fails on a syntax error, with its position.
    pub fn read_as(dialect: Dialect, text: &str) -> Result<Self, TemplateError> {
        let tokens = lex::tokens(text, dialect).map_err(|fault| fault.placed(text))?;
        let nodes = parse::nodes(tokens, dialect).map_err(|fault| fault.placed(text))?;
        Ok(Self {
            text: text.to_owned(),
            dialect,
            nodes,
        })
    }

    /// Returns the source text.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Checks for fields that an object shaped like `sample` does not have, even in branches that `sample` would not
    /// take.
    ///
    /// # Errors
    /// Reports the first unknown field, with its position and similar names.
    pub fn check(&self, sample: &Value) -> Result<(), TemplateError> {
        check::fields(&self.nodes, sample).map_err(|fault| fault.placed(&self.text))
    }

    /// Renders the template for `dot`.
    ///
    /// # Errors
    /// Reports the invalid field or function call, with its position.
    pub fn run(&self, dot: &Value) -> Result<String, TemplateError> {
        self.run_within(dot, &mut { RENDER_BUDGET })
    }

    /// Like [`Template::run`], but draws on the budget `left`, shared by several runs.
    ///
    /// # Errors
    /// See [`Template::run`].
    pub fn run_within(&self, dot: &Value, left: &mut usize) -> Result<String, TemplateError> {
        let lookup: LookupFn<'_> = &|name, _| Err(functions::unknown(name, self.dialect));
        run::run(&self.nodes, dot, self.dialect, lookup, left)
            .map_err(|fault| fault.placed(&self.text))
    }

    /// Renders the template for `dot`; `lookup` resolves `env`, `secret` and `config`.
    ///
    /// # Errors
    /// Reports the invalid field or function call, with its position.
    pub fn run_with(&self, dot: &Value, lookup: LookupFn<'_>) -> Result<String, TemplateError> {
        run::run(&self.nodes, dot, self.dialect, lookup, &mut {
            RENDER_BUDGET
        })
        .map_err(|fault| fault.placed(&self.text))
    }
}

/// Whether a template may print the slot, which `.Task.Slot` and `.Task.Name` hold. It does not if each of its actions is
/// one plain field other than those, or reads a secret, a config or a variable.
pub fn may_name_slot(text: &str) -> bool {
    text.split("{{").skip(1).any(|rest| {
        let action = rest.split("}}").next().unwrap_or_default();
        let action = action.trim_matches(|it: char| it == '-' || it.is_whitespace());
        let plain = |it: &str| it.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
        let calls = [
            "secret \"",
            "config \"",
            "env \"",
            "index .Service.Labels \"",
        ];
        let argument = calls
            .iter()
            .find_map(|it| action.strip_prefix(it)?.strip_suffix('"'));
        let fields = [".Service.", ".Node.", ".Task.ID"];
        let field = fields.iter().any(|it| action.starts_with(it));
        !(argument.is_some_and(plain) || field && plain(action))
    })
}

//! Reads the environment files of a stack, such as `.env` and `env_file`. Pure.
//!
//! [`env_file`] has their syntax. This module interpolates the values, and warns where Compose and `docker stack` differ.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::env_file;
use skep_proto::text::without_bom;

use super::budget::{Budget, VALUE};
use super::interpolate::{Findings, substitute};
use crate::stack::desired::Blank;
use crate::stack::location::{ComposeError, SourceLocation};

/// Further warnings about environment files would not be read.
const MAX_WARNINGS: usize = 100;
/// The number of variables that one warning names.
const MAX_NAMED: usize = 10;

type Variables = Vec<(String, String)>;

/// An environment file, and the variables that it can refer to.
pub struct EnvFile<'a> {
    /// Its name in messages.
    pub file: &'a str,
    /// Variables that take precedence over the file's own in references.
    pub known: &'a BTreeMap<String, String>,
    /// The `environment` of its service, which comes next.
    pub service: &'a BTreeMap<String, String>,
    /// The variables of the files before it.
    pub earlier: &'a BTreeMap<String, String>,
    /// The project's budget.
    pub budget: &'a Budget,
    /// Receives the values that lack an unset variable.
    pub(in crate::stack) blanks: &'a RefCell<Vec<Blank>>,
}

impl EnvFile<'_> {
    /// Parses a file that only Compose reads.
    ///
    /// # Errors
    /// Fails with the file, line and cause.
    pub fn dotenv(
        &self,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Variables, ComposeError> {
        self.compose(&self.with_line_feeds(text, warnings), warnings)
    }

    /// Parses a service's `env_file` as Compose does, or literally if only `docker stack` accepts it. Warns where the
    /// two differ.
    ///
    /// # Errors
    /// Fails with the file, line and cause.
    pub fn env_file(
        &self,
        text: &str,
        warnings: &mut Vec<String>,
    ) -> Result<Variables, ComposeError> {
        let text = self.with_line_feeds(text, warnings);
        let mut notes = Vec::new();
        let found = match (self.compose(&text, &mut notes), self.literal(&text)) {
            (Ok(own), Ok(literal)) => {
                notes.extend(self.difference(&own, &literal));
                own
            }
            // A required variable is asked for on purpose, and only Compose knows that.
            (Err(error), Ok(literal))
                if !text
                    .lines()
                    .nth(error.at.line.saturating_sub(1))
                    .is_some_and(requires) =>
            {
                notes = vec![format!(
                    "{}: Compose refuses this line, so the whole file is read literally, as docker stack does",
                    error.at
                )];
                literal
            }
            (own, _) => own?,
        };
        notes.into_iter().for_each(|note| warn(warnings, note));
        Ok(found)
    }

    /// Parses a file without quoting or interpolation.
    ///
    /// # Errors
    /// Fails with the file, line and cause.
    pub fn raw(&self, text: &str, warnings: &mut Vec<String>) -> Result<Variables, ComposeError> {
        self.literal(&self.with_line_feeds(text, warnings))
    }

    fn at(&self, line: usize) -> SourceLocation {
        SourceLocation {
            file: self.file.into(),
            line,
            column: 1,
        }
    }

    /// Docker takes a lone CR as part of a value, so it reads a file with such line ends as one variable.
    fn with_line_feeds<'t>(&self, text: &'t str, warnings: &mut Vec<String>) -> Cow<'t, str> {
        let text = without_bom(text);
        let Some(stray) = text.lines().position(|line| line.trim_end().contains('\r')) else {
            return text.into();
        };
        let at = self.at(stray + 1);
        if text.trim_end().contains('\n') {
            warn(
                warnings,
                format!(
                    "{at}: a carriage return inside the line does not end it; end lines with LF or CRLF"
                ),
            );
            return text.into();
        }
        warn(
            warnings,
            format!(
                "{at}: lines end with a carriage return alone; Docker would read them as one line"
            ),
        );
        text.replace('\r', "\n").into()
    }

    fn difference(&self, own: &Variables, literal: &Variables) -> Option<String> {
        let [own, literal] = [own, literal].map(|all| -> BTreeMap<_, _> {
            all.iter().map(|(name, value)| (name, value)).collect()
        });
        let names = own.keys().chain(literal.keys());
        let differing: BTreeSet<&str> = names
            .filter(|name| own.get(*name) != literal.get(*name))
            .map(|name| name.as_str())
            .collect();
        // The names that docker stack finds inside a quoted value of several lines are parts of that value.
        let named = differing
            .iter()
            .copied()
            .filter(|name| own.contains_key(&(*name).to_owned()));
        let named: Vec<&str> = named.take(MAX_NAMED).collect();
        let which = match (named.join(", "), differing.len() - named.len()) {
            (_, 0) if named.is_empty() => return None,
            (_, more) if named.is_empty() => format!("{more} variables"),
            (names, 0) => names,
            (names, more) => format!("{names} and {more} more"),
        };
        Some(format!(
            "{}: quotes, comments, \"$\" and \":\" are processed as in Compose, but docker stack takes each line literally, \
             which differs for {which}; for that reading, write env_file: [{{path: FILE, format: raw}}]",
            self.file
        ))
    }

    fn literal(&self, text: &str) -> Result<Variables, ComposeError> {
        let mut found = Vec::new();
        for statement in env_file::literal(text) {
            let known = || self.known.get(statement.name).map(String::as_str);
            let value = statement.value.or_else(known);
            let at = self.at(statement.line);
            let name = statement.name.trim_end();
            if name.is_empty() || name.contains([' ', '\t']) {
                return Err(ComposeError::new(&at, env_file::invalid_name(name)));
            }
            self.budget
                .charge(&at, VALUE + name.len() + value.map_or(0, str::len))?;
            found.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        }
        Ok(found)
    }

    fn compose(&self, text: &str, warnings: &mut Vec<String>) -> Result<Variables, ComposeError> {
        self.budget
            .charge(&SourceLocation::whole(self.file), text.len())?;
        let mut found = Vec::new();
        let mut own = BTreeMap::<String, String>::new();
        for statement in env_file::compose(text) {
            let statement = statement
                .map_err(|error| ComposeError::new(&self.at(error.line), error.to_string()))?;
            let at = self.at(statement.line);
            let name = statement.name;
            let value = match statement.value {
                None => self.known.get(name).cloned(),
                Some(value) => {
                    if let Some(warning) = value.warning {
                        warn(warnings, format!("{at}: {name}: {warning}"));
                    }
                    Some(match value.template {
                        Some(template) => {
                            self.interpolated(name, &template, &own, &at, warnings)?
                        }
                        None => value.text,
                    })
                }
            };
            if let Some(value) = value {
                self.budget.charge(&at, VALUE + value.len())?;
                own.insert(name.to_owned(), value.clone());
                found.push((name.to_owned(), value));
            }
        }
        Ok(found)
    }

    fn interpolated(
        &self,
        key: &str,
        text: &str,
        own: &BTreeMap<String, String>,
        at: &SourceLocation,
        warnings: &mut Vec<String>,
    ) -> Result<String, ComposeError> {
        let scopes = [self.known, self.service, own, self.earlier];
        let lookup = |name: &str| {
            scopes
                .iter()
                .find_map(|source| source.get(name))
                .map(String::as_str)
        };
        let mut findings = Findings::default();
        let value = substitute(text, &lookup, &mut findings, self.budget, at)?;
        self.blanks
            .borrow_mut()
            .extend(findings.missing.first().map(|variable| Blank {
                at: at.clone(),
                variable: variable.clone(),
                key: key.to_owned(),
                text: value.clone(),
            }));
        for name in findings.missing {
            warn(
                warnings,
                format!(
                    "{at}: variable {name} is not set; ${name} is replaced by an empty string; if it is not a variable, put \
                 the value in single quotes"
                ),
            );
        }
        findings
            .differences
            .into_iter()
            .for_each(|warning| warn(warnings, warning));
        Ok(value)
    }
}

/// Several services may use the same file.
fn warn(warnings: &mut Vec<String>, text: String) {
    if warnings.len() < MAX_WARNINGS && !warnings.contains(&text) {
        warnings.push(text);
    }
}

/// Whether a line has `${NAME?` or `${NAME:?`.
fn requires(line: &str) -> bool {
    line.split("${").skip(1).any(|text| {
        let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        rest.len() < text.len() && rest.trim_prefix(':').starts_with('?')
    })
}

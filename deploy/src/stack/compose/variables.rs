//! Parses environment files such as `.env` and `env_file`. Pure.
//!
//! In Compose's syntax, a line is `NAME=VALUE`, optionally prefixed with `export`. Single-quoted values are literal;
//! double-quoted values may contain escapes; double-quoted and unquoted values are interpolated. `#` starts a comment.
//! `docker stack` takes everything after the first `=` literally.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use skep_proto::text::without_bom;

use super::budget::{Budget, VALUE};
use super::interpolate::{Findings, substitute};
use crate::stack::location::{ComposeError, SourceLocation};

/// Further warnings about environment files would not be read.
const MAX_WARNINGS: usize = 100;
/// The number of variables that one warning names.
const MAX_NAMED: usize = 10;

type Variables = Vec<(String, String)>;

/// Parses variables from `text`. A name without a value takes it from `known`, or is skipped. A reference to an unset
/// variable adds to `warnings`, since it may be a dollar sign in a password.
///
/// # Errors
/// Fails with the file, line and cause.
pub fn parse_variables(
    file: &str,
    text: &str,
    known: &BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> Result<Variables, ComposeError> {
    let source = EnvFile {
        file,
        known,
        earlier: &BTreeMap::new(),
        budget: &Budget::default(),
    };
    source.dotenv(text, warnings)
}

/// An environment file, and the variables that it can refer to.
pub struct EnvFile<'a> {
    /// Its name in messages.
    pub file: &'a str,
    /// Variables that take precedence over the file's own in references.
    pub known: &'a BTreeMap<String, String>,
    /// The variables of the files before it.
    pub earlier: &'a BTreeMap<String, String>,
    /// The project's budget.
    pub budget: &'a Budget,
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
        for (number, line) in (1..).zip(text.lines()) {
            let line = line.strip_suffix('\r').unwrap_or(line).trim_start();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let (name, value) = match line.split_once('=') {
                Some((name, value)) => (name, Some(value)),
                None => (line, self.known.get(line).map(String::as_str)),
            };
            let (at, name) = (self.at(number), name.trim_end());
            if name.is_empty() || name.contains([' ', '\t']) {
                return Err(bad_name(&at, name));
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
        let (mut found, mut own) = (Vec::new(), BTreeMap::<String, String>::new());
        let mut lines = (1..).zip(text.lines());
        let mut remainder = None;
        while let Some((number, line)) = remainder.take().or_else(|| lines.next()) {
            let line = without_bom(line).trim_start();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let at = self.at(number);
            let exported = line
                .strip_prefix("export")
                .filter(|it| it.starts_with([' ', '\t']));
            let (name, rest) = split(exported.map_or(line, str::trim_start));
            if !good_name(name) {
                return Err(bad_name(&at, name));
            }
            let value = match rest {
                None => self.known.get(name).cloned(),
                Some(rest) => {
                    let written = written(rest, number, &mut lines)
                        .map_err(|it| ComposeError::new(&at, it))?;
                    remainder = written.remainder;
                    if let Some(difference) = written.difference {
                        warn(warnings, format!("{at}: {name}: {difference}"));
                    }
                    Some(match written.literal {
                        true => written.text,
                        false => self.interpolated(&written.text, &own, &at, warnings)?,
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
        text: &str,
        own: &BTreeMap<String, String>,
        at: &SourceLocation,
        warnings: &mut Vec<String>,
    ) -> Result<String, ComposeError> {
        let scopes = [self.known, own, self.earlier];
        let lookup = |name: &str| {
            scopes
                .iter()
                .find_map(|it| it.get(name))
                .map(String::as_str)
        };
        let mut findings = Findings::default();
        let value = substitute(text, &lookup, &mut findings, self.budget, at)?;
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
            .for_each(|it| warn(warnings, it));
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
    line.split("${").skip(1).any(|it| {
        let rest = it.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        rest.len() < it.len() && rest.strip_prefix(':').unwrap_or(rest).starts_with('?')
    })
}

fn bad_name(at: &SourceLocation, name: &str) -> ComposeError {
    ComposeError::new(
        at,
        format!("\"{name}\" is not a valid variable name; write NAME=VALUE"),
    )
}

fn split(line: &str) -> (&str, Option<&str>) {
    match line.split_once(['=', ':']) {
        Some((name, rest)) => (name.trim_end(), Some(rest)),
        None => (line.trim_end(), None),
    }
}

fn good_name(name: &str) -> bool {
    let good = |c: char| c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
    !name.is_empty() && name.chars().all(good)
}

/// A value without its quotes and comment.
#[derive(Default)]
struct Written<'t> {
    text: String,
    /// It is not interpolated.
    literal: bool,
    /// What follows the closing quote, which is the next statement, with its line number.
    remainder: Option<(usize, &'t str)>,
    /// What may surprise its author.
    difference: Option<&'static str>,
}

/// Reads the value that starts with `rest` on line `number`. A quoted one may go on in `lines`.
fn written<'t>(
    rest: &'t str,
    mut number: usize,
    lines: &mut dyn Iterator<Item = (usize, &'t str)>,
) -> Result<Written<'t>, String> {
    let trimmed = rest.trim_start();
    let Some(quote @ ('"' | '\'')) = trimmed.chars().next() else {
        let text = rest.split(" #").next().unwrap_or(rest).trim().to_owned();
        let comment = text.is_empty() && !trimmed.is_empty();
        return Ok(Written {
            text,
            difference: comment
                .then_some("the value is empty; Compose would take the comment as the value"),
            ..Written::default()
        });
    };
    let (mut text, mut line) = (String::new(), trimmed.get(1..).unwrap_or_default());
    let after = loop {
        if let Some((inside, after)) = closing(line, quote) {
            text.push_str(inside);
            break after;
        }
        text.extend([line, "\n"]);
        (number, line) = lines
            .next()
            .ok_or_else(|| format!("a value begins with {quote} and never ends"))?;
    };
    let (literal, more) = (quote == '\'', !ends_statement(after));
    let (text, differs) = match literal {
        true => (
            text.replace("\\'", "'"),
            text.ends_with('\\') && !text.ends_with("\\\\"),
        ),
        false => unescape(&text),
    };
    Ok(Written {
        text,
        literal,
        remainder: more.then_some((number, after)),
        difference: match more {
            true => Some("the text after the closing quote is not part of the value"),
            false => differs.then_some("Compose reads a backslash in this value differently"),
        },
    })
}

fn ends_statement(text: &str) -> bool {
    text.trim().is_empty() || text.trim_start().starts_with('#')
}

/// Splits a line at the closing quote. `'C:\'` at the end of a line is complete.
fn closing(text: &str, quote: char) -> Option<(&str, &str)> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        if c == quote {
            let (inside, after) = (text.get(..at)?, text.get(at + 1..)?);
            if !escaped || (quote == '\'' && ends_statement(after) && !after.contains(quote)) {
                return Some((inside, after));
            }
        }
        escaped = c == '\\' && !escaped;
    }
    None
}

/// Resolves the escapes of a double-quoted value; `\$` is a literal dollar sign. Also returns whether Compose, which
/// knows more control characters, gives another result.
fn unescape(text: &str) -> (String, bool) {
    let (mut out, mut differs) = (String::with_capacity(text.len()), false);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        let next = chars.next();
        differs |= matches!(next, Some('a' | 'b' | 'f' | 'v' | '0' | '\''));
        match next {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('$') => out.push_str("$$"),
            Some(c @ ('"' | '\\' | '\'')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    (out, differs)
}

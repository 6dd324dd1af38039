//! Parses environment files such as `.env` and `env_file`. Pure.
//!
//! A line is `NAME=VALUE`, optionally prefixed with `export`. Single-quoted values are literal; double-quoted values
//! may contain escapes; double-quoted and unquoted values are interpolated. `#` starts a comment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::budget::{Budget, VALUE};
use super::interpolate::{Missing, substitute};
use crate::stack::location::{ComposeError, SourceLocation};

/// Further warnings about variables that are not set would not be read.
const MAX_WARNINGS: usize = 100;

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
) -> Result<Vec<(String, String)>, ComposeError> {
    parse_within(&Budget::default(), file, text, known, warnings)
}

/// As [`parse_variables`], charged to the budget of a project.
pub fn parse_within(
    budget: &Budget,
    file: &str,
    text: &str,
    known: &BTreeMap<String, String>,
    warnings: &mut Vec<String>,
) -> Result<Vec<(String, String)>, ComposeError> {
    let copied = known.iter().map(|(name, value)| name.len() + value.len());
    budget.charge(
        &SourceLocation::whole(file),
        text.len() + copied.sum::<usize>(),
    )?;
    // Several services may use the same file.
    let mut warned: BTreeSet<String> = warnings.iter().cloned().collect();
    let file: Arc<str> = file.into();
    let mut found: Vec<(String, String)> = Vec::new();
    let mut names = known.clone();
    let mut lines = text.lines().enumerate();
    while let Some((number, line)) = lines.next() {
        let at = SourceLocation {
            file: file.clone(),
            line: number + 1,
            column: 1,
        };
        let line = line.trim_start_matches('\u{feff}').trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").map_or(line, str::trim_start);
        let (name, rest) = split(line);
        if !good_name(name) {
            return Err(ComposeError::new(
                &at,
                format!("\"{name}\" is not a valid variable name; write NAME=VALUE"),
            ));
        }
        let value = match rest {
            None => known.get(name).cloned(),
            Some(rest) => {
                let mut missing = Missing::default();
                let more = || lines.next().map(|(_, line)| line.to_owned());
                let value = value(rest, more, &names, &at, &mut missing, budget)?;
                for text in missing.0.iter().map(|name| warning(&at, name)) {
                    if warned.len() < MAX_WARNINGS && warned.insert(text.clone()) {
                        warnings.push(text);
                    }
                }
                Some(value)
            }
        };
        if let Some(value) = value {
            budget.charge(&at, VALUE + value.len())?;
            names
                .entry(name.to_owned())
                .or_insert_with(|| value.clone());
            found.push((name.to_owned(), value));
        }
    }
    Ok(found)
}

fn warning(at: &SourceLocation, name: &str) -> String {
    format!(
        "{at}: variable {name} is not set; ${name} is replaced by an empty string; if it is not a variable, put \
         the value in single quotes"
    )
}

/// Parses `NAME=VALUE` lines literally, without quoting or interpolation.
///
/// # Errors
/// Fails with the file, line and cause.
pub fn parse_raw(
    budget: &Budget,
    file: &str,
    text: &str,
) -> Result<Vec<(String, String)>, ComposeError> {
    budget.charge(
        &SourceLocation::whole(file),
        text.len() + VALUE * text.lines().count(),
    )?;
    let mut found = Vec::new();
    for (number, line) in text.lines().enumerate() {
        if line.trim().is_empty() || line.trim_start().starts_with('#') {
            continue;
        }
        let (name, value) = line.split_once('=').unwrap_or((line, ""));
        if !good_name(name.trim()) {
            let at = SourceLocation {
                file: file.into(),
                line: number + 1,
                column: 1,
            };
            return Err(ComposeError::new(
                &at,
                format!("\"{name}\" is not a valid variable name; write NAME=VALUE"),
            ));
        }
        found.push((name.trim().to_owned(), value.to_owned()));
    }
    Ok(found)
}

fn split(line: &str) -> (&str, Option<&str>) {
    match line.find(['=', ':']) {
        Some(at) => {
            let (name, rest) = line.split_at(at);
            (name.trim_end(), Some(rest.get(1..).unwrap_or_default()))
        }
        None => (line.trim_end(), None),
    }
}

fn good_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-' | '[' | ']');
    !name.is_empty() && name.chars().all(good) && !name.starts_with(|c: char| c.is_ascii_digit())
}

fn value(
    rest: &str,
    mut more: impl FnMut() -> Option<String>,
    known: &BTreeMap<String, String>,
    at: &SourceLocation,
    missing: &mut Missing,
    budget: &Budget,
) -> Result<String, ComposeError> {
    let trimmed = rest.trim_start();
    let Some(quote @ ('"' | '\'')) = trimmed.chars().next() else {
        return substitute(plain(rest), known, missing, budget, at);
    };
    let mut text = trimmed.get(1..).unwrap_or_default().to_owned();
    let mut line_start = 0;
    let end = loop {
        if let Some(end) = closing(text.get(line_start..).unwrap_or_default(), quote) {
            break line_start + end;
        }
        let Some(next) = more() else {
            return Err(ComposeError::new(
                at,
                format!("a value begins with {quote} and never ends"),
            ));
        };
        text.push('\n');
        line_start = text.len();
        text.push_str(&next);
    };
    let behind = text.get(end + 1..).unwrap_or_default().trim();
    if !behind.is_empty() && !behind.starts_with('#') {
        return Err(ComposeError::new(
            at,
            format!("unexpected \"{behind}\" after the closing {quote}"),
        ));
    }
    let inner = text.get(..end).unwrap_or_default();
    if quote == '\'' {
        return Ok(inner.to_owned());
    }
    substitute(&unescape(inner), known, missing, budget, at)
}

/// An unquoted value ends at ` #` or at the end of the line.
fn plain(rest: &str) -> &str {
    if rest.trim_start().starts_with('#') && rest.starts_with(char::is_whitespace) {
        return "";
    }
    let end = rest.find(" #").or_else(|| rest.find("\t#"));
    rest.get(..end.unwrap_or(rest.len())).unwrap_or(rest).trim()
}

fn closing(text: &str, quote: char) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' if quote == '"' => escaped = true,
            c if c == quote => return Some(at),
            _ => {}
        }
    }
    None
}

/// Resolves the escapes of a double-quoted value; `\$` is a literal dollar sign.
fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c != '\\' {
            out.push(c);
            continue;
        }
        match chars.next() {
            Some('n') => out.push('\n'),
            Some('r') => out.push('\r'),
            Some('t') => out.push('\t'),
            Some('$') => out.push_str("$$"),
            Some(c @ ('"' | '\\' | '\'')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    out
}

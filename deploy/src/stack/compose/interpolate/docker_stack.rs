//! Interpolation as `docker stack` does it, to tell where that differs. Pure.
//!
//! An operand ends at the first `}` and is not interpolated. It needs no braces, so `$TAG-alpine` has a default. The
//! operator is the first of `:-`, `-`, `:?` and `?` that occurs anywhere, so a hyphen in the message of `${A:?no-value}`
//! makes it a default. An error counts only if no valid variable follows it.

use super::Lookup;

const OPERATORS: [&str; 4] = [":-", "-", ":?", "?"];

/// An interpolated text.
pub struct Reading<'t> {
    /// The text, in parts.
    pub parts: Vec<&'t str>,
    /// Something invalid was left out.
    pub dropped: bool,
}

/// Returns the interpolated text, or `None` if `docker stack` refuses it.
pub fn substitute<'a: 't, 't>(mut text: &'t str, known: Lookup<'a>) -> Option<Reading<'t>> {
    let (mut parts, mut failed, mut dropped) = (Vec::new(), false, false);
    // Searching for the closing brace anew after each `${` would take quadratic time.
    let mut unclosed = false;
    while let Some((before, after)) = text.split_once('$') {
        parts.push(before);
        if let Some(rest) = after.strip_prefix('$') {
            parts.push("$");
            text = rest;
            continue;
        }
        let found = match after.strip_prefix('{') {
            Some(_) if unclosed => None,
            Some(inside) => expression(inside).and_then(|(body, rest)| {
                unclosed = rest.is_empty();
                Some((body, rest.strip_prefix('}')?))
            }),
            None => expression(after),
        };
        let value = found.and_then(|(body, _)| evaluate(body, known));
        failed = value.is_none();
        dropped |= failed;
        parts.extend(value);
        text = found.map_or(after, |(_, rest)| rest);
    }
    parts.push(text);
    (!failed).then_some(Reading { parts, dropped })
}

/// Compares without joining, since the parts may stand for far more text than `whole`.
pub fn joins_to(parts: &[&str], whole: &str) -> bool {
    parts
        .iter()
        .try_fold(whole, |rest, part| rest.strip_prefix(part))
        == Some("")
}

/// Splits off a name with its operator and operand.
fn expression(text: &str) -> Option<(&str, &str)> {
    if !text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return None;
    }
    let rest = text.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
    let rest = match OPERATORS.iter().any(|operator| rest.starts_with(operator)) {
        true => rest.trim_start_matches(|c| c != '}'),
        false => rest,
    };
    text.split_at_checked(text.len() - rest.len())
}

fn evaluate<'a: 't, 't>(expression: &'t str, known: Lookup<'a>) -> Option<&'t str> {
    let split = OPERATORS
        .iter()
        .find_map(|operator| Some((operator, expression.split_once(operator)?)));
    let Some((operator, (name, operand))) = split else {
        return Some(known(expression).unwrap_or_default());
    };
    let value = known(name).filter(|value| !(operator.starts_with(':') && value.is_empty()));
    value.or(operator.ends_with('-').then_some(operand))
}

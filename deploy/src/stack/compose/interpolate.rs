//! Variable interpolation: `$NAME`, and `${NAME}` with its operators, which may be nested. Pure.

use std::collections::{BTreeMap, BTreeSet};

use skep_proto::limits::VARIABLE_DEPTH;

use super::budget::Budget;
use super::tree::{Node, Value};
use crate::stack::location::{ComposeError, SourceLocation};

/// Names of variables that had no value and no default.
#[derive(Default, Debug)]
pub struct Missing(pub BTreeSet<String>);

/// Interpolates variables in all values below `node`; keys are unchanged.
///
/// # Errors
/// Fails on invalid syntax, or if a required variable has no value.
pub fn interpolate(
    node: &mut Node,
    known: &BTreeMap<String, String>,
    missing: &mut Missing,
    budget: &Budget,
) -> Result<(), ComposeError> {
    match &mut node.value {
        Value::Null => Ok(()),
        Value::Text { text, .. } => {
            if text.contains('$') {
                *text = substitute(text, known, missing, budget, &node.at)?;
            }
            Ok(())
        }
        Value::List(list) => list
            .iter_mut()
            .try_for_each(|node| interpolate(node, known, missing, budget)),
        Value::Map(map) => map
            .values_mut()
            .try_for_each(|entry| interpolate(&mut entry.node, known, missing, budget)),
    }
}

/// Returns `text` with its variables interpolated.
///
/// # Errors
/// Fails on invalid syntax, or if a required variable has no value.
pub fn substitute(
    text: &str,
    known: &BTreeMap<String, String>,
    missing: &mut Missing,
    budget: &Budget,
    at: &SourceLocation,
) -> Result<String, ComposeError> {
    let mut scan = Scan {
        rest: text,
        whole: text,
        known,
        missing,
        budget,
        at,
    };
    let value = scan.until_end(0)?;
    Ok(value)
}

struct Scan<'a> {
    rest: &'a str,
    whole: &'a str,
    known: &'a BTreeMap<String, String>,
    missing: &'a mut Missing,
    budget: &'a Budget,
    at: &'a SourceLocation,
}

/// The operator after a name in braces.
#[derive(Clone, Copy)]
enum Operator {
    Default,
    Required,
    Alternative,
}

impl Scan<'_> {
    fn wrong(&self, reason: impl Into<String>) -> ComposeError {
        let reason: String = reason.into();
        ComposeError::new(
            self.at,
            format!(
                "\"{}\": {reason}; write $$ for a literal dollar sign",
                self.whole
            ),
        )
    }

    fn take(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.rest = self.rest.get(c.len_utf8()..).unwrap_or_default();
        Some(c)
    }

    fn skip(&mut self, text: &str) -> Option<()> {
        self.rest = self.rest.strip_prefix(text)?;
        Some(())
    }

    fn name(&mut self) -> Option<String> {
        let begins = |c: char| c.is_ascii_alphabetic() || c == '_';
        if !self.rest.starts_with(begins) {
            return None;
        }
        let inner = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let end = self.rest.find(inner).unwrap_or(self.rest.len());
        let (name, rest) = self.rest.split_at(end);
        self.rest = rest;
        Some(name.to_owned())
    }

    /// Interpolates up to the end of the text or, if `depth` is not zero, up to the closing brace.
    fn until_end(&mut self, depth: usize) -> Result<String, ComposeError> {
        if depth > VARIABLE_DEPTH.max {
            return Err(self.wrong(format!(
                "variables are nested too deeply: the limit is {VARIABLE_DEPTH}"
            )));
        }
        let mut out = String::new();
        loop {
            match self.rest.chars().next() {
                None if depth == 0 => return Ok(out),
                None => return Err(self.wrong("\"${\" has no closing \"}\"")),
                Some('}') if depth > 0 => return Ok(out),
                Some('$') => {
                    self.take();
                    out.push_str(&self.variable(depth)?);
                }
                Some(c) => {
                    out.push(c);
                    self.take();
                }
            }
        }
    }

    /// Interpolates the expression after a dollar sign.
    fn variable(&mut self, depth: usize) -> Result<String, ComposeError> {
        if self.skip("$").is_some() {
            return Ok("$".into());
        }
        if self.skip("{").is_some() {
            let value = self.braces(depth)?;
            self.skip("}")
                .ok_or_else(|| self.wrong("\"${\" has no closing \"}\""))?;
            return Ok(value);
        }
        let name = self
            .name()
            .ok_or_else(|| self.wrong("expected a variable name after \"$\""))?;
        self.value_of(&name)
    }

    fn copy_of(&self, name: &str) -> Result<Option<String>, ComposeError> {
        let value = self.known.get(name);
        self.budget.charge(self.at, value.map_or(0, String::len))?;
        Ok(value.cloned())
    }

    fn value_of(&mut self, name: &str) -> Result<String, ComposeError> {
        Ok(self.copy_of(name)?.unwrap_or_else(|| {
            self.missing.0.insert(name.to_owned());
            String::new()
        }))
    }

    fn braces(&mut self, depth: usize) -> Result<String, ComposeError> {
        let name = self
            .name()
            .ok_or_else(|| self.wrong("expected a variable name after \"${\""))?;
        if self.rest.starts_with('}') {
            return self.value_of(&name);
        }
        let counts_empty = self.skip(":").is_some();
        let operator = match self.take() {
            Some('-') => Operator::Default,
            Some('?') => Operator::Required,
            Some('+') => Operator::Alternative,
            None => return Err(self.wrong("\"${\" has no closing \"}\"")),
            _ => {
                return Err(self.wrong(format!(
                    "expected one of :- - :? ? :+ + or a closing brace after {name}"
                )));
            }
        };
        let value = self.copy_of(&name)?;
        let value = value.filter(|value| !(counts_empty && value.is_empty()));
        // An operand that is not used may refer to unset variables.
        let needed = matches!(
            (operator, &value),
            (Operator::Default | Operator::Required, None) | (Operator::Alternative, Some(_))
        );
        let word = self.word(depth, needed.then_some(()))?;
        match (operator, value) {
            (Operator::Default, value) => Ok(value.unwrap_or(word)),
            (Operator::Alternative, value) => Ok(value.map_or_else(String::new, |_| word)),
            (Operator::Required, Some(value)) => Ok(value),
            (Operator::Required, None) => {
                let reason = if word.is_empty() {
                    "it must have a value"
                } else {
                    word.as_str()
                };
                Err(ComposeError::new(
                    self.at,
                    format!("variable {name}: {reason}; set it in the environment or in .env"),
                ))
            }
        }
    }

    fn word(&mut self, depth: usize, needed: Option<()>) -> Result<String, ComposeError> {
        if needed.is_some() {
            return self.until_end(depth + 1);
        }
        let end =
            closing_brace(self.rest).ok_or_else(|| self.wrong("\"${\" has no closing \"}\""))?;
        self.rest = self.rest.get(end..).unwrap_or_default();
        Ok(String::new())
    }
}

/// Returns the offset of the brace that closes the `${` before `text`.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 0usize;
    let mut before = ' ';
    for (at, c) in text.char_indices() {
        match c {
            '{' if before == '$' => open += 1,
            '}' if open == 0 => return Some(at),
            '}' => open -= 1,
            _ => {}
        }
        // An escaped dollar sign (`$$`) does not open an expression.
        before = if c == '$' && before == '$' { ' ' } else { c };
    }
    None
}

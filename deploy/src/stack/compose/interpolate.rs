//! Variable interpolation: `$NAME`, and `${NAME}` with its operators, which may be nested. Pure.

mod docker_stack;
mod typed_keys;

use std::collections::BTreeSet;

use skep_proto::limits::VARIABLE_DEPTH;

use super::budget::Budget;
use super::tree::yaml_integer;
use super::tree::{Node, Value};
use crate::stack::desired::Blank;
use crate::stack::location::{ComposeError, SourceLocation};

/// Returns the value of a variable.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// The variable that holds the stack's name.
pub const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// What interpolation came across.
#[derive(Default, Debug)]
pub struct Findings {
    /// Names of variables that had no value and no default.
    pub missing: BTreeSet<String>,
    /// The values that lack one of them.
    pub(in crate::stack) blanks: Vec<Blank>,
    /// Names of variables that had a value.
    pub used: BTreeSet<String>,
    /// Warnings about values that one of Docker's tools reads differently.
    pub differences: BTreeSet<String>,
    /// Whether the project never sets its name, so that `docker stack` finds [`PROJECT_NAME`] unset.
    pub is_name_implied: bool,
}

/// Interpolates variables in all values below `node`; keys are unchanged.
///
/// # Errors
/// Fails on invalid syntax, or if a required variable has no value.
pub fn interpolate(
    node: &mut Node,
    known: Lookup<'_>,
    findings: &mut Findings,
    budget: &Budget,
) -> Result<(), ComposeError> {
    below(node, &[], known, findings, budget)
}

/// Interpolates the values below `node`, to which the keys in `path` lead.
fn below(
    node: &mut Node,
    path: &[&str],
    known: Lookup<'_>,
    findings: &mut Findings,
    budget: &Budget,
) -> Result<(), ComposeError> {
    match &mut node.value {
        Value::Null => Ok(()),
        Value::Text { text, .. } => {
            if text.contains('$') {
                let unset = if typed_keys::is_typed(path) {
                    UnsetInDefault::Dropped
                } else {
                    UnsetInDefault::Kept
                };
                let elsewhere = std::mem::take(&mut findings.missing);
                *text = value(text, known, findings, budget, &node.at, unset)?;

                let missing = std::mem::replace(&mut findings.missing, elsewhere);
                findings
                    .blanks
                    .extend(missing.first().map(|variable| Blank {
                        at: node.at.clone(),
                        variable: variable.clone(),
                        key: path.last().copied().unwrap_or_default().to_owned(),
                        text: text.clone(),
                    }));
                findings.missing.extend(missing);
            }
            Ok(())
        }
        Value::List(list) => list
            .iter_mut()
            .try_for_each(|node| below(node, path, known, findings, budget)),
        Value::Map(map) => map.iter_mut().try_for_each(|(key, entry)| {
            // A mode from a variable is a string to Compose, and so octal.
            if let Value::Text { text, quoted } = &mut entry.node.value {
                *quoted |= key == "mode" && text.contains('$');
                if !*quoted && matches!(path.last(), Some(&("environment" | "labels" | "args"))) && is_reformatted(text) {
                    findings.differences.insert(format!(
                        "{}: {key} is passed on as written, but Docker would read a number or a Boolean and change its form; \
                         put the value that you want in quotes",
                        entry.node.at
                    ));
                }
            }
            let path = [path, &[key.as_str()]].concat();
            below(&mut entry.node, &path, known, findings, budget)
        }),
    }
}

/// Whether Docker turns an unquoted value into another text, as `022` into `18` and `1.10` into `1.1`.
fn is_reformatted(text: &str) -> bool {
    let decimal = || text.parse::<f64>().ok().filter(|number| number.is_finite());
    let number = yaml_integer(text).map(|number| number.to_string());
    let number = number.or_else(|| decimal().map(|number| number.to_string()));
    number.is_some_and(|number| number != text)
        || matches!(text, "True" | "TRUE" | "False" | "FALSE")
}

/// Interpolates a value of a compose file: as Compose does, or as `docker stack` does if only that accepts it.
fn value(
    text: &str,
    known: Lookup<'_>,
    findings: &mut Findings,
    budget: &Budget,
    at: &SourceLocation,
    unset: UnsetInDefault,
) -> Result<String, ComposeError> {
    // Such a default may name a volume that has data.
    let has_default = |operator| text.contains(&format!("${{{PROJECT_NAME}{operator}"));
    let keeps_default = findings.is_name_implied && (has_default(":-") || has_default("-"));
    if keeps_default {
        findings.differences.insert(format!(
            "{at}: the default of {PROJECT_NAME} is used, as in docker stack; remove the default to get the stack's name"
        ));
    }
    let known = &|name: &str| known(name).filter(|_| !keeps_default || name != PROJECT_NAME);

    let (own, is_malformed) = scan(text, known, findings, budget, at, unset);
    if own.is_err() && !is_malformed {
        return own;
    }
    let (difference, value) = match (own, docker_stack::substitute(text, known)) {
        (Ok(own), Some(other)) if !docker_stack::joins_to(&other.parts, &own) => (
            "variables are interpolated as in Compose; docker stack gives another value",
            own,
        ),
        // It drops an invalid `${` in silence if a valid variable follows.
        (Err(_), Some(other)) if !other.dropped => {
            budget.charge(at, other.parts.iter().map(|part| part.len()).sum())?;
            (
                "Compose refuses this value; it is read as docker stack does, without nested variables",
                other.parts.concat(),
            )
        }
        (own, _) => return own,
    };
    findings.differences.insert(format!("{at}: {difference}"));
    Ok(value)
}

/// Returns `text` with its variables interpolated as Compose does.
///
/// # Errors
/// Fails on invalid syntax, or if a required variable has no value.
pub fn substitute(
    text: &str,
    known: Lookup<'_>,
    findings: &mut Findings,
    budget: &Budget,
    at: &SourceLocation,
) -> Result<String, ComposeError> {
    scan(text, known, findings, budget, at, UnsetInDefault::Dropped).0
}

/// What becomes of a `$name` in a default if that variable is not set.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnsetInDefault {
    /// The default stays as written, as in `docker stack`.
    Kept,
    /// As in Compose. `docker stack` does not interpolate env files, and refuses a dollar sign in a number or a name.
    Dropped,
}

/// Also returns whether an error is one of syntax.
fn scan(
    text: &str,
    known: Lookup<'_>,
    findings: &mut Findings,
    budget: &Budget,
    at: &SourceLocation,
    unset: UnsetInDefault,
) -> (Result<String, ComposeError>, bool) {
    let mut scan = Scan {
        rest: text,
        known,
        findings,
        budget,
        at,
        is_malformed: false,
        unset,
    };
    (scan.until_end(0), scan.is_malformed)
}

struct Scan<'a, 'k> {
    rest: &'a str,
    known: Lookup<'k>,
    findings: &'a mut Findings,
    is_malformed: bool,
    unset: UnsetInDefault,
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

impl<'k> Scan<'_, 'k> {
    fn wrong(&mut self, reason: impl Into<String>) -> ComposeError {
        self.is_malformed = true;
        let reason: String = reason.into();
        ComposeError::new(
            self.at,
            format!("{reason}; write $$ for a literal dollar sign"),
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
            let text = format!("variables are nested too deeply: the limit is {VARIABLE_DEPTH}");
            return Err(ComposeError::new(self.at, text));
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
        match self.name() {
            Some(name) => self.value_of(&name),
            None => Ok("$".into()),
        }
    }

    fn lookup(&mut self, name: &str) -> Result<Option<&'k str>, ComposeError> {
        let value = (self.known)(name);
        if let Some(value) = value {
            self.budget.charge(self.at, value.len())?;
            self.findings.used.insert(name.to_owned());
        }
        Ok(value)
    }

    fn value_of(&mut self, name: &str) -> Result<String, ComposeError> {
        let value = self.lookup(name)?;
        if value.is_none() {
            self.findings.missing.insert(name.to_owned());
        }
        Ok(value.unwrap_or_default().to_owned())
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
        let value = self.lookup(&name)?.map(str::to_owned);
        let value = value.filter(|value| !(counts_empty && value.is_empty()));
        // An operand that is not used may refer to unset variables.
        let needed = matches!(
            (operator, &value),
            (Operator::Default | Operator::Required, None) | (Operator::Alternative, Some(_))
        );
        let operand = closing_brace(self.rest).and_then(|end| self.rest.split_at_checked(end));
        if operand.is_some_and(|(operand, after)| {
            operand.matches('{').count() > operand.matches('}').count()
                && after.matches('}').nth(1).is_some()
        }) {
            let at = self.at;
            self.findings.differences.insert(format!(
                "{at}: the operand of variable {name} ends at its first \"}}\", as in docker stack; Compose pairs the braces"
            ));
        }
        // Only Compose nests variables, so its reading holds for an inner default.
        if let (Operator::Default, Some((default, after))) = (operator, operand)
            && needed
            && depth == 0
            && self.would_lose_text(default)
        {
            self.findings.differences.insert(format!(
                "{}: the default of variable {name} is taken literally, as in docker stack; Compose gives another value",
                self.at
            ));
            self.rest = after;
            return Ok(default.to_owned());
        }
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

    /// Whether Compose would take a part of a default for an unset variable and drop it, as in the hash `$2y$10$abc`.
    fn would_lose_text(&self, default: &str) -> bool {
        if self.unset == UnsetInDefault::Dropped || default.contains("${") {
            return false;
        }
        let is_outside = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let unescaped = default.split("$$");
        let mut names = unescaped
            .flat_map(|part| part.split('$').skip(1))
            .filter_map(|rest| rest.split(is_outside).next());
        names.any(|name| {
            name.starts_with(|c: char| !c.is_ascii_digit()) && (self.known)(name).is_none()
        })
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

//! The values of `ARG` instructions. Pure.

use crate::budget::Budget;
use crate::dockerfile::{Instruction, Kind};
use crate::expand::{Expander, Variables, split};

/// Build arguments that reach `RUN` without being declared, in upper or lower case, and are not part of cache keys.
pub const PROXY_ARGS: [&str; 5] = [
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "FTP_PROXY",
    "NO_PROXY",
    "ALL_PROXY",
];

/// The values that `ARG` instructions take.
#[derive(Clone, Copy)]
pub struct Arguments<'a> {
    /// From `--build-arg`.
    pub given: &'a Variables,
    /// Declared before the first stage.
    pub globals: &'a Variables,
    pub budget: &'a Budget,
}

/// Applies an `ARG` that stands before the first stage.
pub fn declare_globals(
    step: &Instruction,
    given: &Variables,
    globals: &mut Variables,
    budget: &Budget,
) -> Result<(), String> {
    let Kind::Arg(text) = &step.kind else {
        return Ok(());
    };
    // One without a value keeps the value that it has.
    let arguments = Arguments {
        given,
        globals: &Variables::new(),
        budget,
    };
    declare(text, step.escape, arguments, globals)
}

/// Adds the arguments to which an `ARG` gives a value to `variables`.
pub fn declare(
    text: &str,
    escape: char,
    from: Arguments<'_>,
    variables: &mut Variables,
) -> Result<(), String> {
    let budget = from.budget;
    for word in split(text, escape) {
        // Unlike in an `ENV`, a value sees the earlier ones of its line.
        let expander = Expander {
            variables,
            escape,
            budget,
        };
        let pair = word.split_once('=');
        let name = not_empty(expander.word(pair.map_or(&word, |it| it.0))?)?;
        let value = match (from.given.get(&name), pair) {
            (Some(given), _) => Some(given.clone()),
            (None, Some((_, default))) => Some(expander.word(default)?),
            (None, None) => from.globals.get(&name).cloned(),
        };
        budget.charge(value.as_ref().map_or(0, String::len))?;
        variables.extend(value.map(|value| (name, value)));
    }
    Ok(())
}

pub fn not_empty(text: String) -> Result<String, String> {
    match text.is_empty() {
        true => Err("a name or path is empty".to_owned()),
        false => Ok(text),
    }
}

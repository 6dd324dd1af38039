//! Splits arguments into words, removes quotes and substitutes variables, by the rules of Dockerfiles. Pure.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use skep_proto::limits::{DOCKERFILE, VARIABLE_DEPTH};

use crate::budget::Budget;
use crate::pattern::{self, Star};

/// Matching takes up to one step for each pair of a pattern's and a value's bytes. So many steps are charged as a byte.
const STEPS_PER_BYTE: usize = 16;

/// Values by name.
pub type Variables = BTreeMap<String, String>;

/// Splits at white space outside quotes. Quotes and escapes stay in the words.
pub fn split(text: &str, escape: char) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        if c.is_whitespace() && quote.is_none() {
            words.push(std::mem::take(&mut word));
            continue;
        }
        word.push(c);
        match c {
            _ if c == escape && quote != Some('\'') => word.extend(chars.next()),
            _ if quote == Some(c) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(c),
            _ => {}
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Expands the arguments of one instruction.
#[derive(Clone, Copy)]
pub struct Expander<'a> {
    pub variables: &'a Variables,
    pub escape: char,
    pub budget: &'a Budget,
}

impl Expander<'_> {
    /// Removes quotes and escapes, and substitutes variables.
    pub fn word(&self, text: &str) -> Result<String, String> {
        self.lexer(text).until(&[], Mode::Plain).map(|it| it.0)
    }

    /// Substitutes variables in the body of a heredoc, in which quotes are plain text.
    pub fn heredoc(&self, text: &str) -> Result<String, String> {
        self.lexer(text).until(&[], Mode::Heredoc).map(|it| it.0)
    }

    fn lexer<'a>(&'a self, text: &'a str) -> Lexer<'a> {
        Lexer {
            chars: text.chars().peekable(),
            expander: *self,
            depth: 0,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Plain,
    /// Escapes stay, for the pattern to use.
    Pattern,
    DoubleQuoted,
    Heredoc,
}

struct Lexer<'a> {
    chars: Peekable<Chars<'a>>,
    expander: Expander<'a>,
    depth: usize,
}

impl Lexer<'_> {
    /// Expands up to one of `stops`, which it also returns, or to the end if there are none.
    fn until(&mut self, stops: &[char], mode: Mode) -> Result<(String, Option<char>), String> {
        let escape = match mode {
            Mode::Heredoc => '\\',
            _ => self.expander.escape,
        };
        let has_quotes = matches!(mode, Mode::Plain | Mode::Pattern);
        let mut out = String::new();
        while let Some(c) = self.chars.next() {
            match c {
                _ if stops.contains(&c) => return Ok((out, Some(c))),
                '$' => out.push_str(&self.variable()?),
                '"' if has_quotes => out.push_str(&self.until(&['"'], Mode::DoubleQuoted)?.0),
                '\'' if has_quotes => loop {
                    match self.chars.next().ok_or("the closing ' is missing")? {
                        '\'' => break,
                        c => out.push(c),
                    }
                },
                _ if c == escape && has_quotes => {
                    out.extend((mode == Mode::Pattern).then_some('\\'));
                    out.extend(self.chars.next());
                }
                _ if c == escape => {
                    let is_special = |it: &char| *it == '$' || *it == escape || stops.contains(it);
                    out.push(self.chars.next_if(is_special).unwrap_or(c));
                }
                _ => out.push(c),
            }
            if out.len() > DOCKERFILE.max {
                return Err(too_long());
            }
        }
        match stops.first() {
            Some(stop) => Err(format!("the closing {stop} is missing")),
            None => Ok((out, None)),
        }
    }

    fn name(&mut self) -> String {
        let digits = std::iter::from_fn(|| self.chars.next_if(char::is_ascii_digit));
        let digits: String = digits.collect();
        if !digits.is_empty() {
            return digits;
        }
        if let Some(special) = self.chars.next_if(|c| "@*#?-$!".contains(*c)) {
            return special.into();
        }
        std::iter::from_fn(|| self.chars.next_if(|c| c.is_alphanumeric() || *c == '_')).collect()
    }

    /// Expands what follows a dollar sign.
    fn variable(&mut self) -> Result<String, String> {
        let is_braced = self.chars.next_if_eq(&'{').is_some();
        let name = self.name();
        let value = self.expander.variables.get(&name);
        self.expander.budget.charge(value.map_or(0, String::len))?;
        let value = value.cloned();
        match (is_braced, name.is_empty()) {
            (false, true) => return Ok("$".to_owned()),
            (false, false) => return Ok(value.unwrap_or_default()),
            (true, true) => return Err("${ is not followed by a variable name".to_owned()),
            (true, false) => {}
        }
        self.depth += 1;
        if self.depth > VARIABLE_DEPTH.max {
            return Err(VARIABLE_DEPTH.exceeded());
        }
        let expanded = self.modified(&name, value);
        self.depth -= 1;
        expanded
    }

    fn charge_match(&self, pattern: &str, value: &str) -> Result<(), String> {
        self.expander.budget.charge_pattern(pattern)?;
        let steps = pattern.len().saturating_mul(value.len());
        self.expander.budget.charge(steps / STEPS_PER_BYTE)
    }

    /// Expands what follows `${NAME`.
    fn modified(&mut self, name: &str, value: Option<String>) -> Result<String, String> {
        let has_colon = self.chars.next_if_eq(&':').is_some();
        let value = value.filter(|it| !has_colon || !it.is_empty());
        let operator = self.chars.next().ok_or("the closing } is missing")?;
        match (operator, has_colon) {
            ('}', false) => Ok(value.unwrap_or_default()),
            ('-' | '+' | '?', _) => match (operator, value, self.until(&['}'], Mode::Plain)?.0) {
                ('-', None, word) | ('+', Some(_), word) => Ok(word),
                ('?', None, word) if word.is_empty() => Err(format!("{name} has no value")),
                ('?', None, word) => Err(format!("{name}: {word}")),
                (_, value, _) => Ok(value.unwrap_or_default()),
            },
            ('#' | '%', false) => {
                let is_doubled = self.chars.next_if_eq(&operator).is_some();
                let pattern = self.until(&['}'], Mode::Pattern)?.0;
                let value = value.unwrap_or_default();
                self.charge_match(&pattern, &value)?;
                trim(&value, &pattern, operator, is_doubled)
            }
            ('/', false) => {
                let is_doubled = self.chars.next_if_eq(&operator).is_some();
                let (pattern, stop) = self.until(&['}', '/'], Mode::Pattern)?;
                let new = match stop {
                    Some('/') => self.until(&['}'], Mode::Plain)?.0,
                    _ => String::new(),
                };
                let value = value.unwrap_or_default();
                self.charge_match(&pattern, &value)?;
                let regex = pattern::compile("", &pattern, Star::Longest, "")?;
                let count = regex.find_iter(&value).count();
                let count = if is_doubled { count } else { 1 };
                if count.saturating_mul(new.len()) > DOCKERFILE.max {
                    return Err(too_long());
                }
                self.expander.budget.charge(count * new.len())?;
                Ok(regex.replacen(&value, count, regex::NoExpand(&new)).into())
            }
            _ => Err(format!(
                "${{{name}…}} has an unknown modifier; use :-, :+, :?, #, % or /"
            )),
        }
    }
}

fn too_long() -> String {
    format!("an expanded value is over the limit of {DOCKERFILE}")
}

/// Removes the shortest or the longest match of a pattern from the start (`#`) or the end (`%`) of a value.
fn trim(value: &str, pattern: &str, side: char, longest: bool) -> Result<String, String> {
    let (before, star, after) = match (side, longest) {
        ('#', true) => ("^", Star::Longest, "(.*)$"),
        ('#', false) => ("^", Star::Shortest, "(.*)$"),
        (_, true) => ("^(.*?)", Star::Longest, "$"),
        (_, false) => ("^(.*)", Star::Longest, "$"),
    };
    let found = pattern::compile(before, pattern, star, after)?.captures(value);
    let rest = found.and_then(|it| it.get(1));
    Ok(rest.map_or(value, |rest| rest.as_str()).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with<T>(act: impl FnOnce(Expander<'_>) -> T) -> T {
        let variables = [("A", "a b"), ("E", ""), ("P", "x/y/z.tar.gz")];
        let variables = &variables.map(|(k, v)| (k.into(), v.into())).into();
        let escape = '\\';
        let budget = &Budget::default();
        act(Expander {
            variables,
            escape,
            budget,
        })
    }

    #[test]
    fn words_are_expanded() {
        for (text, expected) in [
            ("$A/${A}_$U.", "a b/a b_."),
            (r#"'$A' "$A" \$A "\$A\n\"" $ 5$"#, r#"$A a b $A $A\n" $ 5$"#),
            ("${U:-d}${E:-d}${E-d}${U-$A}", "dda b"),
            ("${A:+s}${E:+s}${E+t}${U+u}${A:?}", "sta b"),
            ("${U:-${E:-'}'}}", "}"),
            ("${P#*/} ${P##*/}", "y/z.tar.gz z.tar.gz"),
            ("${P%.*} ${P%%.*} ${P%q}", "x/y/z.tar x/y/z x/y/z.tar.gz"),
            (
                r"${P/\//-} ${P//\//$} ${A/ }",
                "x-y/z.tar.gz x$y$z.tar.gz ab",
            ),
        ] {
            assert_eq!(with(|it| it.word(text)).as_deref(), Ok(expected), "{text}");
        }
        let body = with(|it| it.heredoc("'$A' \"\\$A\" \\n\n"));
        assert_eq!(body.unwrap(), "'a b' \"$A\" \\n\n");
    }

    #[test]
    fn invalid_words_are_refused() {
        for (text, reason) in [
            ("\"a", "closing \""),
            ("'a", "closing '"),
            ("${A", "closing }"),
            ("${}", "variable name"),
            ("${A:1}", "unknown modifier"),
            ("${E:?set it}", "E: set it"),
            (&"${U:-".repeat(100), "nesting depth"),
            (&"$P".repeat(100_000), "over the limit"),
        ] {
            let error = with(|it| it.word(text)).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }

    #[test]
    fn quotes_and_escapes_keep_a_word_together() {
        let words = split(r#" a="b c"  d=e\ f 'g\' h"#, '\\');
        assert_eq!(words, [r#"a="b c""#, r"d=e\ f", r"'g\'", "h"]);
    }
}

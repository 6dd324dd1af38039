//! The two syntaxes of files of variables. Pure.
//!
//! In Compose's syntax, a line is `NAME=VALUE`, optionally prefixed with `export`. Single-quoted values are literal, and
//! double-quoted values may contain escapes. `#` starts a comment. Docker takes everything after the first `=` literally.

use crate::text::without_bom;

/// One variable of a file.
pub struct Statement<'t, V> {
    /// The line on which it starts, from 1.
    pub line: usize,
    /// The name of the variable.
    pub name: &'t str,
    /// `None` if the name stands alone.
    pub value: Option<V>,
}

/// A value in Compose's syntax, without its quotes and comment.
pub struct Value {
    /// The value for a reader that does not interpolate.
    pub text: String,
    /// The text to interpolate, unless the value is in single quotes.
    pub template: Option<String>,
    /// What may surprise its author.
    pub warning: Option<&'static str>,
}

/// A line that is not in Compose's syntax.
#[derive(Debug, thiserror::Error)]
#[error("{fault}")]
pub struct SyntaxError {
    /// The line, from 1.
    pub line: usize,
    fault: Fault,
}

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error("{0}")]
    Name(String),
    #[error("a value begins with {0} and never ends")]
    OpenQuote(char),
}

/// Says what is wrong with the name of a variable. It does not quote the name, which may be a password or a line of a key.
pub fn invalid_name(name: &str) -> String {
    let is_usual = |letter: &char| letter.is_alphanumeric() || "_.-".contains(*letter);
    match name.chars().find(|letter| !is_usual(letter)) {
        Some(letter) => format!("a variable name cannot contain \"{letter}\"; write NAME=VALUE"),
        None => "the line has no valid variable name; write NAME=VALUE".to_owned(),
    }
}

/// Reads a file in Docker's syntax. The caller checks the names.
pub fn literal(text: &str) -> impl Iterator<Item = Statement<'_, &str>> {
    // Files that were concatenated have a byte order mark each.
    let lines = (1..).zip(text.lines().map(without_bom));
    lines
        .filter(|(_, text)| !ends_statement(text))
        .map(|(line, text)| {
            let text = text.trim_suffix('\r').trim_start();
            let pair = text.split_once('=');
            Statement {
                line,
                name: pair.map_or(text, |(name, _)| name),
                value: pair.map(|(_, value)| value),
            }
        })
}

/// Reads a file in Compose's syntax.
pub fn compose(text: &str) -> impl Iterator<Item = Result<Statement<'_, Value>, SyntaxError>> {
    Parser {
        lines: text.lines(),
        line: 0,
        remainder: None,
    }
}

struct Parser<'t> {
    lines: std::str::Lines<'t>,
    /// The number of the last line that was read.
    line: usize,
    /// What follows a closing quote, which is the next statement.
    remainder: Option<&'t str>,
}

impl<'t> Iterator for Parser<'t> {
    type Item = Result<Statement<'t, Value>, SyntaxError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let text = self.remainder.take().or_else(|| self.next_line())?;
            let text = without_bom(text).trim_start();
            if !ends_statement(text) {
                let line = self.line;
                return Some(
                    self.statement(text)
                        .map_err(|fault| SyntaxError { line, fault }),
                );
            }
        }
    }
}

impl<'t> Parser<'t> {
    fn next_line(&mut self) -> Option<&'t str> {
        self.line += 1;
        self.lines.next()
    }

    fn statement(&mut self, text: &'t str) -> Result<Statement<'t, Value>, Fault> {
        let exported = text
            .strip_prefix("export")
            .filter(|rest| rest.starts_with([' ', '\t']));
        let (name, rest) = split(exported.map_or(text, str::trim_start));
        if !good_name(name) {
            return Err(Fault::Name(invalid_name(name)));
        }

        let line = self.line;
        let value = rest.map(|rest| self.value(rest)).transpose()?;
        Ok(Statement { line, name, value })
    }

    /// Reads the value that starts with `rest`. A quoted one may go on in the next lines.
    fn value(&mut self, rest: &'t str) -> Result<Value, Fault> {
        let mut chars = rest.trim_start().chars();
        let Some(quote @ ('"' | '\'')) = chars.next() else {
            return Ok(Value::unquoted(rest));
        };

        let mut text = String::new();
        let mut line = chars.as_str();
        let after = loop {
            if let Some((inside, after)) = closing(line, quote) {
                text.push_str(inside);
                break after;
            }
            text.extend([line, "\n"]);
            line = self.next_line().ok_or(Fault::OpenQuote(quote))?;
        };

        let mut value = Value::quoted(&text, quote);
        if !ends_statement(after) {
            self.remainder = Some(after);
            value.warning = Some("the text after the closing quote is not part of the value");
        }
        Ok(value)
    }
}

impl Value {
    fn unquoted(rest: &str) -> Self {
        let text = rest.split(" #").next().unwrap_or(rest).trim();
        let is_comment = text.is_empty() && !rest.trim().is_empty();
        Self {
            text: text.to_owned(),
            template: Some(text.to_owned()),
            warning: is_comment
                .then_some("the value is empty; Compose would take the comment as the value"),
        }
    }

    fn quoted(inside: &str, quote: char) -> Self {
        const BACKSLASH: &str = "Compose reads a backslash in this value differently";
        if quote == '\'' {
            let differs = inside.ends_with('\\') && !inside.ends_with("\\\\");
            return Self {
                text: inside.replace("\\'", "'"),
                template: None,
                warning: differs.then_some(BACKSLASH),
            };
        }

        let (text, differs) = unescape(inside, "$");
        let (template, _) = unescape(inside, "$$");
        Self {
            text,
            template: Some(template),
            warning: differs.then_some(BACKSLASH),
        }
    }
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

fn ends_statement(text: &str) -> bool {
    text.trim().is_empty() || text.trim_start().starts_with('#')
}

/// Splits a line at the closing quote. `'C:\'` at the end of a line is complete.
fn closing(text: &str, quote: char) -> Option<(&str, &str)> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        if c == quote {
            let inside = text.get(..at)?;
            let after = text.get(at + 1..)?;
            if !escaped || (quote == '\'' && ends_statement(after) && !after.contains(quote)) {
                return Some((inside, after));
            }
        }
        escaped = c == '\\' && !escaped;
    }
    None
}

/// Resolves the escapes of a double-quoted value; `\$` becomes `dollar`. Also returns whether Compose, which
/// knows more control characters, gives another result.
fn unescape(text: &str, dollar: &str) -> (String, bool) {
    let mut out = String::with_capacity(text.len());
    let mut differs = false;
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
            Some('$') => out.push_str(dollar),
            Some(c @ ('"' | '\\' | '\'')) => out.push(c),
            Some(c) => out.extend(['\\', c]),
            None => out.push('\\'),
        }
    }
    (out, differs)
}

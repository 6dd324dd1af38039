//! The regular expressions of routes, which are compiled once, when a route is parsed. Pure.

use std::sync::Arc;

use regex::{Regex, RegexBuilder};

/// Every manager and every proxy keeps each pattern compiled.
const MAX_PATTERN_BYTES: usize = 1 << 20;

/// Clones share the compiled form.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    pub text: String,
    regex: Arc<Regex>,
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}

#[derive(Debug, thiserror::Error)]
pub(super) enum PatternError {
    #[error("{text:?} is not a regular expression: {cause}")]
    Syntax { text: String, cause: String },
    #[error("the regular expression {0:?} is too large; use fewer counted repetitions")]
    TooLarge(String),
}

impl Pattern {
    pub fn new(text: &str) -> Result<Self, PatternError> {
        let build = |text: &str| {
            RegexBuilder::new(text)
                .size_limit(MAX_PATTERN_BYTES)
                .build()
        };
        let built = match build(text) {
            // With all letters of Unicode, even `\w{1,32}` is too large. Clients encode those letters anyway.
            Err(regex::Error::CompiledTooBig(_)) => build(&pattern_from_go(text)),
            built => built,
        };

        let text = text.to_owned();
        match built {
            Ok(regex) => Ok(Self {
                text,
                regex: Arc::new(regex),
            }),
            Err(regex::Error::Syntax(error)) => {
                let last_line = error.lines().last().unwrap_or_default();
                let cause = last_line.trim_start_matches("error: ").to_owned();
                Err(PatternError::Syntax { text, cause })
            }
            Err(_) => Err(PatternError::TooLarge(text)),
        }
    }

    pub fn regex(&self) -> Regex {
        Regex::clone(&self.regex)
    }
}

/// Translates a regular expression of Go, in which `\w` has only ASCII, and more characters stand for themselves.
pub fn pattern_from_go(pattern: &str) -> String {
    let mut translated = String::new();
    let mut rest = pattern;
    let mut is_in_class = false;
    let mut follows_set = false;

    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_length(rest, is_in_class));
        rest = after;
        let set = ascii_set(token);
        let replacement = match (token, set) {
            (_, Some(set)) if is_in_class => format!("[:{set}:]"),
            (_, Some(set)) => format!("[[:{set}:]]"),
            (r"\<" | r"\>", _) => token.replace('\\', ""),
            ("{", _) => r"\{".to_owned(),
            ("[" | "&" | "~", _) if is_in_class => format!(r"\{token}"),
            ("-", _) if is_in_class && follows_set => r"\-".to_owned(),
            _ => match token.strip_prefix(r"\Q") {
                Some(quoted) => regex::escape(quoted.trim_end_matches(r"\E")),
                None => token.to_owned(),
            },
        };
        translated.push_str(&replacement);
        follows_set = set.is_some();
        is_in_class = token.starts_with('[') || is_in_class && token != "]";
    }
    translated
}

fn ascii_set(token: &str) -> Option<&'static str> {
    Some(match token {
        r"\w" => "word",
        r"\W" => "^word",
        r"\d" => "digit",
        r"\D" => "^digit",
        r"\s" => "space",
        r"\S" => "^space",
        _ => return None,
    })
}

/// The bytes at the start of `text` that belong together.
fn token_length(text: &str, is_in_class: bool) -> usize {
    let through = |end: &str| text.split_inclusive(end).next().unwrap_or(text);
    let characters = |count| text.chars().take(count).map(char::len_utf8).sum();
    let is_repetition = |token: &str| {
        let counts = token
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        counts.is_some_and(|counts| {
            counts
                .bytes()
                .all(|byte| byte.is_ascii_digit() || byte == b',')
        })
    };
    match text.as_bytes() {
        [b'\\', b'Q', ..] => through(r"\E").len(),
        [b'\\', b'p' | b'P' | b'x' | b'u', b'{', ..] => through("}").len(),
        [b'\\', ..] => characters(2),
        [b'[', b':', ..] if is_in_class && text.contains(":]") => through(":]").len(),
        // A bracket at the start of a class does not end it.
        [b'[', b']', ..] if !is_in_class => 2,
        [b'[', b'^', b']', ..] if !is_in_class => 3,
        [b'{', b'0'..=b'9', ..] if is_repetition(through("}")) => through("}").len(),
        _ => characters(1),
    }
}

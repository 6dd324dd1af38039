//! Source locations in files, and errors that refer to them. Pure.

use std::fmt;
use std::sync::Arc;

/// Looks like a space, and comes with text that is copied from a web page.
pub(super) const NO_BREAK_SPACE: char = '\u{a0}';

/// A location in a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SourceLocation {
    /// The file as the user named it.
    pub file: Arc<str>,
    /// Line number, starting at 1; 0 means the whole file.
    pub line: usize,
    /// Column number, starting at 1.
    pub column: usize,
}

impl SourceLocation {
    /// Returns the location of a whole file.
    pub fn whole(file: &str) -> Self {
        Self {
            file: file.into(),
            line: 0,
            column: 0,
        }
    }

    /// Returns the location of the first byte offset that `find` returns for a line of `text`.
    pub(super) fn of_first(
        file: &str,
        text: &str,
        find: fn(&str) -> Option<usize>,
    ) -> Option<Self> {
        text.lines().enumerate().find_map(|(index, line)| {
            let before = line.get(..find(line)?)?;
            Some(Self {
                file: file.into(),
                line: index + 1,
                column: before.chars().count() + 1,
            })
        })
    }
}

impl fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.line == 0 {
            return f.write_str(&self.file);
        }
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

/// An error in a file, such as `compose.yml:3:5: services.web.ports: …`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{at}: {text}")]
pub struct ComposeError {
    /// The location of the error.
    pub at: SourceLocation,
    /// The message: object, cause and next step.
    pub text: String,
}

impl ComposeError {
    /// Creates an error at a location. A no-break space in a value that it quotes is made visible, as the likely cause.
    pub fn new(at: &SourceLocation, text: impl Into<String>) -> Self {
        let mut text: String = text.into();
        if text.contains(NO_BREAK_SPACE) {
            text = text.replace(NO_BREAK_SPACE, "<U+00A0>");
            text.push_str("; U+00A0 is a no-break space: replace it with an ordinary space");
        }
        Self {
            at: at.clone(),
            text,
        }
    }
}

/// Returns `; did you mean "NAME"?` if one of `known` is close to `name`, otherwise an empty string.
pub fn nearest<'a>(name: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let near = known
        .into_iter()
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .min();
    let bound = name.chars().count() / 3 + 1;
    match near {
        Some((distance, known)) if distance <= bound => format!("; did you mean \"{known}\"?"),
        _ => String::new(),
    }
}

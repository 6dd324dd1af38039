//! Source locations in files, and errors that refer to them. Pure.

use std::fmt;
use std::sync::Arc;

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
    /// Creates an error at a location.
    pub fn new(at: &SourceLocation, text: impl Into<String>) -> Self {
        Self {
            at: at.clone(),
            text: text.into(),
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

//! What a project is loaded from: the files to read, and access to them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use crate::stack::location::{ComposeError, SourceLocation};

/// A project's access to files and environment variables. The CLI supplies the real ones, a test its own.
pub struct ProjectEnv<'a> {
    /// Reads a file.
    pub read: &'a dyn Fn(&Path) -> io::Result<Vec<u8>>,
    /// The caller's environment variables.
    pub variables: BTreeMap<String, String>,
    /// The base directory for relative file names.
    pub directory: PathBuf,
}

/// What to load.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The stack's name, in place of `COMPOSE_PROJECT_NAME` and the files' `name`.
    pub stack: Option<String>,
    /// Compose files, in place of `COMPOSE_FILE`; the first one's directory is the project directory. `-` is the standard
    /// input.
    pub files: Vec<PathBuf>,
    /// Environment files to use instead of `COMPOSE_ENV_FILES` or `.env`.
    pub env_files: Vec<PathBuf>,
    /// Profiles to enable, in place of `COMPOSE_PROFILES`; `*` enables all.
    pub profiles: BTreeSet<String>,
}

/// Returns the error for a file that cannot be read.
pub(super) fn unreadable(at: &SourceLocation, file: &str, error: &io::Error) -> ComposeError {
    let reason = match error.kind() {
        io::ErrorKind::NotFound => "does not exist".to_owned(),
        _ => format!("cannot be read: {error}"),
    };
    ComposeError::new(at, format!("file {file} {reason}"))
}

pub(super) fn decode(bytes: &[u8], file: &str) -> Result<String, ComposeError> {
    let (text, is_exact) = skep_proto::text::decode_lossy(bytes);
    if is_exact {
        return Ok(text);
    }
    let at = SourceLocation::of_first(file, &text, |line| line.find(char::REPLACEMENT_CHARACTER));
    Err(ComposeError::new(
        &at.unwrap_or_else(|| SourceLocation::whole(file)),
        "the file is not UTF-8, nor UTF-16 with a byte-order mark; save it as UTF-8",
    ))
}

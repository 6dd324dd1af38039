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
    /// Compose files; the first one's directory is the project directory. `-` is the standard input.
    pub files: Vec<PathBuf>,
    /// Environment files to use instead of `.env`.
    pub env_files: Vec<PathBuf>,
    /// Profiles to enable; `*` enables all.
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
    skep_proto::text::decode(bytes).ok_or_else(|| {
        let text = "the file is not UTF-8, nor UTF-16 with a byte-order mark";
        ComposeError::new(&SourceLocation::whole(file), text)
    })
}

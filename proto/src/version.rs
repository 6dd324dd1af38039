//! The version of this program. The binary sets its commit at run time, so that a new commit recompiles no library.

use std::sync::OnceLock;

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The version, a plus sign and the commit.
static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Records the commit that the binary was built from. Only the first call counts.
pub fn set_commit(commit: &str) {
    WITH_COMMIT.get_or_init(|| format!("{VERSION}+{commit}"));
}

/// Returns the version, with the commit as build metadata if it is known: `0.2.0+1a2b3c4d`.
pub fn full() -> &'static str {
    WITH_COMMIT.get().map_or(VERSION, String::as_str)
}

/// Returns the commit, if it is known.
pub fn commit() -> Option<&'static str> {
    full().split_once('+').map(|(_, commit)| commit)
}

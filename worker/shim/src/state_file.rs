//! The state files that tell a later daemon what happened to the container.

use crate::log;
use skep_shim::protocol::{self, Exit, Failure, StateRecord};
use std::io;

/// Returns the exit status of a container whose program never ran.
pub fn never_ran(failure: Failure) -> Exit {
    let code = failure.code;
    Exit {
        code,
        signal: None,
        oom_kills: 0,
        at_ms: now_ms(),
        failure: Some(failure),
    }
}

/// Writes a state file atomically.
pub fn write_state_file(path: &str, note: &StateRecord) -> io::Result<()> {
    let unfinished = format!("{path}.new");
    std::fs::write(&unfinished, protocol::encode_state(note))?;
    std::fs::rename(&unfinished, path)
}

/// Milliseconds since 1970 by the host's clock.
pub fn now_ms() -> u64 {
    u64::try_from(log::since_epoch().as_millis()).unwrap_or(u64::MAX)
}

//! The container's exit status, and the state files that tell a later daemon of it.

use crate::log;
use skep_shim::plan::LaunchPlan;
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

/// Returns how many processes of the container were killed at its memory limit.
pub fn oom_kills(plan: &LaunchPlan) -> u64 {
    let path = plan.groups.oom.as_ref();
    let text = path
        .and_then(|path| std::fs::read_to_string(path).ok())
        .unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count
        .and_then(|count| count.trim().parse().ok())
        .unwrap_or(0)
}

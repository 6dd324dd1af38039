//! A container's exit status and its description. Pure.

use super::exit_file::lost;
use super::paths::Record;
use skep_shim::protocol::{Exit, Failure};
use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// How a container exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The program's exit code, 128 plus the signal that killed it, 125 to 127 if it never ran, or 255 if the exit was
    /// not observed.
    pub code: i32,
    /// The signal that killed it, if any.
    pub signal: Option<i32>,
    /// True if its program was killed at its memory limit, or because the node ran out of memory.
    pub out_of_memory: bool,
    /// The exit time.
    pub at: SystemTime,
    /// A description for the user; `None` for exit code 0.
    pub reason: Option<String>,
}

impl Ended {
    pub(super) fn new(exit: &Exit, memory_limit: Option<u64>) -> Self {
        // The count covers the container's whole life, and a program can outlive a child that was killed. A shell or an init
        // whose child is killed exits with the same code as a killed program.
        let out_of_memory = exit.oom_kills > 0 && exit.code == 128 + libc::SIGKILL;
        let limit = memory_limit.map_or(String::new(), |bytes| format!(" of {bytes} bytes"));
        let reason = match (&exit.failure, exit.signal, exit.code) {
            (Some(Failure { act, errno: 0, .. }), ..) => Some(act.clone()),
            (Some(Failure { act, errno, .. }), ..) => Some(format!(
                "cannot {act}: {}",
                io::Error::from_raw_os_error(*errno)
            )),
            _ if out_of_memory => Some(format!("{}{limit}", skep_proto::task::OUT_OF_MEMORY)),
            (None, Some(signal), _) => Some(format!("killed by signal {signal}")),
            (None, None, 0) => None,
            (None, None, code) => Some(format!("exited with code {code}")),
        };
        let at = UNIX_EPOCH + Duration::from_millis(exit.at_ms);
        Self {
            code: exit.code,
            signal: exit.signal,
            out_of_memory,
            at,
            reason,
        }
    }

    pub(super) fn unknown() -> Self {
        Self::new(&lost("the daemon stopped watching the container"), None)
    }
}

impl Record {
    /// Describes an exit. An update may have changed the memory limit that caused it.
    pub(super) fn ended(&self, exit: &Exit) -> Ended {
        let current = (exit.oom_kills > 0)
            .then(|| self.group.memory_limit())
            .flatten();
        let mut ended = Ended::new(exit, current.or(self.memory_limit));

        // After a reboot, the cgroup is gone, and only the record knows of a limit.
        let is_own_fault = || match current {
            Some(_) => self.group.has_reached_memory_limit(),
            None => self.memory_limit.is_some(),
        };
        if ended.code != 0 && self.group.is_evicted_for_pids() {
            ended.reason =
                Some("killed: its node ran out of process IDs, and it had the most".to_owned());
        } else if ended.code != 0 && self.group.is_evicted()
            || ended.out_of_memory && !is_own_fault()
        {
            ended.out_of_memory = true;
            ended.reason = Some("killed: its node ran out of memory".to_owned());
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_killed_program_is_blamed_on_memory() {
        for (code, signal, reason) in [
            (137, Some(9), "killed: it reached its memory limit"),
            (137, None, "killed: it reached its memory limit"),
            (3, None, "exited with code 3"),
            (143, Some(15), "killed by signal 15"),
        ] {
            let exit = Exit {
                code,
                signal,
                oom_kills: 1,
                at_ms: 0,
                failure: None,
            };
            let ended = Ended::new(&exit, None);
            assert_eq!(ended.reason.as_deref(), Some(reason));
            assert_eq!(ended.out_of_memory, code == 137);
        }
    }
}

//! Finds and stops a container through its control groups, when its record or its supervisor is lost.

use std::time::Duration;

use super::{Cgroups, Group, kernel};
use crate::procfs;

/// From one look whether it has ended to the next.
const POLL: Duration = Duration::from_millis(50);

impl Cgroups {
    /// Removes the cgroups of an otherwise unknown container, if they contain no process.
    pub fn discard(&self, id: &str) {
        self.existing(id).discard();
    }
}

impl Group {
    /// Sends a signal to the container's first process, and waits until all its processes have ended or `grace` is over.
    pub(crate) async fn request_stop(&self, signal: i32, grace: Duration) {
        let Some(first) = self.first_process() else {
            return;
        };
        kernel::send_signal(first, signal);
        // A paused container would not see the signal. If it cannot be resumed, it is killed after the wait.
        let _ = self.set_frozen(false);
        let ended = async {
            while !self.processes().is_empty() {
                tokio::time::sleep(POLL).await;
            }
        };
        let _ = tokio::time::timeout(grace, ended).await;
    }

    /// The process with id 1 in the outermost of the container's PID namespaces or, if it shares one, its oldest.
    fn first_process(&self) -> Option<i32> {
        let all = self.processes();
        let inits = all.iter().filter_map(|pid| {
            let ids = procfs::status(*pid)?.nspid?;
            (*pid > 1 && ids.last() == Some(&1)).then_some((ids.len(), *pid))
        });
        let starts = all
            .iter()
            .filter_map(|pid| Some((procfs::stat(*pid)?.starttime, *pid)));
        let init = inits.min().map(|(_, pid)| pid);
        init.or_else(|| starts.min().map(|(_, pid)| pid))
    }
}

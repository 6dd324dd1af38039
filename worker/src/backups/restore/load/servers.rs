//! Stops the servers in the task that has loaded a dump or run a script. Some write their data only then.
//!
//! An ordinary stop would not do. Its grace period is too short after a large load, and a shell does not pass the signal on.

use std::collections::BTreeMap;
use std::time::Duration;

use procfs_core::process::Status;
use rustix::process::{Pid, Signal, kill_process};
use skep_proto::unit::duration_text;
use skep_runtime::procfs;
use skep_runtime::runtime::Container;
use tokio::time::{sleep, timeout};

use crate::backups::{BackupError, blocking};

/// For the checkpoint after a large load.
const MIN_GRACE: Duration = Duration::from_secs(300);
/// For an init or a shell to exit with the code of its server.
const EXIT_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

struct Process {
    parent: i32,
    /// Otherwise it ignores the stop signal or dies of it, and saves nothing either way.
    handles_stop: bool,
}

impl Process {
    fn new(status: &Status, signal: i32) -> Option<Self> {
        let bit = 1_u64.checked_shl(u32::try_from(signal - 1).ok()?)?;

        // Some servers block it, and have a thread that waits for it.
        let awaits = status.sigblk & bit != 0 && status.threads > 1;
        Some(Self {
            parent: status.ppid,
            handles_stop: awaits || status.sigcgt & bit != 0,
        })
    }
}

/// Returns the topmost processes that handle the stop signal. Each stops its own children.
fn servers(processes: &BTreeMap<i32, Process>) -> Vec<i32> {
    let is_server = |process: &Process| {
        let ancestors = std::iter::successors(processes.get(&process.parent), |child| {
            processes.get(&child.parent)
        });
        process.handles_stop
            && !ancestors
                .take(processes.len())
                .any(|ancestor| ancestor.handles_stop)
    };
    processes
        .iter()
        .filter(|(_, process)| is_server(process))
        .map(|(pid, _)| *pid)
        .collect()
}

fn find_servers(container: &Container) -> Vec<i32> {
    let read = |pid: i32| {
        let process = Process::new(&procfs::status(pid)?, container.stop_signal())?;
        Some((pid, process))
    };
    servers(
        &container
            .group()
            .processes()
            .into_iter()
            .filter_map(read)
            .collect(),
    )
}

/// Fails unless each server has exited by itself, and without an error.
pub(in crate::backups::restore) async fn stop(container: &Container) -> Result<(), BackupError> {
    let unsaved = |reason: String| {
        BackupError::Refused(format!(
            "the service may not have saved the loaded data: {reason}"
        ))
    };
    let signal = container.stop_signal();
    let task = container.clone();
    let servers = blocking(move || Ok(find_servers(&task))).await?;
    for server in &servers {
        if container.pid() == Some(*server) {
            container
                .kill(signal)
                .await
                .map_err(|error| unsaved(error.to_string()))?;
        } else if let Some((pid, signal)) =
            Pid::from_raw(*server).zip(Signal::from_named_raw(signal))
        {
            // It may have exited.
            let _ = kill_process(pid, signal);
        }
    }

    let grace = container.stop_grace().unwrap_or_default().max(MIN_GRACE);
    let exited = timeout(grace, async {
        while container
            .group()
            .processes()
            .iter()
            .any(|pid| servers.contains(pid))
        {
            sleep(POLL_INTERVAL).await;
        }
    });
    exited.await.map_err(|_| {
        unsaved(format!(
            "it has not exited {} after its stop signal; raise its --stop-grace-period, or change its --stop-signal",
            duration_text(grace)
        ))
    })?;

    let ended = if container.group().processes().is_empty() {
        Some(container.wait().await)
    } else if servers.is_empty() {
        None
    } else {
        timeout(EXIT_TIME, container.wait()).await.ok()
    };
    match ended {
        Some(ended) if ended.code != 0 && ended.code != 128 + signal => Err(unsaved(format!(
            "its stop has failed ({}); if it saves nothing when it stops, set --stop-signal SIGKILL",
            ended.reason.unwrap_or_default()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_topmost_processes_that_handle_the_signal_are_stopped() {
        let table = [
            (1, 0, 1, 0x4000, 0x2),
            (2, 1, 1, 0x0, 0x4002),
            (3, 2, 1, 0x0, 0x4000),
            (4, 1, 9, 0x4000, 0x0),
        ];
        let processes = table.map(|(pid, parent, threads, blocked, caught)| {
            let mut status: Status = procfs::read("/proc/self/status").unwrap();
            (status.ppid, status.threads) = (parent, threads);
            (status.sigblk, status.sigcgt) = (blocked, caught);
            (pid, Process::new(&status, 15).unwrap())
        });
        assert_eq!(servers(&processes.into()), [2, 4]);
    }
}

//! Stops the servers in the task that has loaded a dump. Some write their data only then.
//!
//! An ordinary stop would not do. Its grace period is too short after a large load, and a shell does not pass the signal on.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use skep_proto::unit::duration_text;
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
    /// Parses `/proc/PID/status`.
    fn parse(status: &str, signal: i32) -> Option<Self> {
        let field = |name: &str| {
            status
                .lines()
                .find_map(|line| line.strip_prefix(name))
                .map(str::trim)
        };
        let bit = 1_u64.checked_shl(u32::try_from(signal - 1).ok()?)?;
        let has_signal = |name: &str| Some(u64::from_str_radix(field(name)?, 16).ok()? & bit != 0);

        // Some servers block it, and have a thread that waits for it.
        let awaits = has_signal("SigBlk:")? && field("Threads:")? != "1";
        Some(Self {
            parent: field("PPid:")?.parse().ok()?,
            handles_stop: awaits || has_signal("SigCgt:")?,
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
        let status = fs::read(format!("/proc/{pid}/status")).ok()?;
        Some((
            pid,
            Process::parse(&String::from_utf8_lossy(&status), container.stop_signal())?,
        ))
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
pub(super) async fn stop(container: &Container) -> Result<(), BackupError> {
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
            (1, 0, 1, "4000", "2"),
            (2, 1, 1, "0", "4002"),
            (3, 2, 1, "0", "4000"),
            (4, 1, 9, "4000", "0"),
        ];
        let processes = table.map(|(pid, parent, threads, blocked, caught)| {
            let status = format!(
                "PPid:\t{parent}\nThreads:\t{threads}\nSigBlk:\t{blocked}\nSigCgt:\t{caught}\n"
            );
            (pid, Process::parse(&status, 15).unwrap())
        });
        assert_eq!(servers(&processes.into()), [2, 4]);
    }
}

//! Freezes the daemon and the containers of its tasks, as a hypervisor does.
//!
//! Nothing may stay frozen, whichever process dies:
//! - A kernel timer continues the daemon, which then thaws the containers.
//! - A guard process thaws them at the same time, or as soon as the daemon has exited.
//! - If both are killed, the next daemon finds the list of frozen containers on disk.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use nix::sys::signal::{SigEvent, SigevNotify, Signal, raise};
use nix::sys::time::TimeSpec;
use nix::sys::timer::{Expiration, Timer, TimerSetTimeFlags};
use nix::time::ClockId;
use sd_notify::NotifyState;
use skep_runtime::cgroup::Group;

/// The first argument of the guard process. The others are the list's path and the pause in milliseconds.
pub const THAW_SUBCOMMAND: &str = "thaw-after-pause";

/// The list of frozen containers, in the data root.
const LIST: &str = "paused-by-drill.json";
/// The timer repeats, because a daemon that was starved may stop only after its first signal.
const REPEAT: Duration = Duration::from_millis(100);

/// Freezes `groups` and this process for `duration`. Blocks.
pub(super) fn pause(data_root: &Path, groups: &[Group], duration: Duration) -> Result<(), String> {
    let list = list_in(data_root);
    let paused = freeze(&list, groups, duration);
    thaw(&list);
    paused.map_err(|error| format!("cannot pause the node: {error}"))
}

/// Thaws the containers that a previous daemon left frozen.
pub(super) fn recover(data_root: &Path) {
    thaw(&list_in(data_root));
}

fn list_in(data_root: &Path) -> PathBuf {
    data_root.join(LIST)
}

fn freeze(list: &Path, groups: &[Group], duration: Duration) -> io::Result<()> {
    // A container that a user has paused stays so.
    let groups = Vec::from_iter(groups.iter().filter(|group| !group.is_frozen()));
    let _guard = ThawGuard::of(list, &groups, duration)?;

    for group in groups {
        // The cgroup of a container that has just exited is gone.
        if let Err(error) = group.set_frozen(true)
            && !group.processes().is_empty()
        {
            return Err(io::Error::other(error));
        }
    }

    // A hypervisor would also stop the clock of systemd's watchdog.
    let watchdog = sd_notify::watchdog_enabled();
    set_watchdog(watchdog.map(|timeout| timeout + duration));
    let stopped = stop_this_process(duration);
    set_watchdog(watchdog);
    stopped
}

fn set_watchdog(timeout: Option<Duration>) {
    let Some(timeout) = timeout else { return };
    let micros = u32::try_from(timeout.as_micros()).unwrap_or(u32::MAX);
    if let Err(error) = sd_notify::notify(&[NotifyState::WatchdogUsec(micros)]) {
        tracing::warn!(%error, "cannot change the timeout of systemd's watchdog");
    }
}

fn stop_this_process(duration: Duration) -> io::Result<()> {
    let started = Instant::now();
    let event = SigEvent::new(SigevNotify::SigevSignal {
        signal: Signal::SIGCONT,
        si_value: 0,
    });
    let mut timer = Timer::new(ClockId::CLOCK_MONOTONIC, event)?;
    let [first, repeat] = [duration, REPEAT].map(TimeSpec::from_duration);
    timer.set(
        Expiration::IntervalDelayed(first, repeat),
        TimerSetTimeFlags::empty(),
    )?;
    raise(Signal::SIGSTOP)?;

    // The first process of a PID namespace cannot stop itself.
    if started.elapsed() < duration {
        return Err(io::Error::other(
            "the daemon did not stay stopped: it is process 1, or another program continued it",
        ));
    }
    Ok(())
}

/// Thaws the containers in `list`, and removes it. Does nothing if there is none.
fn thaw(list: &Path) {
    let Ok(bytes) = std::fs::read(list) else {
        return;
    };
    let groups: Vec<Group> = serde_json::from_slice(&bytes).unwrap_or_default();
    let mut is_done = true;
    for group in groups.iter().filter(|group| group.is_frozen()) {
        if let Err(error) = group.set_frozen(false) {
            tracing::error!(%error, "cannot thaw a container after a pause drill");
            is_done = false;
        }
    }
    if is_done {
        // The daemon and the guard both get here.
        let _ = std::fs::remove_file(list);
    }
}

/// The guard process. Dropping this closes its input, so that it thaws the containers and exits.
pub(crate) struct ThawGuard(Child);

impl ThawGuard {
    /// Writes `groups` to the file `list`, and starts the process that thaws them after `duration`.
    pub(crate) fn of(list: &Path, groups: &[&Group], duration: Duration) -> io::Result<Self> {
        skep_fs::atomic::replace(list, &serde_json::to_vec(groups)?, 0o600)?;
        let child = Command::new("/proc/self/exe")
            .arg0("skep")
            .arg(THAW_SUBCOMMAND)
            .arg(list)
            .arg(duration.as_millis().to_string())
            .env_clear()
            // A signal to the daemon's process group must not end it.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self(child))
    }
}

impl Drop for ThawGuard {
    fn drop(&mut self) {
        // This closes the input first. The daemon thaws the containers too, so the result does not matter.
        let _ = self.0.wait();
    }
}

/// Runs the guard process of a pause drill, with the arguments after [`THAW_SUBCOMMAND`].
pub fn thaw_main(arguments: &[OsString]) -> ExitCode {
    let [list, millis] = arguments else {
        return ExitCode::FAILURE;
    };
    let Some(millis) = millis.to_str().and_then(|text| text.parse().ok()) else {
        return ExitCode::FAILURE;
    };

    let (open, closed) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        // An error also means that the daemon is gone.
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        drop(open);
    });
    // Either outcome ends the pause.
    let _ = closed.recv_timeout(Duration::from_millis(millis));
    thaw(Path::new(list));
    ExitCode::SUCCESS
}

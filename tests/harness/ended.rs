//! Runs a command with a timeout and captures its output.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};

/// No command of a test takes longer, not beside many others: `service update` alone waits for an update's end.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// What a command ended with.
#[derive(Debug)]
pub struct CommandOutput {
    /// Exit code; -1 when a signal ended it.
    pub code: i32,
    /// Standard output.
    pub out: String,
    /// Standard error output.
    pub err: String,
}

/// Runs a command without input to its end.
///
/// # Errors
/// What it printed, when it did not end within three minutes; then it is killed.
///
/// # Panics
/// When it cannot be started.
pub fn ended(command: &mut Command) -> Result<CommandOutput, CommandOutput> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("a command starts");
    let (out, err) = (child.stdout.take(), child.stderr.take());
    // Each is read to its end on a thread of its own: a full pipe would hold the command.
    let (code, out, err) = thread::scope(|scope| {
        let (out, err) = (scope.spawn(|| read(out)), scope.spawn(|| read(err)));
        let code = code_in_time(&mut child);
        if code.is_none() {
            drop(child.kill());
            drop(child.wait());
        }
        let out = out.join().expect("a reader does not panic");
        let err = err.join().expect("a reader does not panic");
        (code, out, err)
    });
    let output = CommandOutput {
        code: code.unwrap_or(-1),
        out,
        err,
    };
    match code {
        Some(_) => Ok(output),
        None => Err(output),
    }
}

fn code_in_time(child: &mut Child) -> Option<i32> {
    let process = pidfd_open(Pid::from_child(child), PidfdFlags::empty()).expect("a child of ours");
    let timeout = Timespec::try_from(COMMAND_TIMEOUT).expect("a short timeout");
    let mut exit = [PollFd::new(&process, PollFlags::IN)];
    rustix::io::retry_on_intr(|| poll(&mut exit, Some(&timeout))).expect("a pidfd can be polled");
    let status = child.try_wait().expect("a child of ours")?;
    Some(status.code().unwrap_or(-1))
}

fn read(stream: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut stream) = stream {
        drop(stream.read_to_end(&mut bytes));
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

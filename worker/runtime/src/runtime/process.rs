//! Exec processes in a running container.
//!
//! A process belongs to its caller: when its [`Process`] is dropped or the daemon exits, the container's supervisor
//! kills its process group. Only a detached process keeps running.

use super::terminal::Master;
use crate::shim::Connection;
use skep_shim::protocol::{Exit, Reply, Request};
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};

/// How long to wait for output after the process has exited.
const LINGER: Duration = Duration::from_millis(500);
/// Number of signals queued while the supervisor is busy.
const SIGNAL_QUEUE: usize = 16;

/// The description of an exec process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExecPlan {
    /// The program and its arguments.
    pub args: Vec<String>,
    /// `NAME=value`, in addition to the container's; a name without a value unsets the variable.
    pub env: Vec<String>,
    /// Working directory, which must exist; defaults to the container's.
    pub cwd: Option<PathBuf>,
    /// `user`, `user:group`, `uid` or `uid:gid`; the container's if not given.
    pub user: Option<String>,
    /// Its privileges.
    pub privileges: Privileges,
    /// Its standard streams.
    pub streams: Streams,
}

/// The privileges of an exec process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Privileges {
    /// The same as the container's.
    #[default]
    Container,
    /// All capabilities; the container's seccomp filter still applies.
    All,
}

/// The standard streams of an exec process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Streams {
    /// Stdout and stderr; stdin is empty.
    #[default]
    Output,
    /// Stdin, stdout and stderr.
    All,
    /// A terminal.
    Terminal(TerminalSize),
    /// No streams: it runs in the background.
    Detached,
}

/// The size of a terminal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TerminalSize {
    /// Height in lines.
    pub rows: u16,
    /// Width in characters.
    pub columns: u16,
}

/// How an exec process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessExit {
    /// Its exit code, or 128 plus the signal that killed it; 255 if the exit was not observed.
    pub code: i32,
    /// The signal that killed it, if any.
    pub signal: Option<i32>,
}

/// A stream to a process.
pub type Writer = Box<dyn AsyncWrite + Send + Sync + Unpin>;
/// A stream from a process.
pub type Reader = Box<dyn AsyncRead + Send + Sync + Unpin>;

/// A running exec process. Dropping it kills the process, unless it is detached.
pub struct Process {
    /// Its standard input; the terminal if it has one.
    pub input: Option<Writer>,
    /// Its standard output; the terminal if it has one.
    pub output: Option<Reader>,
    /// Its standard error.
    pub errors: Option<Reader>,
    /// The handle for waiting, signalling and resizing.
    pub control: ProcessControl,
}

/// The daemon's ends of a process's stdin, stdout and stderr.
pub(super) type Pipes = (Option<Writer>, Option<Reader>, Option<Reader>);

/// A handle to wait for an exec process, signal it or resize its terminal. Clones share the process.
#[derive(Clone, Debug)]
pub struct ProcessControl {
    pid: i32,
    terminal: Option<Master>,
    signals: mpsc::Sender<i32>,
    ended: watch::Receiver<Option<ProcessExit>>,
}

impl std::fmt::Debug for Process {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let control = &self.control;
        f.debug_struct("Process").field("control", control).finish()
    }
}

impl Process {
    /// Wraps a running process and the connection that started it. Must be called within a Tokio runtime.
    pub(super) fn new(
        (input, output, errors): Pipes,
        (pid, terminal): (i32, Option<Master>),
        connection: Connection,
    ) -> Self {
        let (signals, to_send) = mpsc::channel(SIGNAL_QUEUE);
        let (sender, ended) = watch::channel(None);
        tokio::spawn(keep(connection, to_send, sender));
        let control = ProcessControl {
            pid,
            terminal,
            signals,
            ended,
        };
        Self {
            input,
            output,
            errors,
            control,
        }
    }
}

/// Keeps the connection open while any handle to the process exists.
async fn keep(
    mut connection: Connection,
    mut signals: mpsc::Receiver<i32>,
    sender: watch::Sender<Option<ProcessExit>>,
) {
    let unseen = ProcessExit {
        code: 255,
        signal: None,
    };
    let end = loop {
        tokio::select! {
            reply = connection.receive() => match reply {
                Ok(Reply::Exited(Exit { code, signal, .. })) => break ProcessExit { code, signal },
                // Replies to signal requests.
                Ok(Reply::Done | Reply::Refused(_)) => {}
                Ok(_) | Err(_) => break unseen,
            },
            signal = signals.recv() => match signal {
                Some(signal) => {
                    if connection.send(&Request::Signal(signal)).await.is_err() {
                        break unseen;
                    }
                }
                // All handles were dropped.
                None => return,
            },
        }
    };
    sender.send_replace(Some(end));
}

impl ProcessControl {
    /// Its process id in the daemon's PID namespace.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.pid
    }

    /// Waits until it has exited. Cancel-safe, and may be called again.
    pub async fn wait(&self) -> ProcessExit {
        let mut ended = self.ended.clone();
        let found = ended.wait_for(Option::is_some).await.ok();
        found.and_then(|found| *found).unwrap_or(ProcessExit {
            code: 255,
            signal: None,
        })
    }

    /// Sends it a signal. Does nothing if it has exited.
    pub async fn signal(&self, signal: i32) {
        // The receiver is gone once the process has exited.
        let _ = self.signals.send(signal).await;
    }

    /// Resizes its terminal, if it has one.
    ///
    /// # Errors
    /// Fails if the ioctl fails.
    pub fn resize(&self, size: TerminalSize) -> io::Result<()> {
        let Some(terminal) = &self.terminal else {
            return Ok(());
        };
        let size = rustix::termios::Winsize {
            ws_row: size.rows,
            ws_col: size.columns,
            ws_xpixel: 0,
            ws_ypixel: 0,
        };
        Ok(rustix::termios::tcsetwinsize(terminal.descriptor(), size)?)
    }

    /// Waits until it has exited and its remaining output has had time to arrive.
    pub async fn lingers(&self) {
        self.wait().await;
        tokio::time::sleep(LINGER).await;
    }
}

//! The user's terminal: raw mode while attached to a remote process, restored afterwards.

use std::io::{self, IsTerminal, Read};
use std::os::fd::{AsFd, OwnedFd};

use anyhow::{Context, bail};
use nix::sys::termios::{self, LocalFlags, SetArg, Termios};
use tokio::sync::mpsc;

use crate::output;

/// Maximum number of chunks read but not yet sent.
const READ_AHEAD: usize = 4;
/// Bytes read at a time.
const CHUNK: usize = 16 << 10;

/// Keeps the terminal in raw mode. Dropping it restores the settings, on every exit path.
pub(crate) struct RawMode(Termios);

impl RawMode {
    /// Puts the terminal of the standard input into raw mode.
    ///
    /// # Errors
    /// Fails if the standard input is not a terminal.
    pub(crate) fn begin() -> anyhow::Result<Self> {
        let input = io::stdin();
        if !input.is_terminal() {
            bail!("the standard input is not a terminal; omit --tty (-t)");
        }
        let before =
            termios::tcgetattr(input.as_fd()).context("cannot read the terminal settings")?;
        let mut raw = before.clone();
        termios::cfmakeraw(&mut raw);
        termios::tcsetattr(input.as_fd(), SetArg::TCSADRAIN, &raw)
            .context("cannot put the terminal into raw mode")?;
        Ok(Self(before))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // If the terminal is gone there is nothing to restore.
        let _ = termios::tcsetattr(io::stdin().as_fd(), SetArg::TCSADRAIN, &self.0);
    }
}

/// Keeps terminal echo off until it is dropped.
pub(crate) struct NoEcho(Termios, OwnedFd);

impl NoEcho {
    /// Turns off echo on the terminal of the standard input.
    ///
    /// # Errors
    /// Fails if the standard input is not a terminal.
    pub(crate) fn begin() -> anyhow::Result<Self> {
        Self::on(io::stdin().as_fd().try_clone_to_owned()?)
    }

    pub(crate) fn on(terminal: OwnedFd) -> anyhow::Result<Self> {
        let before = termios::tcgetattr(&terminal).context("cannot turn off terminal echo")?;
        let mut silent = before.clone();
        silent.local_flags.remove(LocalFlags::ECHO);
        termios::tcsetattr(&terminal, SetArg::TCSAFLUSH, &silent)
            .context("cannot turn off terminal echo")?;
        Ok(Self(before, terminal))
    }
}

impl Drop for NoEcho {
    fn drop(&mut self) {
        if termios::tcsetattr(&self.1, SetArg::TCSAFLUSH, &self.0).is_err() {
            output::notice("cannot turn terminal echo back on; run: stty echo");
        }
    }
}

/// Returns a channel with the data of the standard input; it closes at end of file.
///
/// A detached thread does the reading, because a terminal read cannot be cancelled and must not block exit.
pub(crate) fn input() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(READ_AHEAD);
    std::thread::spawn(move || {
        let mut chunk = vec![0; CHUNK];
        loop {
            match io::stdin().read(&mut chunk) {
                Ok(0) => return,
                Ok(count) => {
                    let bytes = chunk.get(..count).unwrap_or_default().to_vec();
                    if sender.blocking_send(bytes).is_err() {
                        return;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    });
    receiver
}

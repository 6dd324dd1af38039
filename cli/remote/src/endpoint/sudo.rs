//! The password of sudo on other machines: asks for it in a terminal, and keeps it until the command ends.
//!
//! It reaches sudo on the standard input of `ssh`, so it is in no command line, environment or file.

use std::fmt;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::sync::Arc;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use crate::output;
use crate::terminal::NoEcho;

/// The exit code of a remote `skep provision` that needs the password: `EX_NOPERM`.
pub const NEEDS_PASSWORD: u8 = 77;
/// Runs a command with the password from standard input. Without `-k`, sudo might not read it.
pub(super) const WITH_PASSWORD: [&str; 5] = ["sudo", "-k", "-S", "-p", ""];
/// The line between the password and the command's own input.
const MARKER: &str = "skep: input";
/// Skips standard input up to the line $0. If sudo has not asked after all, the command still never sees the password.
const SKIP: &str = r#"while read -r line; do [ "$line" = "$0" ] && exec "$@"; done; exit 1"#;
/// The longest line that a terminal delivers.
const MAX_LINE_BYTES: usize = 4096;
const TERMINAL: &str = "/dev/tty";

/// The passwords that have worked, each with its SSH destination; the newest last.
static ACCEPTED: Mutex<Vec<(String, Password)>> = Mutex::new(Vec::new());

/// A remote command cannot go on without the password.
#[derive(Debug)]
pub struct NeedsPassword(pub String);

impl fmt::Display for NeedsPassword {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NeedsPassword {}

/// A password with its line end. `Debug` omits it.
#[derive(Clone)]
pub(super) struct Password(Arc<Zeroizing<Vec<u8>>>);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password((not shown))")
    }
}

impl Password {
    pub(super) fn line(&self) -> &[u8] {
        &self.0
    }

    /// Returns the password that has worked for a destination, or else the last one that has worked for any.
    pub(super) fn known(destination: &str) -> Option<Self> {
        let accepted = ACCEPTED.lock();
        let own = accepted.iter().rfind(|(known, _)| known == destination);
        own.or(accepted.last())
            .map(|(_, password)| password.clone())
    }

    pub(super) fn remember(&self, destination: &str) {
        ACCEPTED.lock().push((destination.to_owned(), self.clone()));
    }

    /// Asks on the terminal, because standard input may carry the command's data.
    pub(super) async fn ask(destination: &str) -> anyhow::Result<Self> {
        let terminal = File::open(TERMINAL).context("cannot open the terminal")?;
        let silent = NoEcho::on(terminal.try_clone()?.into())?;
        output::ask(&format!("Password for sudo on {destination}: "))?;

        // A read from a terminal cannot be cancelled, and must not keep an interrupted command from exiting.
        let (sender, receiver) = oneshot::channel();
        std::thread::spawn(move || drop(sender.send(read_line(terminal))));
        let line = receiver.await?;
        drop(silent);
        output::notice("");

        let line = line.context("cannot read the password")?;
        if !line.ends_with(b"\n") {
            bail!("no password was entered");
        }
        Ok(Self(Arc::new(line)))
    }
}

/// Reads without a buffer, which would keep a copy.
fn read_line(mut terminal: File) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut line = Zeroizing::new(vec![0; MAX_LINE_BYTES]);
    let length = terminal.read(&mut line)?;
    line.truncate(length);
    Ok(line)
}

/// Whether a user can be asked.
pub(super) fn has_terminal() -> bool {
    io::stderr().is_terminal() && File::open(TERMINAL).is_ok()
}

/// How a user who is not root runs commands as root.
#[derive(Clone, Debug)]
pub(super) enum Sudo {
    WithoutPassword,
    With(Password),
}

impl Sudo {
    /// Returns the words that go before a command.
    pub(super) fn prefix(&self) -> Vec<&'static str> {
        match self {
            Self::WithoutPassword => vec!["sudo", "-n"],
            Self::With(_) => [&WITH_PASSWORD[..], &["sh", "-c", SKIP, MARKER]].concat(),
        }
    }

    /// Returns the bytes that go before a command's input.
    pub(super) fn preamble(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new(match self {
            Self::WithoutPassword => Vec::new(),
            Self::With(password) => [password.line(), MARKER.as_bytes(), b"\n"].concat(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_password_that_sudo_has_not_read_never_reaches_the_command() {
        let sudo = Sudo::With(Password(Arc::new(b"it's a \\secret\n".to_vec().into())));
        assert!(!format!("{sudo:?} {:?}", sudo.prefix()).contains("secret"));

        let shell = &sudo.prefix()[WITH_PASSWORD.len()..];
        let mut command = Command::new(shell[0]);
        command.args(&shell[1..]).arg("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let input = [&sudo.preamble()[..], b"data\0\nmore"].concat();
        child.stdin.take().unwrap().write_all(&input).unwrap();
        assert_eq!(child.wait_with_output().unwrap().stdout, b"data\0\nmore");
    }
}

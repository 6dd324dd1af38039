//! Writes the output of a process in a container to the standard streams of this one.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::Context;
use skep_client::RpcError;
use skep_proto::wire;
use skep_proto::wire::exec_output::What as Out;

use crate::output;

/// How long output for a closed pipe is discarded, so that `COMMAND | head` has the exit code of a command that ends.
const CLOSED_GRACE: Duration = Duration::from_secs(1);
/// The exit code that a shell reports for SIGPIPE.
const BROKEN_PIPE: i32 = 141;

/// The output side of a session.
#[derive(Clone)]
pub(crate) struct Printer {
    stdout: bool,
    stderr: bool,
    /// When a write first found its pipe closed.
    closed: Option<Instant>,
}

impl Printer {
    /// Creates a printer that discards the streams that are not set.
    pub(crate) fn new(stdout: bool, stderr: bool) -> Self {
        Self {
            stdout,
            stderr,
            closed: None,
        }
    }

    /// Handles a message from the daemon, and returns an exit code if the session is over.
    pub(crate) fn print(
        &mut self,
        message: Result<Option<wire::ExecOutput>, RpcError>,
    ) -> anyhow::Result<Option<i32>> {
        let message =
            message?.context("the connection to the daemon ended before the command exited")?;
        Ok(match message.what {
            Some(Out::Output(bytes)) if self.stdout => self.write(&mut io::stdout().lock(), &bytes),
            Some(Out::Errors(bytes)) if self.stderr => self.write(&mut io::stderr().lock(), &bytes),
            Some(Out::Exit(exit)) => Some(exit.code),
            Some(Out::Failure(failure)) => anyhow::bail!(failure.reason),
            Some(Out::Output(_) | Out::Errors(_) | Out::Started(_)) | None => None,
        })
    }

    fn write(&mut self, to: &mut dyn Write, bytes: &[u8]) -> Option<i32> {
        let error = to.write_all(bytes).and_then(|()| to.flush()).err()?;
        if error.kind() == io::ErrorKind::BrokenPipe {
            let closed = self.closed.get_or_insert_with(Instant::now);
            return (closed.elapsed() >= CLOSED_GRACE).then_some(BROKEN_PIPE);
        }
        output::notice(&format!("Error: cannot write the output: {error}"));
        Some(1)
    }
}

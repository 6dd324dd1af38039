//! The control protocol of a machine's PID 1: one line of JSON each way over a socket in the lab's run directory, one
//! request per connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The socket's name in the machine's run directory.
pub(crate) const SOCKET: &str = "init.sock";
/// PID 1 responds immediately, but a busy host may not schedule it for a while.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum line length; the longest lines carry error messages.
const MAX_LINE_BYTES: u64 = 16 * 1024;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum InitRequest {
    Status,
    StartDaemon,
    SignalDaemon(i32),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InitResponse {
    /// The daemon's pid in the machine.
    pub(crate) daemon: Option<u32>,
    /// How the daemon last exited.
    pub(crate) last_end: Option<String>,
    /// Why the request failed.
    pub(crate) refused: Option<String>,
}

/// Sends a request to a machine's PID 1.
pub(crate) fn ask(socket: &Path, request: &InitRequest) -> io::Result<InitResponse> {
    let mut stream = UnixStream::connect(socket)?;
    set_timeouts(&stream)?;
    send(&mut stream, request)?;
    receive(&stream)
}

pub(crate) fn set_timeouts(stream: &UnixStream) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))
}

pub(crate) fn send(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line)
}

pub(crate) fn receive<T: for<'a> Deserialize<'a>>(stream: &UnixStream) -> io::Result<T> {
    let mut line = String::new();
    BufReader::new(stream.take(MAX_LINE_BYTES)).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}

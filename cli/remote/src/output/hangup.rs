//! Detects that the standard output has no reader, so that endless commands such as `events` exit with their reader.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the reader of the standard output is gone, as with `| head`.
///
/// A failed write would show this too, but there may be nothing to write for days.
pub(crate) async fn stdout_closed() {
    while !is_closed(&io::stdout()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether a pipe's read end is closed or a terminal has hung up. Always false for a file.
fn is_closed(out: &impl AsFd) -> bool {
    // macOS reports a hangup only if some event is requested.
    let mut watched = [PollFd::new(out, PollFlags::OUT)];
    let looked = poll(&mut watched, Some(&Timespec::default()));
    let gone = PollFlags::ERR | PollFlags::HUP;
    looked.is_ok() && watched.iter().any(|it| it.revents().intersects(gone))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_hangup_is_detected() {
        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        assert!(!is_closed(&writer));
        drop(reader);
        assert!(is_closed(&writer));
    }

    #[test]
    fn a_file_never_hangs_up() {
        assert!(!is_closed(&tempfile::tempfile().expect("a file")));
    }
}

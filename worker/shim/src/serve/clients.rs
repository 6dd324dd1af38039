//! Copies the container's output to its log and to attached clients, and gives clients its input.
//!
//! No client loses output and none blocks the supervisor: while one has not taken what was read, the container's pipes
//! are not read, so the container waits.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use super::{Supervisor, reply_to};
use crate::kernel::wait::{self, Watch};
use crate::kernel::{self, Errno, pass, terminal};
use crate::log::Stream;
use skep_shim::protocol::Reply;

/// Two for each client.
const MAX_SINKS: usize = 64;

/// A non-blocking pipe to a client, for one stream.
struct Sink {
    stream: Stream,
    pipe: std::fs::File,
    unsent: Vec<u8>,
}

impl Sink {
    /// Writes what the pipe accepts. Returns false if the client is gone.
    fn flush(&mut self) -> bool {
        use std::io::{ErrorKind, Write};
        while !self.unsent.is_empty() {
            match self.pipe.write(&self.unsent) {
                Ok(count) => drop(self.unsent.drain(..count)),
                Err(error) => {
                    return matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted);
                }
            }
        }
        true
    }
}

/// The attached clients.
#[derive(Default)]
pub(super) struct Clients(Vec<Sink>);

impl Clients {
    /// Whether a client has yet to take some output.
    pub(super) fn is_behind(&self) -> bool {
        self.0.iter().any(|sink| !sink.unsent.is_empty())
    }

    /// Returns what to poll. A pipe without a reader reports an error whatever is asked.
    pub(super) fn watches(&self) -> impl Iterator<Item = Watch> {
        self.0.iter().map(|sink| Watch {
            fd: sink.pipe.as_raw_fd(),
            events: if sink.unsent.is_empty() {
                0
            } else {
                libc::POLLOUT
            },
            revents: 0,
        })
    }

    /// Handles the result of polling [`Self::watches`].
    pub(super) fn serve(&mut self, polled: &[Watch]) {
        let mut events = polled.iter().map(|watch| watch.revents);
        self.0.retain_mut(|sink| match events.next().unwrap_or(0) {
            0 => true,
            events => events & libc::POLLERR == 0 && sink.flush(),
        });
    }

    fn send(&mut self, stream: Stream, bytes: &[u8]) {
        self.0.retain_mut(|sink| {
            if sink.stream == stream {
                sink.unsent.extend_from_slice(bytes);
            }
            sink.flush()
        });
    }

    /// Waits until every client has taken all output or is gone.
    pub(super) fn finish(mut self) {
        loop {
            self.0.retain(|sink| !sink.unsent.is_empty());
            let mut watches: Vec<Watch> = self.watches().collect();
            if watches.is_empty() || wait::poll(&mut watches, -1).is_err() {
                return;
            }
            self.serve(&watches);
        }
    }
}

impl Supervisor {
    /// Copies once from a pipe; true while there may be more.
    pub(super) fn copy(&mut self, stream: Stream) -> bool {
        let pipe = match stream {
            Stream::Output => &mut self.container.output,
            Stream::Errors => &mut self.container.errors,
        };
        let Some(open) = pipe else { return false };
        match kernel::read(open.as_fd(), &mut self.chunk) {
            Ok(count) if count > 0 => {
                let bytes = self.chunk.get(..count).unwrap_or_default();
                self.container.log.take(stream, bytes);
                self.clients.send(stream, bytes);
                true
            }
            Err(Errno(libc::EAGAIN | libc::EINTR)) => false,
            // At the end a pipe returns zero bytes, and a terminal with no open peer returns an error.
            _ => {
                *pipe = None;
                false
            }
        }
    }

    pub(super) fn is_readable(&self, stream: Stream) -> bool {
        let pipe = match stream {
            Stream::Output => &self.container.output,
            Stream::Errors => &self.container.errors,
        };
        let Some(pipe) = pipe else { return false };
        let mut watches = [wait::watch(pipe.as_fd())];
        wait::poll(&mut watches, 0).is_ok() && watches[0].revents != 0
    }

    fn terminal(&self) -> Option<&OwnedFd> {
        let container = &self.container;
        container
            .output
            .as_ref()
            .filter(|_| container.plan.terminal)
    }

    pub(super) fn attach(&mut self, descriptors: Vec<OwnedFd>) -> Reply {
        let Ok([output, errors, input_to]) = <[OwnedFd; 3]>::try_from(descriptors) else {
            return Reply::Refused("attaching takes three descriptors".into());
        };
        if self.clients.0.len() >= MAX_SINKS {
            return Reply::Refused(format!("{} clients are attached already", MAX_SINKS / 2));
        }
        for (stream, pipe) in [(Stream::Output, output), (Stream::Errors, errors)] {
            self.clients.0.push(Sink {
                stream,
                pipe: pipe.into(),
                unsent: Vec::new(),
            });
        }
        let input = self.terminal().or(self.container.input.as_ref());
        match input.filter(|_| self.container.plan.input) {
            Some(input) => reply_to(pass::send(input_to.as_fd(), input.as_fd())),
            None => Reply::Done,
        }
    }

    pub(super) fn resize(&self, size: (u16, u16)) -> Reply {
        let resize = |master: &OwnedFd| reply_to(terminal::resize(master.as_fd(), size));
        self.terminal().map_or(Reply::Done, resize)
    }
}

//! What the supervisor does once the container's main process has exited.

use super::Supervisor;
use crate::kernel::identity;
use crate::kernel::wait::{self, WaitStatus};
use crate::lease::{self, Lease};
use crate::log::Stream;
use crate::state_file::{never_ran, now_ms, oom_kills, write_state_file};
use crate::{send, sweep};
use skep_shim::protocol::{Exit, Failure, Reply, Stage, StateRecord};
use std::os::fd::AsFd;
use std::process::ExitCode;

/// Maximum number of reads when draining a pipe whose writers should all have exited.
const MAX_DRAIN_READS: usize = 1024;

impl Supervisor {
    /// Reaps the main process, and ends what the kernel has not ended with it.
    pub(super) fn learn_end(&mut self) {
        if self.starting {
            self.learn_start();
        }
        let end = wait::reap(self.container.pidfd.as_fd());
        sweep::kill_remaining(&self.container.plan);
        while let Some(last) = self.execs.last() {
            // It may not have joined the cgroup yet.
            last.kill();
            self.follow(self.execs.len() - 1, (true, false));
        }
        let oom_kills = if self.killed {
            0
        } else {
            oom_kills(&self.container.plan)
        };
        for stream in [Stream::Output, Stream::Errors] {
            for _ in 0..MAX_DRAIN_READS {
                if !self.is_readable(stream) || !self.copy(stream) {
                    break;
                }
            }
        }
        self.container.log.finish();
        let (code, signal) = match end {
            Ok(WaitStatus::Code(code)) => (code, None),
            Ok(WaitStatus::Signal(signal)) => (128 + signal, Some(signal)),
            Err(_) => (255, None),
        };
        let expired = self.lease.as_ref().is_some_and(Lease::has_expired);
        let fenced = (expired && signal == Some(libc::SIGKILL)).then(|| Failure {
            act: lease::EXPIRED.to_owned(),
            errno: 0,
            code,
        });
        self.stage = Stage::Ended(match self.failure.take() {
            Some(failure) => never_ran(failure),
            None => Exit {
                code,
                signal,
                oom_kills,
                at_ms: now_ms(),
                failure: fenced,
            },
        });
    }

    /// Writes the state file, notifies the waiting connections and removes the socket.
    pub(super) fn end(mut self, exit: &Exit) -> ExitCode {
        let noted = write_state_file(self.exit_path(), &StateRecord::Ended(exit.clone()));
        // Once a daemon knows of the exit, it may start another supervisor at the same path.
        let socket = self.container.plan.notes.socket.clone();
        if noted.is_ok() {
            let _ = std::fs::remove_file(&socket);
        }
        let ended = Reply::Ended(exit.clone());
        for connection in &mut self.connections {
            if connection.waits {
                self.delivered |= send(&mut connection.stream, &ended);
            }
        }
        self.connections.retain(|connection| !connection.waits);
        while noted.is_err() && !self.delivered {
            self.linger(&ended);
        }
        if noted.is_err() {
            let _ = std::fs::remove_file(&socket);
        }
        // A slow client must keep neither the daemon's sockets nor a request waiting.
        drop((self.container, self.connections, self.held, self.lease));
        self.clients.finish();
        ExitCode::SUCCESS
    }

    /// Where the exit status is written. A machine that shuts down sends SIGTERM to all processes, so an exit after that
    /// signal says nothing about the program. It goes to the state file that a reboot removes: a daemon finds it only if
    /// the machine went on.
    fn exit_path(&self) -> &str {
        let notes = &self.container.plan.notes;
        let is_watched = self.connections.iter().any(|it| it.waits);
        if identity::was_terminated() && !is_watched {
            &notes.created
        } else {
            &notes.ended
        }
    }

    /// Waits for a daemon to connect and sends it the exit status, since the state file could not be written.
    fn linger(&mut self, ended: &Reply) {
        let mut watches = [wait::watch(self.container.listener.as_fd())];
        if wait::poll(&mut watches, -1).is_err() {
            self.delivered = true;
            return;
        }
        let Ok((mut stream, _)) = self.container.listener.accept() else {
            return;
        };
        if stream.set_nonblocking(false).is_ok() {
            self.delivered = send(&mut stream, ended);
        }
    }
}

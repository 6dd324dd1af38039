//! The supervisor's event loop once the container exists: it polls the pipes, the main process and the connections.
//!
//! It exits once the container has exited and the state file is written or, if that write fails, once a daemon has
//! received the exit status.

mod clients;
mod exit;

use crate::exec_process::{self, ExecProcess};
use crate::kernel;
use crate::kernel::pass;
use crate::kernel::wait::{self, Watch};
use crate::launch::Container;
use crate::lease::Lease;
use crate::log::Stream;
use crate::report::{self, Report};
use crate::{send, sweep, thaw};
use clients::Clients;
use skep_shim::protocol::{
    self, Exec, Failure, FrameError, LATER_REQUEST, LaterRequest, Reply, Request, Stage,
};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::ExitCode;

/// Connections beyond this limit are closed at once. A daemon needs three, plus one per exec process.
const MAX_CONNECTIONS: usize = 32 + exec_process::MAX_EXEC_PROCESSES;
/// Maximum number of received descriptors waiting for their request.
const MAX_DESCRIPTORS: usize = 4;
/// Bytes read from a pipe at a time.
const CHUNK: usize = 64 << 10;

struct Connection {
    /// Unique; never reused.
    number: u64,
    stream: UnixStream,
    unread: Vec<u8>,
    descriptors: Vec<OwnedFd>,
    /// Waits for the container's exit.
    waits: bool,
    /// Waits for the result of its start request.
    starts: bool,
}

struct Supervisor {
    container: Container,
    connections: Vec<Connection>,
    /// The number of the most recent connection.
    last_number: u64,
    execs: Vec<ExecProcess>,
    stage: Stage,
    starting: bool,
    failure: Option<Failure>,
    /// True once a daemon has received the exit status.
    delivered: bool,
    /// True once SIGKILL was sent on request: then the memory limit is not what ended the container.
    killed: bool,
    /// The daemon's descriptors that must outlive it.
    held: Vec<OwnedFd>,
    lease: Option<Lease>,
    /// The pidfds of the processes that would thaw the container.
    watchdogs: Vec<OwnedFd>,
    clients: Clients,
    chunk: Vec<u8>,
}

/// Which polled descriptors are ready, in poll order.
struct Ready {
    listener: bool,
    first_process: bool,
    output: bool,
    errors: bool,
    report: bool,
    connections: Vec<bool>,
    /// For each exec process: whether it has exited, and whether its report is readable.
    execs: Vec<(bool, bool)>,
}

/// Serves requests until the container has exited.
pub fn serve(container: Container, mut first: UnixStream) -> ExitCode {
    let pid = container.pid;
    send(&mut first, &Reply::Created { pid });
    let mut supervisor = Supervisor {
        container,
        connections: Vec::new(),
        last_number: 0,
        execs: Vec::new(),
        stage: Stage::Created { pid },
        starting: false,
        failure: None,
        delivered: false,
        killed: false,
        held: Vec::new(),
        lease: None,
        watchdogs: Vec::new(),
        clients: Clients::default(),
        chunk: vec![0; CHUNK],
    };
    supervisor.add(first);
    loop {
        let Ok(ready) = supervisor.sleep() else {
            return ExitCode::from(4);
        };
        supervisor.act(&ready);
        supervisor.container.log.compress();
        if let Stage::Ended(exit) = &supervisor.stage {
            let exit = exit.clone();
            return supervisor.end(&exit);
        }
    }
}

fn reply_to(done: kernel::Result<()>) -> Reply {
    match done {
        Ok(()) => Reply::Done,
        Err(errno) => Reply::Refused(io::Error::from_raw_os_error(errno.0).to_string()),
    }
}

impl Supervisor {
    fn add(&mut self, stream: UnixStream) {
        if self.connections.len() < MAX_CONNECTIONS && stream.set_nonblocking(true).is_ok() {
            self.last_number += 1;
            self.connections.push(Connection {
                number: self.last_number,
                stream,
                unread: Vec::new(),
                descriptors: Vec::new(),
                waits: false,
                starts: false,
            });
        }
    }

    fn sleep(&mut self) -> kernel::Result<Ready> {
        let container = &self.container;
        let nothing = || Watch {
            fd: -1,
            events: 0,
            revents: 0,
        };
        let maybe = |fd: &Option<OwnedFd>| {
            fd.as_ref()
                .map_or_else(nothing, |fd| wait::watch(fd.as_fd()))
        };
        let report = if self.starting {
            maybe(&container.report)
        } else {
            nothing()
        };
        let behind = self.clients.is_behind();
        let stream = |fd| if behind { nothing() } else { maybe(fd) };
        let mut watches = vec![
            wait::watch(container.listener.as_fd()),
            wait::watch(container.pidfd.as_fd()),
            stream(&container.output),
            stream(&container.errors),
            report,
        ];
        watches.extend(
            self.connections
                .iter()
                .map(|known| wait::watch(known.stream.as_fd())),
        );
        let programs = watches.len();
        watches.extend(self.execs.iter().flat_map(ExecProcess::watches));
        let clients = watches.len();
        watches.extend(self.clients.watches());
        let watchdogs = watches.len();
        watches.extend((self.watchdogs.iter()).map(|pidfd| wait::watch(pidfd.as_fd())));
        wait::poll(
            &mut watches,
            if container.log.is_compressing() {
                0
            } else {
                -1
            },
        )?;
        self.clients.serve(&watches[clients..watchdogs]);
        let mut exits = watches[watchdogs..].iter().map(|watch| watch.revents != 0);
        self.watchdogs.retain(|pidfd| {
            let has_exited = exits.next() == Some(true);
            if has_exited {
                let _ = wait::reap(pidfd.as_fd());
            }
            !has_exited
        });
        let woken = |index: usize| watches.get(index).is_some_and(|watch| watch.revents != 0);
        let execs = (programs..clients).step_by(2);
        Ok(Ready {
            listener: woken(0),
            first_process: woken(1),
            output: woken(2),
            errors: woken(3),
            report: woken(4),
            connections: (5..programs).map(woken).collect(),
            execs: execs.map(|at| (woken(at), woken(at + 1))).collect(),
        })
    }

    fn act(&mut self, ready: &Ready) {
        if ready.report {
            self.learn_start();
        }
        if ready.output {
            self.copy(Stream::Output);
        }
        if ready.errors {
            self.copy(Stream::Errors);
        }
        // Iterate backwards, so that a removal moves no entry that is still to be visited.
        for index in (0..ready.execs.len()).rev() {
            self.follow(index, ready.execs[index]);
        }
        for index in (0..ready.connections.len()).rev() {
            if ready.connections[index] && !self.listen_to(index) {
                let gone = self.connections.swap_remove(index).number;
                let its = |one: &&mut ExecProcess| one.connection == Some(gone);
                self.execs
                    .iter_mut()
                    .filter(its)
                    .for_each(ExecProcess::let_go);
            }
        }
        if ready.listener
            && let Ok((stream, _)) = self.container.listener.accept()
        {
            self.add(stream);
        }
        if ready.first_process {
            self.learn_end();
        }
    }

    /// Reads the child's report on exec; EOF means success.
    fn learn_start(&mut self) {
        let Some(report) = self.container.report.take() else {
            return;
        };
        self.starting = false;
        let mut bytes = [0; report::LENGTH];
        let count = kernel::read(report.as_fd(), &mut bytes).unwrap_or(0);
        let reported = bytes.get(..count).and_then(report::read);
        let reply = if let Some(Report::Fault { act, step, errno }) = reported {
            let failure = report::explain(
                &self.container.plan.steps,
                &self.container.plan.program,
                (act, step, errno),
            );
            self.failure = Some(failure.clone());
            Reply::Failed(failure)
        } else {
            self.stage = Stage::Running {
                pid: self.container.pid,
            };
            Reply::Done
        };
        for connection in self.connections.iter_mut().filter(|known| known.starts) {
            connection.starts = false;
            send(&mut connection.stream, &reply);
        }
    }

    /// Reads from a connection and handles its complete requests. Returns false if it should be closed.
    fn listen_to(&mut self, index: usize) -> bool {
        let Some(connection) = self.connections.get_mut(index) else {
            return true;
        };
        let descriptors = &mut connection.descriptors;
        let read = pass::receive(connection.stream.as_fd(), &mut self.chunk, descriptors);
        connection.descriptors.truncate(MAX_DESCRIPTORS);
        match read {
            Ok(0) => return false,
            Ok(count) => {
                connection
                    .unread
                    .extend_from_slice(self.chunk.get(..count).unwrap_or_default());
            }
            Err(errno) => return matches!(errno.0, libc::EAGAIN | libc::EINTR),
        }
        let mut unread = std::mem::take(&mut connection.unread);
        let mut useful = true;
        while useful {
            let (reply, length) = match protocol::decode::<Request>(&unread) {
                Ok(None) => break,
                Ok(Some((request, length))) => (self.answer(index, &request), length),
                Err(FrameError::Unknown { length }) => (self.answer_later(index, &unread), length),
                Err(FrameError::TooLong(_)) => return false,
            };
            unread.drain(..length.min(unread.len()));
            if let (Some(reply), Some(connection)) = (reply, self.connections.get_mut(index)) {
                useful = send(&mut connection.stream, &reply);
            }
        }
        if let Some(connection) = self.connections.get_mut(index) {
            connection.unread = unread;
        }
        useful
    }

    /// Handles a request. Returns the reply, or `None` if it is sent later.
    fn answer(&mut self, index: usize, request: &Request) -> Option<Reply> {
        match request {
            Request::Create(_) => Some(Reply::Refused("the container already exists".into())),
            Request::State => Some(Reply::State(self.stage.clone())),
            Request::Kill(signal) => Some(reply_to(self.kill(*signal))),
            Request::Wait => {
                self.connections.get_mut(index)?.waits = true;
                None
            }
            Request::Start => self.start(index),
            Request::Exec(exec) => self.begin(index, exec).err().map(Reply::Refused),
            Request::Signal(signal) => Some(self.signal(index, *signal)),
            Request::Lease(until_ms) => Some(reply_to(self.lease(*until_ms))),
            Request::Attach => {
                let passed = std::mem::take(&mut self.connections.get_mut(index)?.descriptors);
                Some(self.attach(passed))
            }
            Request::CloseInput => {
                self.container.input = None;
                Some(Reply::Done)
            }
            Request::Resize(rows, columns) => Some(self.resize((*rows, *columns))),
            Request::Hold => {
                self.held = std::mem::take(&mut self.connections.get_mut(index)?.descriptors);
                Some(Reply::Done)
            }
            Request::Held => {
                let to = self.connections.get_mut(index)?.descriptors.pop()?;
                // The daemon sees from the count whether all arrived.
                let _ = (self.held.iter()).try_for_each(|fd| pass::send(to.as_fd(), fd.as_fd()));
                None
            }
        }
    }

    /// Handles a frame that holds no [`Request`].
    fn answer_later(&mut self, index: usize, frame: &[u8]) -> Option<Reply> {
        let passed = std::mem::take(&mut self.connections.get_mut(index)?.descriptors);
        let request = protocol::decode::<(u32, LaterRequest)>(frame)
            .ok()
            .flatten();
        Some(match (request.map(|(request, _)| request), &passed[..]) {
            (Some((LATER_REQUEST, LaterRequest::Thaw { value, after_ms })), [freezer, pipe]) => {
                let started = thaw::begin(freezer.as_fd(), pipe.as_fd(), &value, after_ms);
                reply_to(started.map(|pidfd| self.watchdogs.push(pidfd)))
            }
            (Some((LATER_REQUEST, LaterRequest::Lease(until_ms))), []) => {
                reply_to(self.lease(until_ms))
            }
            (Some((LATER_REQUEST, LaterRequest::EndLease(until_ms))), []) => {
                reply_to((self.lease.as_mut()).map_or(Ok(()), |lease| lease.end(until_ms)))
            }
            _ => Reply::Refused("this supervisor does not support the request".into()),
        })
    }

    /// Starts an exec process for a connection; the reply is sent once it runs.
    fn begin(&mut self, index: usize, exec: &Exec) -> Result<(), String> {
        if !matches!(self.stage, Stage::Running { .. }) {
            return Err("the container is not running".into());
        }
        let Some(connection) = self.connections.get_mut(index) else {
            return Ok(());
        };
        let (number, descriptors) = (
            connection.number,
            std::mem::take(&mut connection.descriptors),
        );
        if self.execs.iter().any(|one| one.connection == Some(number)) {
            return Err("this connection already has an exec process".into());
        }
        if self.execs.len() >= exec_process::MAX_EXEC_PROCESSES {
            let limit = exec_process::MAX_EXEC_PROCESSES;
            return Err(format!(
                "the container already has the maximum of {limit} exec processes"
            ));
        }
        let spawned = ExecProcess::begin(&self.container, exec, descriptors, number)?;
        self.execs.push(spawned);
        Ok(())
    }

    fn signal(&self, index: usize, signal: i32) -> Reply {
        let number = self.connections.get(index).map(|known| known.number);
        let found = self.execs.iter().find(|one| one.connection == number);
        match found.map(|one| one.signal(signal)) {
            Some(sent) => reply_to(sent),
            None => Reply::Refused("this connection has no exec process".into()),
        }
    }

    /// Handles the start or exit of an exec process and notifies its connection.
    fn follow(&mut self, index: usize, (ended, reported): (bool, bool)) {
        let Some(execs) = self.execs.get_mut(index) else {
            return;
        };
        let mut replies = Vec::new();
        if ended || reported {
            replies.extend(execs.learn_start());
        }
        let connection = execs.connection;
        if ended {
            replies.extend(execs.learn_end());
            self.execs.swap_remove(index);
        }
        let its = |known: &&mut Connection| Some(known.number) == connection;
        if let Some(known) = self.connections.iter_mut().find(its) {
            for reply in replies {
                send(&mut known.stream, &reply);
            }
        }
    }

    fn lease(&mut self, until_ms: u64) -> kernel::Result<()> {
        match &mut self.lease {
            Some(lease) => lease.extend(until_ms),
            none => Lease::begin(&self.container.plan, self.container.pidfd.as_fd(), until_ms)
                .map(|it| *none = Some(it)),
        }
    }

    fn kill(&mut self, signal: i32) -> kernel::Result<()> {
        if signal == libc::SIGKILL {
            self.killed = true;
            return sweep::kill_main(&self.container.plan, self.container.pidfd.as_fd());
        }
        wait::signal(self.container.pidfd.as_fd(), signal)
    }

    fn start(&mut self, index: usize) -> Option<Reply> {
        let Some(start) = self.container.start.take() else {
            return Some(Reply::Refused("the container was already started".into()));
        };
        // If the child has already exited, its exit status reports that.
        let _ = kernel::write(start.as_fd(), b"1");
        self.starting = true;
        self.connections.get_mut(index)?.starts = true;
        None
    }
}

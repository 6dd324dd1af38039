//! Starts exec processes: builds the supervisor request from a plan, and sets up the pipes or the terminal.

use super::launch::candidates;
use super::paths::ProcessDefaults;
use super::process::{ExecPlan, Privileges, Process, Reader, Streams, Writer};
use super::terminal::Master;
use super::{Container, RuntimeError};
use crate::bundle::{RootSource, User};
use crate::mounts::text;
use crate::shim;
use crate::shim::{Connection, ShimError};
use skep_shim::protocol::{Exec, Reply, Request};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;
use tokio::net::unix::pipe;

/// Timeout for starting the process, allowing for an overloaded machine.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The daemon's ends of the process's streams, and the descriptors to pass to the supervisor.
struct StdioEnds {
    input: Option<Writer>,
    output: Option<Reader>,
    errors: Option<Reader>,
    master: Option<tokio::net::UnixStream>,
    given: Vec<OwnedFd>,
}

impl Container {
    /// Runs an exec process in the container.
    ///
    /// # Errors
    /// [`RuntimeError::Exec`] if the container is not running or is paused, or the plan is invalid;
    /// [`RuntimeError::Start`] if the program cannot be run, with Docker's exit code.
    pub async fn exec(&self, plan: &ExecPlan) -> Result<Process, RuntimeError> {
        self.after_pause().await;
        let request = self.request(plan).await?;
        let begun = async {
            let mut connection = Connection::open(&self.place.socket()).await?;
            let ends = ends(plan.streams).map_err(ShimError::Gone)?;
            let given: Vec<BorrowedFd<'_>> = ends.given.iter().map(AsFd::as_fd).collect();
            connection
                .send_with(&Request::Exec(Box::new(request)), &given)
                .await?;
            let reply = connection.receive().await?;
            Ok::<_, ShimError>((connection, ends, reply))
        };
        let begun = tokio::time::timeout(START_TIMEOUT, begun).await;
        let (connection, mut ends, pid) = match begun.unwrap_or(Err(ShimError::Late(START_TIMEOUT)))
        {
            Ok((connection, ends, Reply::Started { pid })) => (connection, ends, pid),
            Ok((_, _, Reply::Failed(failure))) => {
                return Err(RuntimeError::start(self.id(), failure));
            }
            Ok((_, _, Reply::Refused(reason))) => return Err(self.refused(reason)),
            Ok(_) => return Err(self.failed_exec(ShimError::Garbled)),
            Err(ShimError::Gone(_)) if self.ended().is_some() => {
                return Err(self.refused("it has ended".into()));
            }
            Err(source) => return Err(self.failed_exec(source)),
        };
        ends.given.clear();
        let terminal = ends
            .take_terminal()
            .await
            .map_err(|source| self.failed_exec(ShimError::Gone(source)))?;
        let pipes = (ends.input, ends.output, ends.errors);
        Ok(Process::new(pipes, (pid, terminal), connection))
    }

    async fn request(&self, plan: &ExecPlan) -> Result<Exec, RuntimeError> {
        let refused = |reason: &str| self.refused(reason.to_owned());
        if self.ended().is_some() {
            return Err(refused("it has ended"));
        }
        let pid = self.pid().ok_or_else(|| refused("it has ended"))?;
        let Some(base) = self.record.program.clone() else {
            return Err(refused(
                "it was created by an earlier release of skep; replace it first",
            ));
        };
        if plan.args.first().is_none_or(String::is_empty) {
            return Err(refused("no command specified"));
        }
        let (group, user) = (self.record.group.clone(), plan.user.clone());
        let requested = user.clone().unwrap_or_else(|| base.uid.to_string());
        let looked = tokio::task::spawn_blocking(move || {
            let root = RootSource::Directory(format!("/proc/{pid}/root").into());
            let usual = User::find(&root, &base.uid.to_string()).map(|(it, _)| it.groups);
            (
                group.is_frozen(),
                User::find(&root, &requested),
                usual.unwrap_or_default(),
            )
        });
        let (frozen, found, usual) = looked
            .await
            .map_err(|_| refused("the daemon is shutting down"))?;
        if frozen {
            return Err(refused("it is paused; resume it with container unpause"));
        }
        let (mut found, home) = found.map_err(|error| self.refused(error.to_string()))?;
        // The groups that the container has beyond those of its user apply to every user, as in Docker.
        for added in base
            .groups
            .iter()
            .filter(|it| **it != base.gid && !usual.contains(it))
        {
            if !found.groups.contains(added) {
                found.groups.push(*added);
            }
        }
        let own = User {
            uid: base.uid,
            gid: base.gid,
            groups: base.groups.clone(),
        };
        let user = if user.is_some() { found } else { own };
        let env = environment(&base, plan, &home);
        self.words(plan, &base, user, &env)
            .map_err(|error| self.refused(error.to_string()))
    }

    fn words(
        &self,
        plan: &ExecPlan,
        base: &ProcessDefaults,
        user: User,
        env: &[String],
    ) -> Result<Exec, crate::mounts::MountError> {
        let all = |words: &[String]| words.iter().map(text).collect::<Result<Vec<_>, _>>();
        let command = plan.args.first().map(String::as_str).unwrap_or_default();
        Ok(Exec {
            candidates: all(&candidates(command, env))?,
            args: all(&plan.args)?,
            env: all(env)?,
            cwd: text(plan.cwd.as_ref().unwrap_or(&base.cwd))?,
            uid: user.uid,
            gid: user.gid,
            groups: user.groups,
            privileged: plan.privileges == Privileges::All,
            terminal: match plan.streams {
                Streams::Terminal(size) => Some((size.rows, size.columns)),
                _ => None,
            },
            detached: plan.streams == Streams::Detached,
        })
    }

    fn refused(&self, reason: String) -> RuntimeError {
        RuntimeError::Exec {
            id: self.id().to_owned(),
            reason,
        }
    }
}

/// Merges the container's environment with the plan's. The last value of each name wins.
fn environment(base: &ProcessDefaults, plan: &ExecPlan, home: &str) -> Vec<String> {
    let name = |entry: &str| entry.split('=').next().unwrap_or_default().to_owned();
    let mut all = base.env.clone();
    let mut set = |entry: &str| {
        all.retain(|known| name(known) != name(entry));
        if entry.contains('=') {
            all.push(entry.to_owned());
        }
    };
    if matches!(plan.streams, Streams::Terminal(_)) {
        set("TERM=xterm");
    }
    if plan.user.is_some() || !base.env.iter().any(|entry| name(entry) == "HOME") {
        set(&format!("HOME={home}"));
    }
    plan.env.iter().for_each(|entry| set(entry));
    all
}

fn ends(streams: Streams) -> io::Result<StdioEnds> {
    let mut ends = StdioEnds {
        input: None,
        output: None,
        errors: None,
        master: None,
        given: Vec::new(),
    };
    let null = || {
        let flags = rustix::fs::OFlags::RDWR | rustix::fs::OFlags::CLOEXEC;
        rustix::fs::open("/dev/null", flags, rustix::fs::Mode::empty())
    };
    if let Streams::Terminal(_) = streams {
        let (ours, theirs) = tokio::net::UnixStream::pair()?;
        // The child sends the terminal's master on it without blocking.
        ends.given.push(theirs.into_std()?.into());
        ends.master = Some(ours);
        return Ok(ends);
    }
    if streams == Streams::All {
        let (sender, receiver) = stdio_pipe()?;
        ends.input = Some(Box::new(sender));
        ends.given.push(receiver.into_blocking_fd()?);
    } else {
        ends.given.push(null()?);
    }
    for end in [&mut ends.output, &mut ends.errors] {
        if streams == Streams::Detached {
            ends.given.push(null()?);
            continue;
        }
        let (sender, receiver) = stdio_pipe()?;
        *end = Some(Box::new(receiver));
        ends.given.push(sender.into_blocking_fd()?);
    }
    Ok(ends)
}

/// Creates a pipe that any user of the container can open again as /dev/stdin, /dev/stdout or /dev/stderr.
fn stdio_pipe() -> io::Result<(pipe::Sender, pipe::Receiver)> {
    let (sender, receiver) = pipe::pipe()?;
    rustix::fs::fchmod(&sender, rustix::fs::Mode::from_raw_mode(0o666))?;
    Ok((sender, receiver))
}

impl StdioEnds {
    /// Receives the terminal's master, which was sent before the program started.
    async fn take_terminal(&mut self) -> io::Result<Option<Master>> {
        let Some(socket) = self.master.take() else {
            return Ok(None);
        };
        let received = tokio::time::timeout(START_TIMEOUT, shim::receive_descriptor(socket)).await;
        let master = received.unwrap_or(Ok(None))?;
        let master = master.ok_or_else(|| io::Error::other("no terminal was received"))?;
        let master = Master::new(master)?;
        self.input = Some(Box::new(master.clone()));
        self.output = Some(Box::new(master.clone()));
        Ok(Some(master))
    }
}

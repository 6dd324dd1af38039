//! The daemon's handle to one container: sends requests to its supervisor, tracks its exit and removes it.
//!
//! It never restarts a container and never decides that one should stop.

use super::exit_file::{find_exit, interrupted, lost, was_interrupted, write_exit};
use super::paths::{ContainerPaths, Mounted, Record};
use super::{Ended, RuntimeError};
use crate::cgroup::{Group, Stats};
use crate::shim;
use crate::shim::{Connection, ShimError};
use rustix::process::Pid;
use skep_shim::plan::IdMap;
use skep_shim::protocol::{Exit, Reply, Request, Stage};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;

/// Timeout for a simple supervisor request, allowing for an overloaded machine.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the kernel may take to end killed processes and release their cgroups.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Its program has not been started.
    Created,
    /// Its program is running.
    Running,
    /// It has exited.
    Ended(Ended),
}

/// A container handle. Clones refer to the same container.
#[derive(Clone, Debug)]
pub struct Container {
    pub(super) record: Arc<Record>,
    pub(super) place: Arc<ContainerPaths>,
    pid: Option<i32>,
    ended: watch::Receiver<Option<Ended>>,
    /// Counts the starts and the ends of short pauses, so it is odd during one.
    pub(super) pauses: watch::Sender<u64>,
}

/// The background task that waits for a container to exit.
pub(super) struct ExitWatcher {
    pub record: Arc<Record>,
    pub place: Arc<ContainerPaths>,
    pub supervisor: Option<Pid>,
    pub ended: watch::Sender<Option<Ended>>,
}

impl Container {
    /// Creates the handle of a container whose supervisor is on `connection`. Must be called within a Tokio runtime.
    pub(super) fn attach(
        record: Arc<Record>,
        place: Arc<ContainerPaths>,
        (pid, supervisor): (i32, Option<Pid>),
        connection: Connection,
    ) -> Self {
        let (sender, ended) = watch::channel(None);
        let keeper = ExitWatcher {
            record: Arc::clone(&record),
            place: Arc::clone(&place),
            supervisor,
            ended: sender,
        };
        tokio::spawn(keeper.keep(connection));
        Self {
            record,
            place,
            pid: Some(pid),
            ended,
            pauses: watch::Sender::new(0),
        }
    }

    /// Creates the handle of a container that has already exited.
    pub(super) fn past(record: Arc<Record>, place: Arc<ContainerPaths>, ended: Ended) -> Self {
        let (_, ended) = watch::channel(Some(ended));
        Self {
            record,
            place,
            pid: None,
            ended,
            pauses: watch::Sender::new(0),
        }
    }

    /// Its id.
    #[must_use]
    pub fn id(&self) -> &str {
        &self.record.id
    }

    /// Returns the labels set at creation.
    #[must_use]
    pub fn labels(&self) -> &BTreeMap<String, String> {
        &self.record.labels
    }

    /// Returns the stop signal from its bundle.
    #[must_use]
    pub fn stop_signal(&self) -> i32 {
        self.record.stop_signal
    }

    /// How long it has to end after its stop signal; none where an earlier release made it.
    #[must_use]
    pub fn stop_grace(&self) -> Option<Duration> {
        self.record.stop_grace
    }

    /// A directory that it writes to and that was moved or replaced since it was created. Only meaningful while it has not
    /// ended. Blocks shortly.
    #[must_use]
    pub fn moved_directory(&self) -> Option<&Path> {
        let anchors = &self.record.anchors;
        let own = anchors.first().filter(|it| !it.is_at(&self.place.lasting));
        let moved = own.or_else(|| anchors.iter().find(|it| !it.is_at(&it.path)));
        moved.map(|anchor| anchor.path.as_path())
    }

    /// Returns the PID of its init process in the daemon's PID namespace; `None` if it had exited before it was
    /// recovered.
    #[must_use]
    pub fn pid(&self) -> Option<i32> {
        self.pid
    }

    /// Returns the path of its network namespace, valid until it exits.
    #[must_use]
    pub fn network_namespace(&self) -> Option<PathBuf> {
        self.pid
            .map(|pid| PathBuf::from(format!("/proc/{pid}/ns/net")))
    }

    /// Returns the path of its log file; older ones end in `.1`, `.2` and so on.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        let own = self.record.log_path.clone();
        own.unwrap_or_else(|| self.place.log())
    }

    /// Returns the reason if the container has no log.
    #[must_use]
    pub fn keeps_no_log(&self) -> Option<&'static str> {
        self.record.logless.then_some(
            "the container's log driver is none: its output is not kept; enable logging with service update --log-driver local",
        )
    }

    /// Returns its creation time in milliseconds since 1970.
    #[must_use]
    pub fn created_ms(&self) -> u64 {
        self.record.created_ms
    }

    /// Returns its program and arguments; empty if an earlier release created it.
    #[must_use]
    pub fn command(&self) -> &[String] {
        let program = self.record.program.as_ref();
        program.map_or(&[], |program| &program.args)
    }

    /// Returns its program's environment as `NAME=value`, without secrets; empty if an earlier release created it.
    #[must_use]
    pub fn env(&self) -> &[String] {
        let program = self.record.program.as_ref();
        let env = program.map_or(&[][..], |program| &program.env);
        env.split(|it| !it.contains('=')).next().unwrap_or_default()
    }

    /// Returns its program's working directory, user id and group id, if known.
    #[must_use]
    pub fn began_as(&self) -> Option<(&Path, u32, u32)> {
        let program = self.record.program.as_ref()?;
        Some((&program.cwd, program.uid, program.gid))
    }

    /// Returns its mounts other than the standard ones; empty if an earlier release created it.
    #[must_use]
    pub fn mounts(&self) -> &[Mounted] {
        &self.record.mounts
    }

    /// Returns when its program was started; `None` before that, and after a reboot.
    #[must_use]
    pub fn started(&self) -> Option<SystemTime> {
        std::fs::metadata(self.place.started())
            .ok()?
            .modified()
            .ok()
    }

    /// Returns the ids of its user namespace, unless that is the host's.
    #[must_use]
    pub fn ids(&self) -> Option<IdMap> {
        self.record.ids
    }

    /// Whether other containers may join its IPC namespace.
    #[must_use]
    pub fn shares_ipc(&self) -> bool {
        self.record.shares_ipc
    }

    /// Its control groups.
    #[must_use]
    pub fn group(&self) -> &Group {
        &self.record.group
    }

    /// Returns its exit status, if it is known to have exited.
    #[must_use]
    pub fn ended(&self) -> Option<Ended> {
        self.ended.borrow().clone()
    }

    /// Whether its program was killed at its own memory limit, and not for the node's lack of memory.
    #[must_use]
    pub fn ended_at_memory_limit(&self) -> bool {
        self.ended().is_some_and(|ended| ended.out_of_memory)
            && !self.group().is_evicted()
            && self.group().has_reached_memory_limit()
    }

    /// Returns its current state.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`] if its supervisor does not respond.
    pub async fn state(&self) -> Result<State, RuntimeError> {
        if let Some(ended) = self.ended() {
            return Ok(State::Ended(ended));
        }
        match self.ask("get the state of", &Request::State).await {
            Ok(Reply::State(Stage::Created { .. })) => Ok(State::Created),
            Ok(Reply::State(Stage::Running { .. })) => Ok(State::Running),
            Ok(Reply::State(Stage::Ended(_))) => Ok(State::Ended(self.wait().await)),
            Ok(_) => Err(self.failed("get the state of", ShimError::Garbled)),
            Err(error) => match self.just_ended().await {
                Some(ended) => Ok(State::Ended(ended)),
                None => Err(error),
            },
        }
    }

    /// Starts its program.
    ///
    /// # Errors
    /// [`RuntimeError::Start`] if the program cannot be run, with Docker's exit code.
    pub async fn start(&self) -> Result<(), RuntimeError> {
        // Taken before the request, so that it precedes the exit of even the shortest program.
        let now = SystemTime::now();
        match self.ask("start", &Request::Start).await {
            Ok(Reply::Done) => {
                // The file is in memory, so this takes microseconds. A failure only loses the displayed start time.
                // The kernel's own timestamp lags by up to a tick, which could put it before the creation time.
                let file = std::fs::File::create(self.place.started());
                let _ = file.and_then(|file| file.set_modified(now));
                Ok(())
            }
            Ok(Reply::Failed(failure)) => Err(RuntimeError::start(self.id(), failure)),
            Ok(_) => Err(self.failed("start", ShimError::Garbled)),
            Err(error) => Err(error),
        }
    }

    /// Sends a signal to its init process. Does nothing if it has exited.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn kill(&self, signal: i32) -> Result<(), RuntimeError> {
        if self.ended().is_some() {
            return Ok(());
        }
        match self.ask("send a signal to", &Request::Kill(signal)).await {
            // As in Docker, unpause a container that is being stopped, or it would not receive the signal.
            Ok(_) if [libc::SIGKILL, self.stop_signal()].contains(&signal) => self.resume().await,
            Ok(_) => Ok(()),
            Err(error) => self.just_ended().await.map(|_| ()).ok_or(error),
        }
    }

    /// Has it killed when `CLOCK_BOOTTIME` reaches `until`, unless this is called again with a later time.
    ///
    /// # Errors
    /// [`RuntimeError::Shim`].
    pub async fn lease(&self, until: Duration) -> Result<(), RuntimeError> {
        let request = Request::Lease(u64::try_from(until.as_millis()).unwrap_or(u64::MAX));
        match self.ask("renew the lease of", &request).await? {
            Reply::Done => Ok(()),
            _ => Err(self.failed("renew the lease of", ShimError::Garbled)),
        }
    }

    /// Unpauses it if it is paused. In cgroup v1 not even SIGKILL ends a frozen process.
    async fn resume(&self) -> Result<(), RuntimeError> {
        let group = self.record.group.clone();
        let resumed = crate::blocking::run(move || match group.is_frozen() {
            true => group.set_frozen(false),
            false => Ok(()),
        });
        let resumed = resumed.await.unwrap_or(Ok(()));
        resumed.map_err(|source| RuntimeError::Cgroup {
            id: self.id().to_owned(),
            source,
        })
    }

    /// Sends the stop signal, then kills the container after the grace period.
    ///
    /// # Errors
    /// [`RuntimeError`] if it cannot be stopped.
    pub async fn stop(&self, grace: Duration) -> Result<Ended, RuntimeError> {
        self.kill(self.record.stop_signal).await?;
        if let Ok(ended) = tokio::time::timeout(grace, self.wait()).await {
            return Ok(ended);
        }
        self.kill(libc::SIGKILL).await?;
        tokio::time::timeout(KILL_TIMEOUT, self.wait())
            .await
            .map_err(|_| RuntimeError::Immortal {
                id: self.id().to_owned(),
                after: KILL_TIMEOUT,
            })
    }

    /// Stops it for a machine shutdown and records it as interrupted, whatever its exit code. A program that exits 0 on
    /// its stop signal has not finished its work, and would otherwise not be restarted under an on-failure policy.
    ///
    /// # Errors
    /// As [`Self::stop`].
    pub async fn interrupt(&self, grace: Duration) -> Result<(), RuntimeError> {
        if self.ended().is_some() {
            return Ok(());
        }
        self.stop(grace).await?;
        write_exit(&self.place.ended(), &interrupted("its machine was stopped"));
        Ok(())
    }

    /// Whether it was ended by its machine's shutdown or power loss. Blocks shortly.
    #[must_use]
    pub fn was_interrupted(&self) -> bool {
        was_interrupted(&self.place)
    }

    /// Waits until it has exited.
    pub async fn wait(&self) -> Ended {
        let mut ended = self.ended.clone();
        let found = ended
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|found| found.clone());
        // The `ExitWatcher` ends without a result only when the daemon shuts down.
        found.unwrap_or_else(Ended::unknown)
    }

    /// Returns its current resource usage.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.record.group.stats()
    }

    /// Kills it if it is still running, and removes everything of it, including the log.
    ///
    /// # Errors
    /// [`RuntimeError`] if its processes do not exit or something cannot be removed. The call may be repeated.
    pub async fn delete(&self) -> Result<(), RuntimeError> {
        if self.ended().is_none() {
            let _ = self.kill(libc::SIGKILL).await;
        }
        let busy = |source| RuntimeError::Cgroup {
            id: self.id().to_owned(),
            source,
        };
        // This also kills the processes of a container whose supervisor is gone.
        self.record.group.kill(KILL_TIMEOUT).await.map_err(busy)?;
        let _ = tokio::time::timeout(KILL_TIMEOUT, self.wait()).await;
        self.record.group.remove(KILL_TIMEOUT).await.map_err(busy)?;
        let place = Arc::clone(&self.place);
        let cleared = crate::blocking::run(move || place.clear()).await;
        cleared
            .unwrap_or(Ok(()))
            .map_err(|source| RuntimeError::Files {
                act: "remove the directories of",
                id: self.id().to_owned(),
                source,
            })
    }

    pub(super) fn failed_exec(&self, source: ShimError) -> RuntimeError {
        self.failed("run a program in", source)
    }

    pub(super) async fn ask(
        &self,
        act: &'static str,
        request: &Request,
    ) -> Result<Reply, RuntimeError> {
        let exchange = async {
            Connection::open(&self.place.socket())
                .await?
                .ask(request, REPLY_TIMEOUT)
                .await
        };
        exchange.await.map_err(|source| self.failed(act, source))
    }

    pub(super) fn failed(&self, act: &'static str, source: ShimError) -> RuntimeError {
        RuntimeError::Shim {
            act,
            id: self.id().to_owned(),
            source,
        }
    }

    /// Returns the exit status if the supervisor failed to respond because it had just reported the exit to the
    /// `ExitWatcher`.
    async fn just_ended(&self) -> Option<Ended> {
        tokio::time::timeout(REPLY_TIMEOUT, self.wait()).await.ok()
    }
}

impl ExitWatcher {
    /// Waits for the exit and notifies all waiters.
    async fn keep(self, mut connection: Connection) {
        let sent = match connection.send(&Request::Wait).await {
            Ok(()) => connection.receive().await,
            Err(error) => Err(error),
        };
        drop(connection);
        let exit = match sent {
            Ok(Reply::Ended(exit)) => exit,
            _ => self.without_supervisor().await,
        };
        self.ended.send_replace(Some(self.record.ended(&exit)));
        if let Some(supervisor) = self.supervisor {
            shim::reap(supervisor).await;
        }
    }

    /// Handles a vanished supervisor: either its state file has the exit status, or it was killed together with the
    /// container.
    async fn without_supervisor(&self) -> Exit {
        if let Some(exit) = find_exit(&self.place) {
            return exit;
        }
        if let Err(error) = self.record.group.kill(KILL_TIMEOUT).await {
            tracing::warn!(container.id = %self.record.id, %error, "cannot kill an orphaned container");
        }
        let exit = lost("the container's supervisor was killed, and the container with it");
        write_exit(&self.place.ended(), &exit);
        exit
    }
}

//! One driver per task: gets the next action from `step`, performs it and reports the status.
//!
//! It makes no decisions. A restart may interrupt any action; the next daemon recovers the state and continues.

use std::collections::BTreeMap;
use std::error::Error;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use skep_netd::{HostPort, Kernel, Netd};
use skep_proto::assignment::AssignedTask;
use skep_proto::backoff::Backoff;
use skep_proto::file::{Content, FileId};
use skep_proto::ids::TaskId;
use skep_proto::task::{CLOSED_PORTS, OUT_OF_MEMORY, PAUSED, TaskCondition, TaskState};
use skep_proto::time::WallTime;
use tokio::sync::watch;

use crate::agent::db::Db;
use crate::agent::step::{
    Action, Cause, Ending, HealthState, Local, Mounts, PullBackoff, Stage, step,
};
use crate::agent::writers::Writers;
use crate::cluster::report::Outbox;
use crate::containers::health::log::HealthLog;
use crate::containers::health::{Health, PriorHealth};
use crate::containers::{ExecError, Exit};
use crate::node::clock::{Clock, Moment};
use skep_proto::error::with_causes;

mod admission;
mod check;
pub(super) mod data;
mod exec;
mod files;
mod hooks;
mod panic;
pub(super) mod ports;
mod prepare;
pub(crate) mod request;

pub use exec::TaskRuntime;

/// Delay before retrying a required operation.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Before the second attempt to unmount: a volume is often busy only for a moment.
const UNMOUNT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The longest pause between two attempts to remove a task's files.
const MAX_REMOVE_DELAY: Duration = Duration::from_secs(60);

/// Minimum delay between draining a task and its stop signal, so that connections in flight arrive.
const MIN_DRAIN_DELAY: Duration = Duration::from_millis(100);
/// Maximum delay while connections wait to be accepted. After it, a program that accepts none is stopped anyway.
const MAX_DRAIN_DELAY: Duration = Duration::from_secs(3);
/// Interval for polling the accept queue.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A task's desired state; `None` means that it must not be on this node.
pub(crate) type DesiredTask = Option<Arc<TaskAssignment>>;

/// How soon the managers learn that a paused container runs again, whoever has thawed it.
const THAW_INTERVAL: Duration = Duration::from_millis(500);

/// An assigned task with the related data from its node's view.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TaskAssignment {
    pub(crate) task: Arc<AssignedTask>,
    /// Its host-mode ports.
    pub(crate) ports: Vec<HostPort>,
    /// The targets of all its published TCP ports.
    pub(crate) targets: Vec<u16>,
    /// The contents of its secrets and configs received so far.
    pub(crate) contents: Contents,
}

/// Contents of secrets and configs, by revision.
pub(crate) type Contents = BTreeMap<(FileId, u64), Content>;

/// Dependencies shared by all drivers.
pub(crate) struct DriverDeps<E, K> {
    pub(crate) exec: Arc<E>,
    pub(crate) netd: Arc<Netd<K>>,
    pub(crate) db: Db,
    pub(crate) outbox: Arc<Outbox>,
    pub(crate) healths: HealthLog,
    pub(crate) leases: crate::agent::lease::Leases,
    pub(crate) clock: Clock,
    /// Tasks that wait for another writer watch it.
    pub(super) writers: watch::Sender<Writers>,
}

/// Drives one task.
pub(crate) struct Driver<E, K> {
    pub(crate) id: TaskId,
    pub(crate) tools: Arc<DriverDeps<E, K>>,
    pub(crate) wanted: watch::Receiver<DesiredTask>,
    pub(crate) local: Local,
    pub(crate) condition: TaskCondition,
    pub(crate) port_check: ports::PortCheck,
    pub(crate) writes: data::Writes,
}

impl<E: TaskRuntime, K: Kernel> Driver<E, K> {
    /// Runs until the task is removed and no longer assigned.
    pub(crate) async fn run(mut self) {
        // The container may be from an earlier daemon.
        self.condition.ended_at_memory_limit = self.tools.exec.ended_at_memory_limit(self.id);
        if matches!(self.local.stage, Stage::Running { .. }) {
            self.condition.is_paused = self.tools.exec.is_paused(self.id).await;
            self.renew_note();
        }
        loop {
            let wanted = self.wanted.borrow_and_update().clone();
            let task = wanted.as_ref().map(|order| order.task.as_ref());
            self.report_data(task).await;
            self.release_data_if_ended();
            let contents = wanted.as_ref().map(|order| &order.contents);
            self.local.contents = contents
                .into_iter()
                .flatten()
                .map(|(key, _)| *key)
                .collect();
            let next = step(task, &self.local, self.tools.clock.now());
            if matches!(next.action, Action::LearnCheck | Action::Unmount) {
                // Before anything is reported: the state depends on the result.
                self.act_guarded(next.action, wanted.as_deref()).await;
                continue;
            }
            match next.status {
                Some(status) => self.tools.outbox.task_with(self.id, status, self.condition),
                None => self.tools.outbox.forget(self.id),
            }
            if next.action == Action::Forget {
                self.tools.healths.forget(self.id);
                break;
            }
            self.act_guarded(next.action, wanted.as_deref()).await;
        }
        if let Err(error) = self.tools.db.forget_task(self.id).await {
            tracing::warn!(task.id = %self.id, error = %error, "cannot delete a task's record");
        }
    }

    async fn act(&mut self, action: Action, order: Option<&TaskAssignment>) {
        if let Action::Wait(until) = action {
            return self.rest(Some(until)).await;
        }
        // Boxed, so that a task that only runs does not keep the memory of its largest action.
        if !Box::pin(self.perform(action, order)).await {
            self.rest(None).await;
        }
    }

    /// Returns `false` if there is nothing to do.
    async fn perform(&mut self, action: Action, order: Option<&TaskAssignment>) -> bool {
        match (action, order) {
            (Action::FetchImage, Some(order)) => self.fetch(order).await,
            (Action::Attach, Some(order)) => self.attach(order).await,
            (Action::Create, Some(order)) => self.create(order).await,
            (Action::Give, Some(order)) => self.give(order).await,
            (Action::Start, Some(order)) => self.start(order).await,
            (Action::LearnCheck, Some(order)) => {
                // Every recovered container gets here.
                let reserved = Some(order.task.spec.reservations.memory).filter(|bytes| *bytes > 0);
                if let Some((group, bytes)) = self.tools.exec.cgroup(self.id).zip(reserved) {
                    group.adopt_reservation(bytes);
                }
                let known = match self.local.health.is_well() {
                    true => PriorHealth::Well,
                    false => PriorHealth::Nothing,
                };
                let begin = |check| Health::begin(check, self.tools.clock.now(), known);
                let check = self.tools.exec.check(&order.task).await;
                self.local.health =
                    check.map_or(HealthState::Never, |check| HealthState::By(begin(check)));
                self.report_health(None);
            }
            (Action::PostStart, Some(order)) => self.post_start(order).await,
            (Action::PreStop, Some(order)) => self.pre_stop(order).await,
            (Action::Test, _) => self.test().await,
            (Action::Settle, _) => self.settle().await,
            (Action::SignalStop(signal), _) => {
                self.local.stopped = Some(self.tools.clock.now());
                // Persist first that it was told to stop, in case the daemon restarts.
                self.keep().await;
                let sent = self.tools.exec.signal(self.id, signal).await;
                // A slow disk must not use up the grace period.
                self.local.stopped = Some(self.tools.clock.now());
                self.warn("cannot send the stop signal", sent);
            }
            (Action::Kill, _) => self.kill().await,
            (Action::Cancel, _) => self.cancel().await,
            (Action::Unmount, _) => self.unmount().await,
            (Action::Remove, _) => self.remove().await,
            _ => return false,
        }
        true
    }

    async fn settle(&mut self) {
        let (exec, clock, id) = (Arc::clone(&self.tools.exec), self.tools.clock, self.id);
        let latest = clock.now().after(MAX_DRAIN_DELAY);
        let settled = async {
            tokio::time::sleep(MIN_DRAIN_DELAY).await;
            while clock.now() < latest {
                let waiting = exec.waiting(id).await;
                if waiting == 0 {
                    return;
                }
                tracing::debug!(task.id = %id, waiting, "connections are to be accepted before it stops");
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
        };
        let exit = tokio::select! {
            biased;
            exit = exec.wait(id) => Some(exit),
            () = settled => None,
        };
        self.local.settled = true;
        if let Some(exit) = exit {
            self.exited(exit).await;
        }
    }

    fn reached(&mut self, stage: Stage) {
        self.local.stage = stage;
        self.local.since = WallTime::now();
    }

    /// Pulls the image. This may take long, so it is cancelled when the task must stop.
    async fn fetch(&mut self, order: &TaskAssignment) {
        let exec = Arc::clone(&self.tools.exec);
        let stop = |wanted: &DesiredTask| {
            wanted
                .as_ref()
                .is_none_or(|order| order.task.desired > TaskState::Running)
        };
        let fetched = tokio::select! {
            fetched = exec.fetch(&order.task) => Some(fetched),
            _ = self.wanted.wait_for(stop) => None,
        };
        match fetched {
            Some(Ok(())) => {
                self.tools.outbox.images(self.tools.exec.images());
                self.local.lacking = None;
                self.reached(Stage::Fetched);
            }
            Some(Err(error)) if error.passes() => self.lacks(order, &error).await,
            Some(Err(error)) => self.could_not_begin(&error).await,
            None => self.end(Cause::Cancelled, String::new()).await,
        }
    }

    /// Schedules another pull: the image may become available when its holder returns or the service gets new
    /// credentials.
    async fn lacks(&mut self, order: &TaskAssignment, error: &ExecError) {
        let now = self.tools.clock.now();
        let login = order.task.auth.clone();
        let again = PullBackoff::again(self.local.lacking.as_ref(), error, login, now);
        if again.is_none() {
            return self.could_not_begin(error).await;
        }
        tracing::debug!(task.id = %self.id, error = %error, "waiting for the image");
        self.local.lacking = again;
    }

    async fn start(&mut self, order: &TaskAssignment) {
        let attached = tokio::select! {
            biased;
            attached = self.tools.exec.wait_for_client(self.id) => attached,
            Ok(()) = self.wanted.changed() => return,
        };
        if let Err(error) = attached {
            self.kill().await;
            return self.could_not_begin(&error).await;
        }
        if order.task.spec.fenced {
            let until = tokio::select! {
                until = self.tools.leases.acquire(self.id) => until,
                // It may have to stop instead.
                Ok(()) = self.wanted.changed() => return,
            };
            if let Err(error) = self.tools.exec.lease(self.id, until).await {
                self.kill().await;
                return self.could_not_begin(&error).await;
            }
        }
        let sockets = self.tools.netd.take_dns_sockets(self.id);
        if !sockets.is_empty() {
            let held = self.tools.exec.hold(self.id, sockets).await;
            self.warn("cannot pass the DNS sockets to the supervisor", held);
        }
        match self.tools.exec.start(self.id).await {
            Ok(pid) => self.reached(Stage::Running { pid }),
            Err(error) => self.could_not_begin(&error).await,
        }
    }

    async fn kill(&mut self) {
        self.local.killed = true;
        self.keep().await;
        let killed = self.tools.exec.kill(self.id).await;
        if killed.is_err() {
            self.local.killed = false;
            self.warn("cannot kill a task", killed);
            self.pause().await;
        }
    }

    /// A created container already has a process, which is killed first.
    async fn cancel(&mut self) {
        if self.local.stage == Stage::Created {
            self.kill().await;
            if !self.local.killed {
                return;
            }
        }
        self.end(Cause::Cancelled, String::new()).await;
    }

    async fn unmount(&mut self) {
        let Err(error) = self.tools.exec.unmount(self.id).await else {
            self.local.mounts = Mounts::Released;
            return;
        };
        let reason = with_causes(&error);
        let (delay, known) = match &self.local.mounts {
            Mounts::Stuck { reason: before, .. } => (RETRY_DELAY, *before == reason),
            Mounts::Held | Mounts::Released => (UNMOUNT_RETRY_DELAY, false),
        };
        if !known {
            tracing::warn!(task.id = %self.id, error = reason, "cannot unmount a task's volume; retrying");
        }
        let again = self.tools.clock.now().after(delay);
        self.local.mounts = Mounts::Stuck { reason, again };
    }

    async fn remove(&mut self) {
        let mut backoff = Backoff::new(RETRY_DELAY, MAX_REMOVE_DELAY);
        loop {
            let removed = self.tools.exec.remove(self.id).await;
            let detached = self.tools.netd.detach(self.id).await;
            if removed.is_ok() && detached.is_ok() {
                break;
            }
            self.warn("cannot remove a task; retrying", removed);
            self.warn("cannot detach a task; retrying", detached);
            tokio::time::sleep(backoff.next_delay()).await;
        }
        let ending = match &self.local.stage {
            Stage::Ended(ending) | Stage::Removed(ending) => ending.clone(),
            _ => Ending {
                cause: Cause::Cancelled,
                error: String::new(),
            },
        };
        self.local.stage = Stage::Removed(ending);
        self.keep().await;
    }

    /// Describes the condition of a running task for users.
    fn renew_note(&mut self) {
        let note = if self.condition.lost_process {
            format!("a process was {OUT_OF_MEMORY}")
        } else {
            self.tools.exec.note(self.id)
        };
        let parts = [
            (note.as_str(), !note.is_empty()),
            (CLOSED_PORTS, self.condition.has_closed_ports),
            (
                "it has stopped serving connections",
                self.condition.has_stopped_accepting,
            ),
            ("connections wait to be served", self.condition.is_stuck),
            (PAUSED, self.condition.is_paused),
        ];
        self.local.note = Vec::from_iter(
            parts
                .into_iter()
                .filter_map(|(text, holds)| holds.then_some(text)),
        )
        .join("; ");
    }

    async fn exited(&mut self, exit: Exit) {
        self.condition.ended_at_memory_limit = self.tools.exec.ended_at_memory_limit(self.id);
        self.local.since = exit.at;
        let cause = exit.code.map_or(Cause::Lost, Cause::Exited);
        self.end_at(cause, exit.error, exit.at).await;
    }

    /// Waits until something changes, or until `until`.
    async fn rest(&mut self, until: Option<Moment>) {
        let exec = Arc::clone(&self.tools.exec);
        let running = matches!(self.local.stage, Stage::Running { .. });
        let (id, clock) = (self.id, self.tools.clock);
        let exited = async {
            match running {
                true => exec.wait(id).await,
                false => std::future::pending().await,
            }
        };
        let time = async {
            match until {
                Some(until) => tokio::time::sleep(clock.until(until)).await,
                None => std::future::pending().await,
            }
        };
        let is_unharmed = running && !self.condition.lost_process;
        let is_paused = self.condition.is_paused;
        let pause_toggled = async {
            if !is_paused {
                return exec.next_pause(id).await;
            }
            while exec.is_paused(id).await {
                tokio::time::sleep(THAW_INTERVAL).await;
            }
        };
        let order = self
            .wanted
            .borrow()
            .clone()
            .filter(|order| running && order.task.desired == TaskState::Running);
        let targets = order.as_ref().map_or(&[][..], |order| &order.targets);
        let age = Duration::from_millis(
            WallTime::now()
                .unix_millis()
                .saturating_sub(self.local.since.unix_millis()),
        );
        let exit: Option<Exit> = tokio::select! {
            biased;
            exit = exited => Some(exit),
            () = exec.oom_kill(id), if is_unharmed => {
                // The container goes on, so only its status tells the managers.
                self.condition.lost_process = true;
                self.renew_note();
                None
            }
            () = pause_toggled, if running => {
                self.condition.is_paused = !is_paused;
                self.renew_note();
                None
            }
            found = Box::pin(self.port_check.next(&*exec, (id, age), targets, self.condition)), if !targets.is_empty() => {
                self.condition = found;
                self.renew_note();
                None
            }
            changed = self.wanted.changed() => {
                if changed.is_err() {
                    // The agent is shutting down; do nothing more.
                    std::future::pending::<()>().await;
                }
                None
            }
            () = self.writes.changed(), if running => None,
            () = time => None,
        };
        if let Some(exit) = exit {
            Box::pin(self.exited(exit)).await;
        }
    }

    async fn could_not_begin(&mut self, error: &(dyn Error + Sync)) {
        let reason = with_causes(error);
        tracing::info!(task.id = %self.id, error = reason, "task failed to start");
        self.end(Cause::CouldNotBegin, reason).await;
    }

    async fn end(&mut self, cause: Cause, error: String) {
        self.end_at(cause, error, WallTime::now()).await;
    }

    /// Marks the task as ended. Its addresses may be reassigned soon, so it is detached from its networks at once;
    /// everything else stays until removal.
    async fn end_at(&mut self, cause: Cause, error: String, at: WallTime) {
        self.local.stage = Stage::Ended(Ending { cause, error });
        self.local.since = at;
        self.keep().await;
        let detached = self.tools.netd.detach(self.id).await;
        self.warn("cannot detach a task that ended", detached);
    }

    async fn keep(&self) {
        let kept = self.tools.db.keep_task(self.id, &self.local).await;
        self.warn("cannot save the status of a task", kept);
    }

    fn warn<T, F: Error>(&self, what: &str, result: Result<T, F>) {
        if let Err(error) = result {
            tracing::warn!(task.id = %self.id, error = with_causes(&error), "{what}");
        }
    }

    fn pause(&self) -> impl Future<Output = ()> + use<E, K> {
        tokio::time::sleep(RETRY_DELAY)
    }
}

//! Reconciles this node with its assignment: runs a driver for each task and passes the view to netd.
//!
//! Without an assignment it stops nothing. An assignment is saved to disk before it is acted on.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_netd::{HostPort, Kernel, Netd};
use skep_proto::assignment::{AssignedTask, Assignment, Generation};
use skep_proto::difference::{Difference, apply_difference};
use skep_proto::encryption::{EncryptionPolicy, EncryptionReport};
use skep_proto::file::{Content, FileId};
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::spec::PublishMode;
use skep_proto::task::TaskState;
use skep_proto::time::WallTime;
use skep_proto::view::View;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;

use crate::agent::db::{Db, DbError};
use crate::agent::lease::Leases;
use crate::agent::step::{Cause, Ending, Local, Mounts, Stage};
use crate::agent::task::{Contents, DesiredTask, Driver, DriverDeps, TaskAssignment, TaskRuntime};
use crate::cluster::report::Outbox;
use crate::containers::health::log::HealthLog;
use crate::containers::{ExecError, RecoveredContainer, RecoveredStage};
use crate::node::clock::Clock;
use skep_proto::error::with_causes;

pub mod db;
pub(crate) mod drill;
mod lease;
mod network;
pub(crate) mod session;
pub(crate) mod shutdown;
pub mod step;
pub(crate) mod task;
mod templates;
pub(crate) mod witnesses;
pub(crate) mod writers;

/// Why an assignment is rejected.
#[derive(Debug, thiserror::Error)]
pub enum AssignmentError {
    /// It is from an earlier leader or cluster incarnation.
    #[error("stale assignment: got {offered:?}, current is {held:?}")]
    Older {
        /// The generation received.
        offered: Generation,
        /// The current generation.
        held: Generation,
    },
    /// A difference arrived before any full assignment.
    #[error("received a difference before any full assignment")]
    NoBase,
    /// The difference does not apply to the current assignment.
    #[error(transparent)]
    Difference(#[from] skep_proto::difference::DifferenceError),
    /// It could not be saved.
    #[error(transparent)]
    Db(#[from] DbError),
}

/// Why the agent cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AgentError {
    /// The saved state cannot be read.
    #[error(transparent)]
    Db(#[from] DbError),
    /// The existing containers cannot be recovered.
    #[error("cannot recover the containers of the previous daemon: {0}")]
    Exec(#[from] ExecError),
}

/// Polling interval while waiting for tasks to be removed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The agent; clones share the same state.
pub(crate) struct Agent<E, K> {
    tools: Arc<DriverDeps<E, K>>,
    state: Arc<Mutex<State>>,
    /// The current assignment; changed only while `state` is locked.
    assignment: watch::Sender<Option<Arc<Assignment>>>,
    view: watch::Sender<Option<Arc<View>>>,
    notice: shutdown::Notice,
}

#[derive(Default)]
struct State {
    /// The contents of its tasks' secrets and configs: in memory only, sent again in each session.
    contents: Contents,
    drivers: BTreeMap<TaskId, watch::Sender<DesiredTask>>,
    /// Tasks recovered at startup, waiting for the first assignment.
    found: BTreeMap<TaskId, Local>,
    running: JoinSet<()>,
    /// The agent was stopped: a later assignment starts no driver.
    stopped: bool,
    /// While the machine shuts down: the tasks that this node stops by itself.
    halting: Option<BTreeSet<TaskId>>,
}

impl<E: TaskRuntime, K: Kernel> Agent<E, K> {
    /// Recovers what the previous daemon left and resumes the last assignment. Without one, everything keeps running
    /// unchanged until one arrives.
    pub(crate) async fn open(
        me: NodeId,
        exec: Arc<E>,
        netd: Arc<Netd<K>>,
        db: Db,
        outbox: Arc<Outbox>,
    ) -> Result<Arc<Self>, AgentError> {
        let tools = Arc::new(DriverDeps {
            exec,
            netd,
            db,
            outbox,
            healths: HealthLog::default(),
            leases: Leases::default(),
            clock: Clock::new(),
            writers: watch::Sender::default(),
        });
        let now = tools.clock.now();
        let mut found: BTreeMap<TaskId, Local> = tools.db.tasks(now)?.into_iter().collect();
        let containers = tools.exec.recover().await?;
        // One that exited while no daemon ran is detached too, so that it gets no more connections.
        let alive = containers
            .iter()
            .filter(|one| !matches!(one.stage, RecoveredStage::Ended(_)));
        let with_container: BTreeSet<TaskId> = alive.map(|one| one.task).collect();
        for container in containers {
            if container.has_mounts && with_container.contains(&container.task) {
                let task = container.task;
                tools.writers.send_modify(|writers| writers.recover(task));
            }
            let known = found.remove(&container.task).unwrap_or_default();
            let note = tools.exec.note(container.task);
            // It has neither completed nor failed, so it is reported as shut down. A recorded end came before the reboot.
            let is_interrupted = !matches!(known.stage, Stage::Ended(_))
                && tools.exec.was_interrupted(container.task);
            let local = Local {
                note,
                stopped: known.stopped.or(is_interrupted.then_some(now)),
                ..merged(known, &container)
            };
            found.insert(container.task, local);
        }
        network::detach_leftovers(&tools, &with_container).await;
        network::resume_dns(&tools).await;
        let assignment = tools.db.assignment()?;
        let agent = Arc::new(Self {
            tools,
            state: Arc::default(),
            assignment: watch::channel(None).0,
            view: watch::channel(None).0,
            notice: shutdown::Notice::default(),
        });
        let mut state = agent.state.lock().await;
        state.found = found;
        let tools = Arc::clone(&agent.tools);
        state.running.spawn(network::repair(tools));
        state
            .running
            .spawn(network::watch_peers(Arc::clone(&agent.tools)));
        state.running.spawn(network::program_views(
            Arc::clone(&agent.tools),
            me,
            agent.view.subscribe(),
        ));
        if let Some(assignment) = assignment {
            agent.spread(&mut state, assignment);
        }
        drop(state);
        Ok(agent)
    }

    /// Returns the generation of the current assignment.
    pub(crate) async fn held(&self) -> Option<Generation> {
        let _turn = self.state.lock().await;
        self.generation()
    }

    fn generation(&self) -> Option<Generation> {
        let held = self.assignment.borrow();
        held.as_ref().map(|held| held.generation)
    }

    /// Subscribes to the current assignment, for status reporting.
    pub(crate) fn assignment(&self) -> watch::Receiver<Option<Arc<Assignment>>> {
        self.assignment.subscribe()
    }

    /// Returns this node's networking.
    pub(crate) fn netd(&self) -> std::sync::Weak<Netd<K>> {
        Arc::downgrade(&self.tools.netd)
    }

    /// Whether the containers of another node answer this node's probes.
    pub(crate) fn reaches(&self, peer: NodeId) -> bool {
        self.tools.netd.reaches(peer)
    }

    /// Returns the tasks on other nodes that either ignore pings or cannot be reached.
    pub(crate) fn silent_tasks(&self) -> BTreeSet<TaskId> {
        self.tools.netd.silent_tasks()
    }

    /// Whether the standby process of another node confirms that its backends run.
    pub(crate) fn has_beacon(&self, peer: NodeId) -> bool {
        self.tools.netd.has_beacon(peer)
    }

    /// Returns the leases of its fenced tasks.
    pub(crate) fn leases(&self) -> &Leases {
        &self.tools.leases
    }

    /// Returns whether this node can run encrypted networks.
    pub(crate) async fn has_wireguard(&self) -> bool {
        self.tools.netd.has_wireguard().await
    }

    /// Applies a stage of the encryption of all traffic to the current view.
    pub(crate) fn set_encryption_policy(&self, policy: EncryptionPolicy) {
        if self.tools.netd.set_encryption_policy(policy) {
            self.view.send_modify(|_| ());
        }
    }

    /// Returns the confirmation of that stage, if the leader waits for one.
    pub(crate) fn encryption_report(&self) -> Option<EncryptionReport> {
        self.tools.netd.encryption_report()
    }

    /// Returns what it reports to the managers.
    pub(crate) fn outbox(&self) -> Arc<Outbox> {
        Arc::clone(&self.tools.outbox)
    }

    /// Returns the health of its containers.
    pub(crate) fn healths(&self) -> HealthLog {
        self.tools.healths.clone()
    }

    /// Applies a full assignment; it is durable when this returns.
    pub(crate) async fn take_whole(&self, assignment: Assignment) -> Result<(), AssignmentError> {
        let mut state = self.state.lock().await;
        self.take(&mut state, assignment, None).await
    }

    /// Stores the content of a secret or config for the next assignment.
    pub(crate) async fn take_content(&self, file: FileId, revision: u64, content: Content) {
        let mut state = self.state.lock().await;
        state.contents.insert((file, revision), content);
    }

    /// Applies a difference to the current assignment.
    pub(crate) async fn take_difference(
        &self,
        difference: Difference,
    ) -> Result<(), AssignmentError> {
        let mut state = self.state.lock().await;
        let held = self
            .assignment
            .borrow()
            .clone()
            .ok_or(AssignmentError::NoBase)?;
        let mut next = Assignment::clone(&held);
        apply_difference(&mut next, difference.clone())?;
        self.take(&mut state, next, Some(&difference)).await
    }

    async fn take(
        &self,
        state: &mut State,
        next: Assignment,
        difference: Option<&Difference>,
    ) -> Result<(), AssignmentError> {
        let held = self.generation();
        let offered = next.generation;
        if let Some(held) = held.filter(|held| offered < *held) {
            return Err(AssignmentError::Older { offered, held });
        }
        let saved = match difference {
            Some(difference) => self.tools.db.keep_difference(difference, &next).await,
            None => self.tools.db.keep_assignment(&next).await,
        };
        if let Err(error) = saved {
            // Stopping a task may be the only way to free the disk.
            let current = self.assignment.borrow().clone();
            if let Some(current) = current {
                self.spread(state, with_stops_of(&current, &next));
            }
            return Err(error.into());
        }

        if held.is_some_and(|held| held.incarnation != offered.incarnation) {
            self.tools.outbox.tell_anew();
        }
        self.spread(state, next);
        Ok(())
    }

    /// Passes the assignment to netd and every driver, starting the missing drivers.
    fn spread(&self, state: &mut State, assignment: Assignment) {
        while state.running.try_join_next().is_some() {}
        let writers = &self.tools.writers;
        writers.send_modify(|writers| writers.follow(&assignment));
        let needed = assignment.contents();
        state.contents.retain(|key, _| needed.contains(key));
        let view = Arc::clone(&assignment.view);
        self.tools.netd.set_limits(network::limits(&assignment));
        self.view.send_if_modified(|held| {
            let differs = held.as_ref() != Some(&view);
            *held = Some(Arc::clone(&view));
            differs
        });
        let mut orders: BTreeMap<TaskId, DesiredTask> = assignment
            .tasks
            .values()
            .map(|task| {
                let ports = host_ports(&view, task.service);
                let task = shutdown::overridden(task, state.halting.as_ref());
                let contents = own_contents(&state.contents, &task);
                let order = TaskAssignment {
                    targets: task::ports::targets(&view, task.service),
                    task,
                    ports,
                    contents,
                };
                (order.task.id, Some(Arc::new(order)))
            })
            .collect();
        let known = state.drivers.keys().chain(state.found.keys());
        let unwanted: Vec<TaskId> = known
            .filter(|id| !orders.contains_key(id))
            .copied()
            .collect();
        orders.extend(unwanted.into_iter().map(|id| (id, None)));
        for (id, wanted) in orders {
            self.order(state, id, wanted);
        }
        self.assignment.send_replace(Some(Arc::new(assignment)));
    }

    fn order(&self, state: &mut State, id: TaskId, wanted: DesiredTask) {
        if let Some(driver) = state.drivers.get(&id) {
            driver.send_if_modified(|held| {
                let differs = *held != wanted;
                *held = wanted;
                differs
            });
            return;
        }
        if state.stopped {
            return;
        }
        let mut local = state.found.remove(&id).unwrap_or_else(unstarted);
        if let Some(order) = &wanted {
            local.grace = Some(order.task.spec.container.stop_grace);
        }
        let (sender, receiver) = watch::channel(wanted);
        state.drivers.insert(id, sender);
        let driver = Driver {
            port_check: task::ports::PortCheck::default(),
            writes: task::data::Writes::default(),
            id,
            tools: Arc::clone(&self.tools),
            wanted: receiver,
            condition: skep_proto::task::TaskCondition::default(),
            local,
        };
        let (tools, shared) = (Arc::clone(&self.tools), Arc::clone(&self.state));
        state.running.spawn(async move {
            let mut driver = Some(driver);
            while let Some(present) = driver.take() {
                present.run().await;
                driver = forget(&shared, &tools, id).await;
            }
        });
    }

    /// Applies an empty assignment with the given cluster `incarnation`.
    pub(crate) async fn end_all(&self, incarnation: u64) -> Result<(), AssignmentError> {
        let generation = Generation {
            incarnation,
            ..self.held().await.unwrap_or_default()
        };
        self.take_whole(Assignment {
            generation,
            ..Assignment::default()
        })
        .await
    }

    /// Removes every task and network. Returns `false` if a task remains after `timeout`.
    pub(crate) async fn give_up(&self, timeout: Duration) -> bool {
        let held = self.held().await.unwrap_or_default();
        if let Err(error) = self.end_all(held.incarnation).await {
            // A full disk must not leave containers running on a node that is in no cluster.
            tracing::warn!(%error, "cannot save the empty assignment; stopping the tasks anyway");
            self.spread(&mut *self.state.lock().await, Assignment::default());
        }
        let gone = async {
            while !self.state.lock().await.drivers.is_empty() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let result = tokio::time::timeout(timeout, gone).await.is_ok();
        // netd was sent the empty view above but may not have applied it yet, since without tasks there was no wait.
        for failure in &self.tools.netd.withdraw().await.failures {
            tracing::warn!(error = with_causes(failure), "cannot remove a network");
        }
        result
    }

    /// Returns this node's container executor.
    pub(crate) fn exec(&self) -> &Arc<E> {
        &self.tools.exec
    }

    /// Returns the tasks that may have resources on this node.
    pub(crate) async fn known(&self) -> Vec<TaskId> {
        let state = self.state.lock().await;
        let known = state.drivers.keys().chain(state.found.keys());
        known.copied().collect()
    }

    /// Aborts all drivers; containers keep running.
    pub(crate) async fn stop(&self) {
        let mut state = self.state.lock().await;
        state.stopped = true;
        state.running.shutdown().await;
        self.tools.netd.lift_exclusions().await;
        self.tools.netd.stop_dns().await;
    }
}

/// Returns `current` with the stops and the backends of `next`, and nothing that would start a task.
///
/// A task that `next` no longer names is stopped but not forgotten: after a restart of the daemon, the stored assignment
/// would otherwise start it again.
fn with_stops_of(current: &Assignment, next: &Assignment) -> Assignment {
    let mut tasks = current.tasks.clone();
    for task in current
        .tasks
        .values()
        .filter(|task| !next.tasks.contains_key(&task.id))
    {
        let stopped = AssignedTask {
            desired: task.desired.max(TaskState::Shutdown),
            drained: true,
            ..AssignedTask::clone(task)
        };
        tasks.insert(task.id, Arc::new(stopped));
    }
    for task in next
        .tasks
        .values()
        .filter(|task| task.desired > TaskState::Running)
    {
        tasks.insert(task.id, Arc::clone(task));
    }
    Assignment {
        tasks,
        view: Arc::clone(&next.view),
        ..current.clone()
    }
}

/// Returns the state of a task that has just been assigned.
fn unstarted() -> Local {
    Local {
        since: WallTime::now(),
        ..Local::default()
    }
}

/// Handles the end of a driver: forgets its task, or returns a new driver if the task was assigned again meanwhile.
async fn forget<E, K>(
    state: &Mutex<State>,
    tools: &Arc<DriverDeps<E, K>>,
    id: TaskId,
) -> Option<Driver<E, K>> {
    let mut state = state.lock().await;
    let wanted = state.drivers.get(&id)?.borrow().clone();
    let Some(order) = wanted else {
        state.drivers.remove(&id);
        return None;
    };
    let local = Local {
        grace: Some(order.task.spec.container.stop_grace),
        ..unstarted()
    };
    let (sender, receiver) = watch::channel(Some(order));
    state.drivers.insert(id, sender);
    Some(Driver {
        port_check: task::ports::PortCheck::default(),
        writes: task::data::Writes::default(),
        id,
        tools: Arc::clone(tools),
        wanted: receiver,
        condition: skep_proto::task::TaskCondition::default(),
        local,
    })
}

/// Merges a recovered container, which gives the task's stage, with the database record, which says whether a stop was
/// requested.
fn merged(known: Local, found: &RecoveredContainer) -> Local {
    let stage = match (&found.stage, known.stage) {
        // The record was written after the container exited, so it is at least as complete.
        (RecoveredStage::Ended(_), stage @ Stage::Ended(_)) => stage,
        (RecoveredStage::Created, stage @ Stage::Ended(_)) => stage,
        (RecoveredStage::Created, _) => Stage::Created,
        (RecoveredStage::Running { pid }, _) => Stage::Running { pid: *pid },
        (RecoveredStage::Ended(exit), _) => Stage::Ended(Ending {
            cause: exit.code.map_or(Cause::Lost, Cause::Exited),
            error: exit.error.clone(),
        }),
    };
    Local {
        stage,
        since: found.since,
        settled: known.settled,
        has_run_post_start: known.has_run_post_start,
        has_begun_pre_stop: known.has_begun_pre_stop,
        stopped: known.stopped,
        killed: known.killed && matches!(found.stage, RecoveredStage::Ended(_)),
        lacking: None,
        note: known.note,
        health: known.health,
        unwell: known.unwell.or_else(|| found.broken.clone()),
        files: known.files,
        contents: BTreeSet::new(),
        give_again: known.give_again,
        grace: found.grace,
        mounts: match found.has_mounts {
            true => Mounts::Held,
            false => Mounts::Released,
        },
    }
}

/// Returns the contents that a task needs.
fn own_contents(held: &Contents, task: &AssignedTask) -> Contents {
    let keys = task.files.iter().map(|it| (it.file, it.revision));
    keys.filter_map(|key| Some((key, held.get(&key)?.clone())))
        .collect()
}

fn host_ports(view: &View, service: skep_proto::ids::ServiceId) -> Vec<HostPort> {
    let own = view
        .ports
        .iter()
        .filter(|port| port.service == service && port.mode == PublishMode::Host);
    own.map(|port| HostPort {
        protocol: port.protocol,
        published: port.published,
        target: port.target,
        address: port.address,
    })
    .collect()
}

#[cfg(test)]
pub(crate) mod tests;

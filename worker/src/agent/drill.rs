//! Runs drills on this node: injects a fault for a limited time and reverts it automatically.
//!
//! A drill is saved to disk before it starts and runs once, even if managers resend it. Ending it needs no manager: a
//! local timer ends it, and the fault lives only in the daemon, so it disappears if the daemon dies. A pause has
//! its own safeguards. A drill touches only this node's own containers and its own firewall table.

mod filler;
mod pause;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use skep_netd::{Kernel, Partition};
use skep_proto::drill::{Fault, FaultTarget, MAX_DURATION, PartitionPorts, UndoReport};
use skep_proto::ids::{DrillId, TaskId};
use skep_proto::time::WallTime;
use skep_proto::wire::millis;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use self::filler::{Filled, Filler};
pub(crate) use self::pause::ThawGuard;
pub use self::pause::{THAW_SUBCOMMAND, thaw_main};
use crate::agent::Agent;
use crate::agent::db::{Db, DbError, DrillRecord, UndoneRecord};
use crate::agent::task::TaskRuntime;
use skep_proto::error::with_causes;

/// Re-executes the daemon without a graceful shutdown. Returns only on failure.
pub type RestartFn = Arc<dyn Fn() -> io::Error + Send + Sync>;
/// Partitions this node from the others until the returned guard is dropped.
pub(crate) type PartitionFn =
    Arc<dyn Fn(&PartitionPorts) -> Result<Box<dyn Send>, String> + Send + Sync>;

/// Interval for killing containers while a node is down, which also catches those that were just starting.
const KILL_EVERY: Duration = Duration::from_millis(250);

/// The mechanisms with which drills inject faults.
#[derive(Clone)]
pub(crate) struct FaultInjectors {
    pub(crate) again: RestartFn,
    pub(crate) cutter: PartitionFn,
    /// A disk drill fills the file system of this directory.
    pub(crate) data_root: PathBuf,
}

/// Interval for refilling space that becomes free during a disk drill.
const FILL_EVERY: Duration = Duration::from_millis(250);

/// Returns the real network partitioner.
pub(crate) fn cutter() -> PartitionFn {
    Arc::new(|ports| match Partition::open(&ports.tcp, &ports.udp) {
        Ok(cut) => Ok(Box::new(cut) as Box<dyn Send>),
        Err(error) => Err(with_causes(&error)),
    })
}

/// What the managers order.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) fault: Fault,
    /// The daemon and the containers are frozen while the node is cut off.
    pub(crate) freezes: bool,
}

/// The status of the last drill, as reported to managers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct DrillStatus {
    pub(crate) id: DrillId,
    pub(crate) undone: Option<UndoReport>,
    /// This node was partitioned, so its session must be reopened.
    pub(crate) was_cut: bool,
}

/// Runs the drills that managers request.
pub(crate) struct Drills<E, K> {
    agent: Arc<Agent<E, K>>,
    db: Db,
    means: FaultInjectors,
    running: Mutex<Running>,
    updates: watch::Sender<Option<DrillStatus>>,
    /// How long the daemon is to stay away, once a reboot is due.
    reboot: watch::Sender<Option<Duration>>,
}

#[derive(Default)]
struct Running {
    last: Option<DrillId>,
    present: Option<(CancellationToken, JoinHandle<()>)>,
}

fn since(accepted_ms: u64, now: WallTime) -> Duration {
    Duration::from_millis(now.unix_millis().saturating_sub(accepted_ms))
}

impl<E: TaskRuntime, K: Kernel> Drills<E, K> {
    /// Loads the previous daemon's record. A drill that was in progress ended with that daemon.
    pub(crate) async fn open(
        agent: &Arc<Agent<E, K>>,
        db: &Db,
        means: FaultInjectors,
    ) -> Result<Arc<Self>, DbError> {
        pause::recover(&means.data_root);
        let mut kept = db.drill()?;
        if let Some(record) = kept.as_mut().filter(|record| record.undone.is_none()) {
            let after = millis(since(record.accepted_ms, WallTime::now()));
            let error = match record.restarts {
                true => String::new(),
                false => {
                    "the daemon of this node ended in the middle of the drill, which also reverted the failure"
                        .to_owned()
                }
            };
            record.undone = Some(UndoneRecord {
                failed_after_ms: after.min(record.fuse_ms),
                undone_after_ms: after,
                error,
            });
            db.keep_drill(record).await?;
        }
        let status = kept.map(|record| drill_status(&record));
        let (agent, db) = (Arc::clone(agent), db.clone());
        Ok(Arc::new(Self::new(agent, db, means, status)))
    }

    fn new(
        agent: Arc<Agent<E, K>>,
        db: Db,
        means: FaultInjectors,
        reported: Option<DrillStatus>,
    ) -> Self {
        let last = reported.as_ref().map(|status| status.id);
        Self {
            agent,
            db,
            means,
            running: Mutex::new(Running {
                last,
                present: None,
            }),
            updates: watch::Sender::new(reported),
            reboot: watch::Sender::new(None),
        }
    }

    /// Subscribes to the drill status.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<DrillStatus>> {
        self.updates.subscribe()
    }

    /// Watches for a reboot drill, which the daemon carries out.
    pub(crate) fn reboots(&self) -> watch::Receiver<Option<Duration>> {
        self.reboot.subscribe()
    }

    /// Applies the managers' order: starts a drill, at most once, or stops the current one on `None`.
    pub(crate) async fn take(self: &Arc<Self>, order: Option<Order>) {
        let mut running = self.running.lock().await;
        let Some(order) = order else {
            if let Some((stop, _)) = &running.present {
                stop.cancel();
            }
            return;
        };
        let fault = &order.fault;
        if running.last == Some(fault.id) {
            return;
        }
        end(&mut running).await;
        running.last = Some(fault.id);
        let record = DrillRecord {
            id: fault.id.bits(),
            accepted_ms: WallTime::now().unix_millis(),
            fuse_ms: millis(fault.fuse),
            restarts: fault.what == FaultTarget::Daemon,
            undone: None,
        };
        if let Err(error) = self.db.keep_drill(&record).await {
            // A drill that cannot be saved does not start.
            let undone = undone(Duration::ZERO, Duration::ZERO, with_causes(&error));
            self.publish(fault, Some(undone));
            return;
        }
        tracing::warn!(drill.id = %fault.id, what = ?fault.what, "a drill begins");
        self.publish(fault, None);
        let stop = CancellationToken::new();
        let execution = tokio::spawn(Arc::clone(self).execute(order, record, stop.clone()));
        running.present = Some((stop, execution));
    }

    /// Reports that this node cannot run a drill.
    pub(crate) async fn refuse(&self, id: DrillId, error: String) {
        let mut running = self.running.lock().await;
        if running.last == Some(id) {
            return;
        }
        end(&mut running).await;
        running.last = Some(id);
        self.updates.send_replace(Some(DrillStatus {
            id,
            undone: Some(undone(Duration::ZERO, Duration::ZERO, error)),
            was_cut: false,
        }));
    }

    /// Stops the current drill. The daemon calls this before it shuts down.
    pub(crate) async fn stop(&self) {
        end(&mut *self.running.lock().await).await;
    }

    async fn execute(self: Arc<Self>, order: Order, record: DrillRecord, stop: CancellationToken) {
        let (fault, accepted) = (&order.fault, Instant::now());
        let burnt = tokio::select! {
            () = tokio::time::sleep(fault.fuse) => true,
            () = stop.cancelled() => false,
        };
        if burnt && fault.what == FaultTarget::Daemon && !fault.lasts.is_zero() {
            // The next daemon reports its end.
            self.reboot
                .send_replace(Some(fault.lasts.min(MAX_DURATION)));
            return;
        }
        let failed_after = accepted.elapsed();
        let done = match burnt {
            true => self.fail(&order, &stop).await,
            false => Err("the drill was called off before it started".to_owned()),
        };
        // A fault that was never injected has no duration.
        let undone = match done {
            Ok(took) => undone(failed_after + took, accepted.elapsed(), String::new()),
            Err(error) => undone(failed_after, failed_after, error),
        };
        tracing::warn!(drill.id = %fault.id, error = undone.error, "a drill has ended");
        let record = DrillRecord {
            undone: Some(UndoneRecord {
                failed_after_ms: millis(undone.failed_after),
                undone_after_ms: millis(undone.undone_after),
                error: undone.error.clone(),
            }),
            ..record
        };
        if let Err(error) = self.db.keep_drill(&record).await {
            tracing::warn!(
                error = with_causes(&error),
                "cannot save the end of a drill"
            );
        }
        self.publish(fault, Some(undone));
    }

    /// Injects the fault until it is over. Returns how long it took to take effect.
    async fn fail(&self, order: &Order, stop: &CancellationToken) -> Result<Duration, String> {
        let fault = &order.fault;
        let over = async {
            tokio::select! {
                () = tokio::time::sleep(fault.lasts.min(MAX_DURATION)) => {}
                () = stop.cancelled() => {}
            }
        };
        match &fault.what {
            FaultTarget::Task(task) => self.kill(*task).await.map(|()| Duration::ZERO),
            FaultTarget::Daemon => {
                let error = (self.means.again)();
                Err(format!("cannot restart the daemon: {error}"))
            }
            FaultTarget::Link(ports) => {
                let cut = self.cut(ports).await?;
                if order.freezes {
                    self.freeze(fault.lasts.min(MAX_DURATION)).await?;
                } else {
                    over.await;
                }
                drop(cut);
                Ok(Duration::ZERO)
            }
            FaultTarget::Disk(fill) => {
                let (root, fill) = (self.means.data_root.clone(), *fill);
                let filler = off_runtime(move || Filler::open(&root, fill)).await?;
                full(filler, over).await
            }
            FaultTarget::Node(ports) => {
                // Partition first, so that managers do not learn that the containers exited.
                let cut = self.cut(ports).await?;
                tokio::select! {
                    () = over => {}
                    () = self.kill_on() => {}
                }
                drop(cut);
                Ok(Duration::ZERO)
            }
        }
    }

    async fn cut(&self, ports: &PartitionPorts) -> Result<Box<dyn Send>, String> {
        let (cutter, ports) = (Arc::clone(&self.means.cutter), ports.clone());
        off_runtime(move || cutter(&ports)).await
    }

    async fn freeze(&self, duration: Duration) -> Result<(), String> {
        let tasks = self.agent.known().await.into_iter();
        let groups = Vec::from_iter(tasks.filter_map(|task| self.agent.exec().cgroup(task)));
        let data_root = self.means.data_root.clone();
        off_runtime(move || pause::pause(&data_root, &groups, duration)).await
    }

    async fn kill(&self, task: TaskId) -> Result<(), String> {
        let killed = self.agent.exec().kill(task).await;
        killed.map_err(|error| format!("cannot kill the task: {error}"))
    }

    /// Keeps killing every container on this node; never returns.
    async fn kill_on(&self) {
        loop {
            for task in self.agent.known().await {
                // Fails for a task that is not running yet, or no longer.
                if let Err(error) = self.agent.exec().kill(task).await {
                    tracing::debug!(task.id = %task, %error, "cannot kill the task");
                }
            }
            tokio::time::sleep(KILL_EVERY).await;
        }
    }

    fn publish(&self, fault: &Fault, undone: Option<UndoReport>) {
        let cuts = matches!(fault.what, FaultTarget::Link(_) | FaultTarget::Node(_));
        self.updates.send_replace(Some(DrillStatus {
            id: fault.id,
            was_cut: cuts && undone.is_some(),
            undone,
        }));
    }
}

/// Keeps the file system full until `over` completes, then frees the space. Returns how long it took to fill, or zero
/// if it never became full.
async fn full(mut filler: Filler, over: impl Future<Output = ()>) -> Result<Duration, String> {
    tokio::pin!(over);
    let (begin, mut took) = (Instant::now(), None);
    loop {
        let filled = off_runtime(move || {
            let filled = filler.fill();
            let filled = filled.map_err(|error| format!("cannot fill the file system: {error}"))?;
            Ok((filler, filled))
        });
        let filled = filled.await?;
        filler = filled.0;
        let pause = match filled.1 {
            Filled::Partly => Duration::ZERO,
            Filled::Whole => {
                took.get_or_insert_with(|| begin.elapsed());
                FILL_EVERY
            }
        };
        tokio::select! {
            biased;
            () = &mut over => break,
            () = tokio::time::sleep(pause) => {}
        }
    }
    off_runtime(move || {
        drop(filler);
        Ok(took.unwrap_or_default())
    })
    .await
}

async fn off_runtime<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let done = skep_runtime::blocking::spawn(work).await;
    done.unwrap_or_else(|_| Err("the daemon is shutting down".to_owned()))
}

async fn end(running: &mut Running) {
    if let Some((stop, execution)) = running.present.take() {
        stop.cancel();
        // This fails only if the task was aborted, and then there is nothing to wait for.
        let _ = execution.await;
    }
}

fn undone(failed_after: Duration, undone_after: Duration, error: String) -> UndoReport {
    UndoReport {
        failed_after,
        undone_after,
        error,
    }
}

fn drill_status(record: &DrillRecord) -> DrillStatus {
    let of_record = |it: &UndoneRecord| {
        undone(
            Duration::from_millis(it.failed_after_ms),
            Duration::from_millis(it.undone_after_ms),
            it.error.clone(),
        )
    };
    DrillStatus {
        id: DrillId::new(record.id),
        undone: record.undone.as_ref().map(of_record),
        was_cut: false,
    }
}

#[cfg(test)]
pub(crate) mod tests;

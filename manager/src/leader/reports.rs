//! Batches the reports of all workers into one log entry at a time, keeping only the latest status of each task.

use std::collections::BTreeMap;

use skep_proto::ids::{NodeId, TaskId};
use skep_proto::task::{TaskCondition, TaskStatus};
use tokio::sync::{mpsc, oneshot};

use crate::raft_store::RaftStore;
use crate::state::{Change, Entry, State};

/// Capacity of the report queue; a session blocks while it is full.
const QUEUE_CAPACITY: usize = 1024;
/// Maximum bytes of status changes per entry, which is limited to 1 MiB.
const MAX_BATCH_BYTES: usize = 768 << 10;
/// Size of a status change in bytes, excluding its message and error texts.
const STATUS_OVERHEAD: usize = 100;

/// Those of a report's tasks that have any.
pub(crate) type TaskConditions = BTreeMap<TaskId, TaskCondition>;

/// A report waiting to be committed.
struct PendingReport {
    node: NodeId,
    tasks: Vec<(TaskId, TaskStatus)>,
    /// `None` from an outdated worker, which states them only in sentences.
    conditions: Option<TaskConditions>,
    committed: oneshot::Sender<()>,
}

/// Submits reports. Cheap to clone.
#[derive(Clone)]
pub struct Reports {
    sender: mpsc::Sender<PendingReport>,
}

/// Batches and commits the submitted reports.
pub struct ReportBatcher {
    receiver: mpsc::Receiver<PendingReport>,
}

/// Creates the report queue and returns both ends.
pub fn channel() -> (Reports, ReportBatcher) {
    let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
    (Reports { sender }, ReportBatcher { receiver })
}

impl Reports {
    /// Submits a report of `node` and waits until it is committed. Returns `false` if the commit is not confirmed; the
    /// worker then reports again.
    pub(crate) async fn commit(
        &self,
        node: NodeId,
        tasks: Vec<(TaskId, TaskStatus)>,
        conditions: Option<TaskConditions>,
    ) -> bool {
        let (committed, done) = oneshot::channel();
        // Truncate the texts: a status too large for any entry would block the reports of all other workers.
        let tasks = tasks.into_iter();
        let waiting = PendingReport {
            node,
            tasks: tasks.map(|(task, it)| (task, it.shortened())).collect(),
            conditions,
            committed,
        };
        self.sender.send(waiting).await.is_ok() && done.await.is_ok()
    }
}

impl ReportBatcher {
    /// Proposes entries until the last sender is dropped. One entry is in flight at a time; reports that arrive
    /// meanwhile go into the next.
    pub async fn run(mut self, store: RaftStore) {
        let mut batch = Vec::new();
        while self.receiver.recv_many(&mut batch, QUEUE_CAPACITY).await > 0 {
            let mut left = std::mem::take(&mut batch);
            while !left.is_empty() {
                let (entry, waiters) = gather(&store.stale(), &mut left);
                let committed = entry.changes.is_empty() || store.propose(entry).await.is_ok();
                if !committed {
                    // Dropping the senders signals the failure to the sessions.
                    break;
                }
                for teller in waiters {
                    if teller.send(()).is_err() {
                        tracing::debug!("a session ended before its report was acknowledged");
                    }
                }
            }
        }
    }
}

/// Takes reports from `left` until the entry is full; the rest of the last one goes into the next entry. Skips a status
/// that is not new, or whose task belongs to another node.
fn gather(state: &State, left: &mut Vec<PendingReport>) -> (Entry, Vec<oneshot::Sender<()>>) {
    let mut last: BTreeMap<TaskId, TaskStatus> = BTreeMap::new();
    let mut conditions = BTreeMap::new();
    let (mut whole, mut capacity) = (0, MAX_BATCH_BYTES);
    for report in left.iter_mut() {
        while let Some((task, status)) = report.tasks.pop_if(|(_, it)| size(it) <= capacity) {
            let known = state
                .task(task)
                .filter(|known| known.node == Some(report.node));
            let changed = known
                .is_some_and(|known| known.status != status && known.status.state <= status.state);
            let newer = last
                .get(&task)
                .is_none_or(|other| other.state <= status.state);
            if changed && newer {
                capacity = capacity.saturating_sub(size(&status));
                let condition = report.conditions.as_ref().and_then(|reported| {
                    let condition = reported.get(&task).copied().unwrap_or_default();
                    state.store_task_condition(task, &status, condition)
                });
                conditions.insert(task, condition);
                last.insert(task, status);
            }
        }
        if !report.tasks.is_empty() {
            break;
        }
        whole += 1;
    }
    let waiters = left.drain(..whole).map(|report| report.committed).collect();
    let changes = last
        .into_iter()
        .map(|(task, status)| Change::Observed { task, status })
        .chain(conditions.into_values().flatten());
    (Entry::new(changes.collect()), waiters)
}

fn size(status: &TaskStatus) -> usize {
    STATUS_OVERHEAD + status.message.len() + status.error.len()
}

#[cfg(test)]
mod tests;

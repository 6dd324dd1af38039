//! Commits what the worker of one session reports.

use std::time::{Duration, Instant};

use skep_proto::assignment::TaskData;
use skep_proto::ids::TaskId;
use skep_proto::network::NetworkHealth;
use skep_proto::task::TaskStatus;
use tokio::sync::mpsc;

use super::Dispatch;
use super::describe::{
    Described, keep_network_health, keep_part, keep_task_data, keep_vanished, keep_volumes,
};
use super::message::ToWorker;
use super::pacer::Pacer;
use crate::leader::Session;
use crate::leader::reports::TaskConditions;

/// Delay before a session ends after a failed commit: the worker reconnects and reports again immediately, and a full
/// disk stays full for a while.
const COMMIT_FAILURE_DELAY: Duration = Duration::from_secs(1);

/// The parts of a worker's messages that are stored in `State`.
pub(super) enum Durable {
    /// From a report.
    Report {
        number: u64,
        tasks: Vec<(TaskId, TaskStatus)>,
        conditions: Option<TaskConditions>,
        volumes: Option<Vec<String>>,
        data: Vec<(TaskId, TaskData)>,
        network: Option<NetworkHealth>,
    },
    Described(Described),
    /// The worker has stored an assignment, so its node counts as up once the reports before this are committed. The planner
    /// would otherwise take back a task that ended while the node was away.
    Ready,
}

/// Commits the worker's reports in order and acknowledges each. Returns on the first failed commit: the session then
/// ends, and the worker reports again.
pub(super) async fn commit_reports(
    dispatch: Dispatch,
    session: Session,
    mut reports: mpsc::Receiver<Durable>,
    sender: mpsc::Sender<ToWorker>,
    mut pacer: Pacer,
) {
    let mut is_first_list = dispatch.live.start_of(session.node).first_volume_list;
    while let Some(durable) = reports.recv().await {
        let (number, tasks, conditions, volumes, data, network) = match durable {
            Durable::Report {
                number,
                tasks,
                conditions,
                volumes,
                data,
                network,
            } => (number, tasks, conditions, volumes, data, network),
            Durable::Described(part) => {
                if !keep_part(&dispatch, session.node, part).await {
                    break;
                }
                continue;
            }
            Durable::Ready => {
                dispatch.live.ready(&session);
                continue;
            }
        };
        if let Some(volumes) = &volumes
            && std::mem::take(&mut is_first_list)
            && !keep_vanished(&dispatch, session.node, volumes).await
        {
            break;
        }
        let kept = match &volumes {
            Some(volumes) => keep_volumes(&dispatch, session.node, volumes).await,
            None => true,
        };
        // The planner may place a successor as soon as it sees a status.
        let kept = kept && keep_task_data(&dispatch, session.node, data).await;
        let kept = match &network {
            Some(health) if kept => keep_network_health(&dispatch, session.node, health).await,
            _ => kept,
        };
        if !tasks.is_empty() {
            pacer.record(Instant::now());
        }
        let committed = kept
            && (tasks.is_empty()
                || dispatch
                    .reports
                    .commit(session.node, tasks, conditions)
                    .await);
        // The worker collects further changes until it has the acknowledgement.
        if let Some(delay) = pacer.delay(Instant::now()) {
            tokio::time::sleep(delay).await;
        }
        if !committed || sender.send(ToWorker::Committed(number)).await.is_err() {
            break;
        }
    }
    tokio::time::sleep(COMMIT_FAILURE_DELAY).await;
}

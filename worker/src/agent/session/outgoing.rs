//! Queues a session's messages to the manager.

use std::collections::{BTreeMap, BTreeSet};

use skep_netd::{Kernel, Netd};
use skep_proto::encryption::EncryptionReport;
use skep_proto::ids::{NodeId, TaskId};
use skep_proto::node::Roots;
use skep_proto::task::TaskCondition;
use skep_proto::wire::{self, WireId};
use tokio::sync::mpsc;
use tokio::time::Interval;

use super::SessionError;
use crate::agent::drill::DrillStatus;
use crate::cluster::report::Outbox;

pub(super) type Sender = mpsc::Sender<wire::WorkerMessage>;

pub(super) fn send(
    sender: &Sender,
    message: wire::worker_message::Message,
) -> Result<(), SessionError> {
    let message = wire::WorkerMessage {
        message: Some(message),
        ..Default::default()
    };
    sender.try_send(message).map_err(|_| SessionError::Full)
}

pub(super) fn send_beat(sender: &Sender, outbox: &Outbox) -> Result<(), SessionError> {
    let disk_fault = outbox.disk_fault();
    send(
        sender,
        wire::worker_message::Message::Beat(wire::Beat { disk_fault }),
    )
}

/// Tells the leader which of the nodes that it does not hear from this node `reaches`.
pub(super) fn send_reached(
    sender: &Sender,
    silent: &[Vec<u8>],
    reaches: impl Fn(NodeId) -> bool,
    has_beacon: impl Fn(NodeId) -> bool,
) -> Result<(), SessionError> {
    let is_reached = |id: &&Vec<u8>| wire::id(id, "silent_nodes").is_ok_and(&reaches);
    let nodes = Vec::from_iter(silent.iter().filter(is_reached).cloned());
    if nodes.is_empty() {
        return Ok(());
    }

    let is_confirmed = |id: &&Vec<u8>| wire::id(id, "silent_nodes").is_ok_and(&has_beacon);
    let confirmed = Vec::from_iter(nodes.iter().filter(is_confirmed).cloned());
    let reached = wire::ReachedNodes { nodes, confirmed };
    send(sender, wire::worker_message::Message::Reached(reached))
}

/// Sends the next report, if there is one. `number` is that of the last.
pub(super) fn send_report(
    sender: &Sender,
    outbox: &Outbox,
    number: &mut u64,
) -> Result<(), SessionError> {
    let Some(report) = outbox.next() else {
        return Ok(());
    };
    *number += 1;
    let tasks_with = |has: fn(TaskCondition) -> bool| {
        let tasks = report.tasks.iter().map(|(task, _)| *task);
        Vec::from_iter(
            tasks
                .filter(|task| has(outbox.condition_of(*task)))
                .map(WireId::to_bytes),
        )
    };
    let conditions = wire::TaskConditions {
        closed_ports: tasks_with(|condition| condition.has_closed_ports),
        stopped_accepting: tasks_with(|condition| condition.has_stopped_accepting),
        listened: tasks_with(|condition| condition.has_listened),
        listened_soon: tasks_with(|condition| condition.has_listened_soon),
        stuck: tasks_with(|condition| condition.is_stuck),
        paused: tasks_with(|condition| condition.is_paused),
        lost_process: tasks_with(|condition| condition.lost_process),
        ended_at_memory_limit: tasks_with(|condition| condition.ended_at_memory_limit),
    };
    let report = wire::NumberedReport {
        number: *number,
        report: Some((&report).into()),
    };
    let message = wire::WorkerMessage {
        message: Some(wire::worker_message::Message::Report(report)),
        conditions: Some(conditions),
    };
    sender.try_send(message).map_err(|_| SessionError::Full)
}

/// Sends the status of the last drill. Repeated in each session, since it may not have been received.
pub(super) fn send_drill_status(
    sender: &Sender,
    status: Option<DrillStatus>,
) -> Result<(), SessionError> {
    let Some(status) = status else {
        return Ok(());
    };
    let message = wire::DrillSaid {
        id: status.id.bits().to_be_bytes().to_vec(),
        undone: status.undone.as_ref().map(Into::into),
    };
    send(sender, wire::worker_message::Message::Drill(message))
}

/// Sends the roots that this node's identity chains to, if they differ from `reported`. Returns the current roots.
pub(super) fn send_roots(
    sender: &Sender,
    roots: Option<Roots>,
    reported: Option<Roots>,
) -> Result<Option<Roots>, SessionError> {
    if let Some(roots) = roots.filter(|roots| reported != Some(*roots)) {
        send(sender, wire::worker_message::Message::Roots(roots.into()))?;
    }
    Ok(roots)
}

/// Sends the confirmation of a stage of the encryption of all traffic, if it differs from `sent`.
pub(super) fn send_encryption(
    sender: &Sender,
    report: Option<EncryptionReport>,
    sent: &mut Option<EncryptionReport>,
) -> Result<(), SessionError> {
    let Some(report) = report.filter(|report| sent.as_ref() != Some(report)) else {
        return Ok(());
    };
    let message = wire::worker_message::Message::Encryption((&report).into());
    *sent = Some(report);
    send(sender, message)
}

/// Sends the tasks that have never answered a probe, if they differ from `sent`.
pub(super) fn send_silent_tasks(
    sender: &Sender,
    silent: BTreeSet<TaskId>,
    sent: &mut BTreeSet<TaskId>,
) -> Result<(), SessionError> {
    if *sent == silent {
        return Ok(());
    }
    let tasks = silent.iter().map(|task| task.to_bytes()).collect();
    *sent = silent;
    let message = wire::SilentTasks { tasks };
    send(sender, wire::worker_message::Message::SilentTasks(message))
}

/// Sends what the probes of the peers and of the disk have found, if it differs from `sent`.
pub(super) fn send_probes<K: Kernel>(
    sender: &Sender,
    netd: &Netd<K>,
    outbox: &Outbox,
    sent: &mut wire::ProbeReport,
) -> Result<(), SessionError> {
    let memory = outbox
        .memory_pressure()
        .map(|pressure| wire::MemoryPressure {
            grown: pressure.grown.unwrap_or_default(),
            killed: pressure.killed.unwrap_or_default(),
        });
    let report = wire::ProbeReport {
        memory,
        unreachable: netd
            .unreachable_peers()
            .into_iter()
            .map(WireId::to_bytes)
            .collect(),
        lossy: netd
            .lossy_peers()
            .into_iter()
            .map(WireId::to_bytes)
            .collect(),
        narrow: netd
            .narrow_peers()
            .into_iter()
            .map(WireId::to_bytes)
            .collect(),
        exited: netd
            .exited_peer_tasks()
            .into_iter()
            .map(WireId::to_bytes)
            .collect(),
        hears_nobody: netd.hears_nobody(),
        slow_disk: outbox.has_slow_disk(),
    };
    if *sent == report {
        return Ok(());
    }
    sent.clone_from(&report);
    send(sender, wire::worker_message::Message::Probes(report))
}

/// Sends the engine labels if they differ from `sent`. They go in a repeated hello. A new session would do too, but
/// interrupts this node's traffic.
pub(super) fn send_labels(
    sender: &Sender,
    labels: BTreeMap<String, String>,
    sent: &mut BTreeMap<String, String>,
) -> Result<(), SessionError> {
    if labels == *sent {
        return Ok(());
    }
    sent.clone_from(&labels);
    let hello = wire::Hello::describing(wire::NodeDescription {
        labels,
        ..Default::default()
    });
    send(sender, wire::worker_message::Message::Hello(hello))
}

/// Runs `work` while sending heartbeats: applying a message writes to disk, which can be slow.
pub(super) async fn with_heartbeats<T>(
    ticker: &mut Interval,
    sender: &Sender,
    outbox: &Outbox,
    work: impl Future<Output = T>,
) -> Result<T, SessionError> {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return Ok(done),
            _ = ticker.tick() => send_beat(sender, outbox)?,
        }
    }
}

//! The stored form of a maintenance turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skep_proto::time::ClusterTime;
use skep_proto::wire::{self, WireError, WireId};

use super::{stored, unknown_kind};
use crate::state::{Stop, Turn, TurnPhase};

pub(super) fn write(turn: &Turn) -> stored::Turn {
    let kind = match turn.stop {
        Stop::DaemonRestart => wire::StopKind::DaemonRestart,
        Stop::Reboot | Stop::Outage => wire::StopKind::Reboot,
        Stop::Drain => wire::StopKind::Drain,
        Stop::Removal => wire::StopKind::Removal,
    };
    let moves = turn.moves.iter().map(|(service, task)| stored::TurnMove {
        service: service.to_bytes(),
        task: task.to_bytes(),
    });
    let served = turn
        .served
        .iter()
        .map(|(service, count)| stored::ServingSlots {
            service: service.to_bytes(),
            count: *count,
        });
    stored::Turn {
        node: turn.node.to_bytes(),
        id: turn.id.to_bytes(),
        version: turn.version,
        kind: kind.into(),
        force: turn.force,
        phase: write_phase(turn.phase).into(),
        timeout_ms: u64::try_from(turn.timeout.as_millis()).unwrap_or(u64::MAX),
        requested_ms: turn.requested.millis(),
        deadline_ms: turn.deadline.millis(),
        boot_id: turn.boot_id.clone(),
        with_image_volumes: turn
            .with_image_volumes
            .iter()
            .map(|service| service.to_bytes())
            .collect(),
        moves: moves.collect(),
        served: served.collect(),
        error: turn.error.clone(),
    }
}

pub(super) fn read(record: stored::Turn) -> Result<Arc<Turn>, WireError> {
    let mut with_image_volumes = BTreeSet::new();
    for service in &record.with_image_volumes {
        with_image_volumes.insert(wire::id(service, "turn.with_image_volumes")?);
    }
    let mut moves = BTreeMap::new();
    for moved in &record.moves {
        moves.insert(
            wire::id(&moved.service, "turn.moves")?,
            wire::id(&moved.task, "turn.moves")?,
        );
    }
    let mut served = BTreeMap::new();
    for slots in &record.served {
        served.insert(wire::id(&slots.service, "turn.served")?, slots.count);
    }

    Ok(Arc::new(Turn {
        node: wire::id(&record.node, "turn.node")?,
        id: wire::id(&record.id, "turn.id")?,
        version: record.version,
        stop: read_stop(record.kind())?,
        force: record.force,
        phase: read_phase(record.phase())?,
        timeout: Duration::from_millis(record.timeout_ms),
        requested: ClusterTime::from_millis(record.requested_ms),
        deadline: ClusterTime::from_millis(record.deadline_ms),
        boot_id: record.boot_id,
        with_image_volumes,
        moves,
        served,
        error: record.error,
    }))
}

pub(crate) fn read_stop(kind: wire::StopKind) -> Result<Stop, WireError> {
    Ok(match kind {
        wire::StopKind::DaemonRestart => Stop::DaemonRestart,
        wire::StopKind::Reboot => Stop::Reboot,
        wire::StopKind::Drain => Stop::Drain,
        wire::StopKind::Removal => Stop::Removal,
        _ => return Err(unknown_kind("stop")),
    })
}

pub(crate) fn write_phase(phase: TurnPhase) -> wire::TurnPhase {
    match phase {
        TurnPhase::Queued => wire::TurnPhase::Queued,
        TurnPhase::Evacuating => wire::TurnPhase::Evacuating,
        TurnPhase::Ready => wire::TurnPhase::Ready,
        TurnPhase::Claimed => wire::TurnPhase::Claimed,
        TurnPhase::Granted => wire::TurnPhase::Granted,
        TurnPhase::Recovering => wire::TurnPhase::Recovering,
        TurnPhase::Succeeded => wire::TurnPhase::Succeeded,
        TurnPhase::Failed => wire::TurnPhase::Failed,
    }
}

fn read_phase(phase: wire::TurnPhase) -> Result<TurnPhase, WireError> {
    Ok(match phase {
        wire::TurnPhase::Queued => TurnPhase::Queued,
        wire::TurnPhase::Evacuating => TurnPhase::Evacuating,
        wire::TurnPhase::Ready => TurnPhase::Ready,
        wire::TurnPhase::Claimed => TurnPhase::Claimed,
        wire::TurnPhase::Granted => TurnPhase::Granted,
        wire::TurnPhase::Recovering => TurnPhase::Recovering,
        wire::TurnPhase::Succeeded => TurnPhase::Succeeded,
        wire::TurnPhase::Failed => TurnPhase::Failed,
        _ => return Err(unknown_kind("turn.phase")),
    })
}

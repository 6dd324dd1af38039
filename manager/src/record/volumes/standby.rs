//! The stored form of standby copies, and of the operations on them.

use std::time::Duration;

use skep_proto::ids::NodeId;
use skep_proto::time::{ClusterTime, WallTime};
use skep_proto::wire::{self, WireError, WireId, id};

use crate::record::stored::standby_operation::Kind;
use crate::record::{stored, unknown_kind};
use crate::state::{
    Standby, StandbyCapture, StandbyChange, StandbyFailure, StandbyPhase, VolumeOperation,
};

fn write_capture(capture: StandbyCapture) -> stored::StandbyCapture {
    stored::StandbyCapture {
        at_ms: capture.at.millis(),
        wall_ms: capture.wall.unix_millis(),
        origin: capture.origin,
        duration_ms: u64::try_from(capture.duration.as_millis()).unwrap_or(u64::MAX),
    }
}

fn read_capture(from: stored::StandbyCapture) -> StandbyCapture {
    StandbyCapture {
        at: ClusterTime::from_millis(from.at_ms),
        wall: WallTime::from_unix_millis(from.wall_ms),
        origin: from.origin,
        duration: Duration::from_millis(from.duration_ms),
    }
}

fn write_failure(failure: &StandbyFailure) -> stored::StandbyFailure {
    stored::StandbyFailure {
        message: failure.message.clone(),
        is_full: failure.is_full,
    }
}

fn read_failure(from: stored::StandbyFailure) -> StandbyFailure {
    StandbyFailure {
        message: from.message,
        is_full: from.is_full,
    }
}

/// Returns what names a standby copy in a request to the node `receiver`.
pub(crate) fn write_standby(standby: &Standby, receiver: NodeId) -> wire::StandbyCopy {
    wire::StandbyCopy {
        id: standby.id,
        source: standby.source.to_bytes(),
        volumes: standby.volumes.clone(),
        receiver: receiver.to_bytes(),
    }
}

pub(super) fn write(standby: &Standby) -> stored::Standby {
    stored::Standby {
        id: standby.id,
        volumes: standby.volumes.clone(),
        source: standby.source.to_bytes(),
        node: standby.node.to_bytes(),
        phase: i32::from(match standby.phase {
            StandbyPhase::Active => stored::StandbyPhase::Active,
            StandbyPhase::Promoting => stored::StandbyPhase::Promoting,
            StandbyPhase::Ending => stored::StandbyPhase::Ending,
        }),
        capture: standby.capture.map(write_capture),
        failure: standby.failure.as_ref().map(write_failure),
    }
}

pub(super) fn read(from: stored::Standby) -> Result<Standby, WireError> {
    Ok(Standby {
        id: from.id,
        source: id(&from.source, "standby.source")?,
        node: id(&from.node, "standby.node")?,
        phase: match stored::StandbyPhase::try_from(from.phase) {
            Ok(stored::StandbyPhase::Active) => StandbyPhase::Active,
            Ok(stored::StandbyPhase::Promoting) => StandbyPhase::Promoting,
            Ok(stored::StandbyPhase::Ending) => StandbyPhase::Ending,
            Err(_) => return Err(unknown_kind("standby.phase")),
        },
        volumes: from.volumes,
        capture: from.capture.map(read_capture),
        failure: from.failure.map(read_failure),
    })
}

pub(super) fn write_creation(
    volumes: &[String],
    source: NodeId,
    node: NodeId,
) -> stored::StandbyOperation {
    let standby = stored::Standby {
        volumes: volumes.to_vec(),
        source: source.to_bytes(),
        node: node.to_bytes(),
        ..stored::Standby::default()
    };
    stored::StandbyOperation {
        id: 0,
        kind: Some(Kind::Create(standby)),
    }
}

pub(super) fn write_change(id: u64, change: &StandbyChange) -> stored::StandbyOperation {
    let kind = match change {
        StandbyChange::Refreshed(capture) => Kind::Refreshed(write_capture(*capture)),
        StandbyChange::Failed(failure) => Kind::Failed(write_failure(failure)),
        StandbyChange::Promote { is_source_away } => Kind::Promote(*is_source_away),
        StandbyChange::Installed { was_found } => Kind::Installed(*was_found),
        StandbyChange::End => Kind::End(stored::Empty {}),
        StandbyChange::Forget => Kind::Forget(stored::Empty {}),
    };
    stored::StandbyOperation {
        id,
        kind: Some(kind),
    }
}

pub(super) fn read_operation(from: stored::StandbyOperation) -> Result<VolumeOperation, WireError> {
    let change = match from.kind.ok_or_else(|| unknown_kind("standby"))? {
        Kind::Create(record) => {
            let standby = read(record)?;
            return Ok(VolumeOperation::CreateStandby {
                volumes: standby.volumes,
                source: standby.source,
                node: standby.node,
            });
        }
        Kind::Refreshed(capture) => StandbyChange::Refreshed(read_capture(capture)),
        Kind::Failed(failure) => StandbyChange::Failed(read_failure(failure)),
        Kind::Promote(is_source_away) => StandbyChange::Promote { is_source_away },
        Kind::Installed(was_found) => StandbyChange::Installed { was_found },
        Kind::End(_) => StandbyChange::End,
        Kind::Forget(_) => StandbyChange::Forget,
    };
    Ok(VolumeOperation::Standby(from.id, change))
}

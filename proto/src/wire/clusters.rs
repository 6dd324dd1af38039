//! Wire conversions for the cluster object, including its secrets: for the Raft log and snapshots only.

use std::time::Duration;

use super::field::{bytes, enumeration, id, list, message, millis, number, secret};
use super::{WireError, WireId};
use crate::cluster::{Authority, Cluster, ClusterSpec, JoinSecrets, Rotation};
use crate::level::KNOWN;
use crate::time::{ClusterTime, WallTime};
use crate::unlock::{Autolock, UnlockKey};
use crate::volume_move::VolumeMove;
use crate::wire;

impl From<&Cluster> for wire::Cluster {
    fn from(cluster: &Cluster) -> Self {
        Self {
            id: cluster.id.to_bytes(),
            version: cluster.version,
            created_ms: cluster.created.unix_millis(),
            spec: Some((&cluster.spec).into()),
            authority: Some((&cluster.authority).into()),
            tokens: Some((&cluster.tokens).into()),
            feature_level: cluster.feature_level,
            incarnation: cluster.incarnation,
            unlock_key: unlock_bytes(cluster.unlock.as_ref()),
            rotation: cluster.rotation.as_ref().map(Into::into),
            volume_moves: cluster.volume_moves.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<wire::Cluster> for Cluster {
    type Error = WireError;

    fn try_from(from: wire::Cluster) -> Result<Self, WireError> {
        Ok(Self {
            id: id(&from.id, "id")?,
            version: from.version,
            created: WallTime::from_unix_millis(from.created_ms),
            spec: message(from.spec, "spec")?,
            authority: message(from.authority, "authority")?,
            tokens: message(from.tokens, "tokens")?,
            feature_level: known(from.feature_level)?,
            incarnation: from.incarnation,
            unlock: unlock_key(from.unlock_key.as_deref())?,
            rotation: from.rotation.map(Rotation::try_from).transpose()?,
            volume_moves: list(from.volume_moves, "volume_moves")?,
        })
    }
}

impl From<&VolumeMove> for wire::VolumeMove {
    fn from(record: &VolumeMove) -> Self {
        Self {
            id: record.id,
            volumes: record.volumes.clone(),
            shared: record.shared.clone(),
            from: record.from.to_bytes(),
            to: record.to.to_bytes(),
            phase: wire::MovePhase::from(record.phase).into(),
            started_ms: record.started.millis(),
            since_ms: record.since.millis(),
            error: record.error.clone(),
        }
    }
}

impl TryFrom<wire::VolumeMove> for VolumeMove {
    type Error = WireError;

    fn try_from(from: wire::VolumeMove) -> Result<Self, WireError> {
        Ok(Self {
            id: from.id,
            volumes: from.volumes,
            shared: from.shared,
            from: id(&from.from, "from")?,
            to: id(&from.to, "to")?,
            phase: enumeration::<wire::MovePhase, _>(from.phase, "phase")?,
            started: ClusterTime::from_millis(from.started_ms),
            since: ClusterTime::from_millis(from.since_ms),
            error: from.error,
        })
    }
}

impl From<&Rotation> for wire::cluster::Rotation {
    fn from(rotation: &Rotation) -> Self {
        match rotation {
            Rotation::Begun {
                next,
                cross,
                tokens,
            } => Self::RotationBegun(wire::RotationBegun {
                next: Some(next.into()),
                cross: cross.clone(),
                tokens: Some(tokens.into()),
            }),
            Rotation::Over { former, cross } => Self::RotationOver(wire::RotationOver {
                former: former.clone(),
                cross: cross.clone(),
            }),
        }
    }
}

impl TryFrom<wire::cluster::Rotation> for Rotation {
    type Error = WireError;

    fn try_from(from: wire::cluster::Rotation) -> Result<Self, WireError> {
        use wire::cluster::Rotation as Wire;
        Ok(match from {
            Wire::RotationBegun(begun) => Self::Begun {
                next: message(begun.next, "rotation_begun.next")?,
                cross: begun.cross,
                tokens: message(begun.tokens, "rotation_begun.tokens")?,
            },
            Wire::RotationOver(over) => Self::Over {
                former: over.former,
                cross: over.cross,
            },
        })
    }
}

fn unlock_bytes(key: Option<&UnlockKey>) -> Option<Vec<u8>> {
    key.map(|key| key.bytes().to_vec())
}

fn unlock_key(from: Option<&[u8]>) -> Result<Option<UnlockKey>, WireError> {
    let read = from.map(|from| bytes(from, "unlock_key"));
    Ok(read.transpose()?.map(UnlockKey::new))
}

impl From<&Autolock> for wire::Lock {
    fn from(lock: &Autolock) -> Self {
        Self {
            unlock_key: unlock_bytes(lock.key.as_ref()),
            version: lock.version,
        }
    }
}

impl TryFrom<wire::Lock> for Autolock {
    type Error = WireError;

    fn try_from(from: wire::Lock) -> Result<Self, WireError> {
        Ok(Self {
            key: unlock_key(from.unlock_key.as_deref())?,
            version: from.version,
        })
    }
}

/// Rejects a feature level above this release's: a manager must stop rather than skip what it does not understand.
fn known(level: u32) -> Result<u32, WireError> {
    if level <= KNOWN {
        return Ok(level);
    }
    Err(WireError::new(
        "feature_level",
        format!(
            "is {level}, and this release of skep knows levels up to {KNOWN}: install the release that the other \
             managers run"
        ),
    ))
}

impl From<&Authority> for wire::Authority {
    fn from(authority: &Authority) -> Self {
        Self {
            certificate: authority.certificate.clone(),
            key: authority.key.clone(),
        }
    }
}

impl TryFrom<wire::Authority> for Authority {
    type Error = WireError;

    fn try_from(from: wire::Authority) -> Result<Self, WireError> {
        Ok(Self {
            certificate: from.certificate,
            key: from.key,
        })
    }
}

impl From<&JoinSecrets> for wire::JoinSecrets {
    fn from(secrets: &JoinSecrets) -> Self {
        Self {
            worker: secrets.worker.to_vec(),
            manager: secrets.manager.to_vec(),
        }
    }
}

impl TryFrom<wire::JoinSecrets> for JoinSecrets {
    type Error = WireError;

    fn try_from(from: wire::JoinSecrets) -> Result<Self, WireError> {
        Ok(Self {
            worker: secret(&from.worker, "worker")?,
            manager: secret(&from.manager, "manager")?,
        })
    }
}

impl From<&ClusterSpec> for wire::ClusterSpec {
    fn from(spec: &ClusterSpec) -> Self {
        Self {
            heartbeat_ms: millis(spec.heartbeat),
            down_after_ms: millis(spec.down_after),
            orphan_after_ms: millis(spec.orphan_after),
            stateful_lost_after_ms: spec.stateful_lost_after.map(millis),
            rebalance_after_ms: spec.rebalance_after.map(millis),
            task_history: spec.task_history,
            snapshot_interval: spec.snapshot_interval,
            kept_entries: spec.kept_entries,
            force_rotate: spec.force_rotate,
            labels: spec.labels.clone(),
            certificate_expiry_ms: millis(spec.certificate_expiry),
            pool: Some(spec.pool.into()),
            pool_prefix: u32::from(spec.pool_prefix),
            data_path_port: u32::from(spec.data_path_port),
            extra_pools: spec.extra_pools.iter().map(|pool| (*pool).into()).collect(),
            ingress_removed: spec.ingress_removed,
        }
    }
}

impl TryFrom<wire::ClusterSpec> for ClusterSpec {
    type Error = WireError;

    fn try_from(from: wire::ClusterSpec) -> Result<Self, WireError> {
        Ok(Self {
            heartbeat: Duration::from_millis(from.heartbeat_ms),
            down_after: Duration::from_millis(from.down_after_ms),
            orphan_after: Duration::from_millis(from.orphan_after_ms),
            stateful_lost_after: from.stateful_lost_after_ms.map(Duration::from_millis),
            rebalance_after: from.rebalance_after_ms.map(Duration::from_millis),
            task_history: from.task_history,
            snapshot_interval: from.snapshot_interval,
            kept_entries: from.kept_entries,
            force_rotate: from.force_rotate,
            labels: from.labels,
            certificate_expiry: Duration::from_millis(from.certificate_expiry_ms),
            pool: message(from.pool, "pool")?,
            pool_prefix: number(from.pool_prefix, "pool_prefix")?,
            data_path_port: number(from.data_path_port, "data_path_port")?,
            extra_pools: list(from.extra_pools, "extra_pools")?,
            ingress_removed: from.ingress_removed,
        })
    }
}

//! Cluster-wide settings.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use skep_proto::cluster::{Cluster, ClusterSpec};
use skep_proto::ids::RequestId;
use skep_proto::node::NodeState;
use skep_proto::unlock::UnlockKey;
use skep_proto::wire::{self, WireError};
use tonic::Status;

use super::Control;
use crate::state::{Answer, Change};

/// Minimum and maximum heartbeat period. Several heartbeats must fit into the time after which a node is marked down.
const HEARTBEAT_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(60));
/// Minimum number of missed heartbeats before a node is marked down.
const MIN_MISSED_HEARTBEATS: u32 = 3;
/// Minimum certificate lifetime, as in Docker.
const MIN_CERT_EXPIRY: Duration = Duration::from_secs(3600);
/// Prefix length of the smallest network, as for `--subnet`.
const MAX_PREFIX_LEN: u8 = 29;
/// Each new network searches the pools in turn.
const MAX_POOLS: usize = 32;

/// The settings to change; `None` keeps the current value.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub(super) heartbeat: Option<Duration>,
    pub(super) down_after: Option<Duration>,
    pub(super) orphan_after: Option<Duration>,
    /// Zero turns the setting off, as for the next field.
    pub(super) stateful_lost_after: Option<Duration>,
    pub(super) rebalance_after: Option<Duration>,
    pub(super) task_history: Option<u32>,
    pub(super) certificate_expiry: Option<Duration>,
    /// Whether managers start locked. Enabling this generates an unlock key.
    pub(super) autolock: Option<bool>,
    /// Address pools to add.
    pub(super) add_pools: Vec<Ipv4Net>,
    pub(super) snapshot_interval: Option<u64>,
    pub(super) kept_entries: Option<u64>,
    pub(super) labels: Option<BTreeMap<String, String>>,
}

impl TryFrom<wire::UpdateClusterRequest> for Settings {
    type Error = WireError;

    fn try_from(message: wire::UpdateClusterRequest) -> Result<Self, WireError> {
        let duration = |millis: Option<u64>| millis.map(Duration::from_millis);
        Ok(Self {
            heartbeat: duration(message.heartbeat_ms),
            down_after: duration(message.down_after_ms),
            orphan_after: duration(message.orphan_after_ms),
            stateful_lost_after: duration(message.stateful_lost_after_ms),
            rebalance_after: duration(message.rebalance_after_ms),
            task_history: message.task_history,
            certificate_expiry: duration(message.certificate_expiry_ms),
            autolock: message.autolock,
            add_pools: wire::list(message.add_pools, "add_pools")?,
            snapshot_interval: message.snapshot_interval,
            kept_entries: message.kept_entries,
            labels: message.labels.map(|it| it.labels),
        })
    }
}

impl Control {
    /// Updates the cluster settings.
    pub(super) async fn update_clu(
        &self,
        request: RequestId,
        settings: Settings,
    ) -> Result<Arc<Cluster>, Status> {
        let state = self.read().await?;
        let old = self.cluster(&state)?;
        if state.answered(request).is_some() {
            return Ok(old);
        }
        let spec = changed(&old.spec, &settings);
        if spec != old.spec {
            checked(&spec)?;
        }
        if spec.extra_pools != old.spec.extra_pools {
            check_pools("--default-addr-pool-add", &spec)?;
        }
        let unlock = match (settings.autolock, &old.unlock) {
            (Some(true), None) => Some(UnlockKey::new(rand::random())),
            (Some(false), _) => None,
            (_, kept) => kept.clone(),
        };
        if spec == old.spec && unlock == old.unlock {
            return Ok(old);
        }
        let paced = spec.heartbeat != old.spec.heartbeat || spec.down_after != old.spec.down_after;
        let new = Cluster {
            spec,
            unlock,
            ..Cluster::clone(&old)
        };
        let changes = vec![Change::PutCluster(Arc::new(new))];
        self.commit(request, Answer::Cluster(old.id), changes)
            .await?;
        if paced {
            // Workers learn the heartbeat period when their session opens, so reopen all sessions.
            self.live.open_anew();
        }
        self.cluster(&self.store.stale())
    }
}

impl Control {
    /// Returns the unlock key, after generating a new one if `rotate` is set.
    pub(super) async fn unlock_with(
        &self,
        request: RequestId,
        rotate: bool,
    ) -> Result<wire::UnlockKeyAnswer, Status> {
        let state = self.read().await?;
        let old = self.cluster(&state)?;
        if rotate && state.answered(request).is_none() {
            if old.unlock.is_none() {
                return Err(Status::failed_precondition(
                    "autolock is off, so there is no unlock key to rotate; turn autolock on with: skep swarm \
                     update --autolock=true",
                ));
            }
            let new = Cluster {
                unlock: Some(UnlockKey::new(rand::random())),
                ..Cluster::clone(&old)
            };
            let changes = vec![Change::PutCluster(Arc::new(new))];
            self.commit(request, Answer::Cluster(old.id), changes)
                .await?;
        }
        let state = self.store.stale();
        let cluster = self.cluster(&state)?;
        let away = state
            .managers()
            .filter(|it| it.status.state == NodeState::Down);
        Ok(wire::UnlockKeyAnswer {
            key: cluster
                .unlock
                .as_ref()
                .map_or_else(String::new, ToString::to_string),
            away: away.map(|it| it.description.hostname.clone()).collect(),
        })
    }
}

fn changed(old: &ClusterSpec, settings: &Settings) -> ClusterSpec {
    let mut extra_pools = old.extra_pools.clone();
    for pool in settings.add_pools.iter().map(Ipv4Net::trunc) {
        if pool != old.pool && !extra_pools.contains(&pool) {
            extra_pools.push(pool);
        }
    }
    let optional = |new: Option<Duration>, old| new.or(old).filter(|it| !it.is_zero());
    ClusterSpec {
        stateful_lost_after: optional(settings.stateful_lost_after, old.stateful_lost_after),
        rebalance_after: optional(settings.rebalance_after, old.rebalance_after),
        extra_pools,
        snapshot_interval: settings.snapshot_interval.or(old.snapshot_interval),
        kept_entries: settings.kept_entries.or(old.kept_entries),
        labels: settings.labels.as_ref().unwrap_or(&old.labels).clone(),
        heartbeat: settings.heartbeat.unwrap_or(old.heartbeat),
        down_after: settings.down_after.unwrap_or(old.down_after),
        orphan_after: settings.orphan_after.unwrap_or(old.orphan_after),
        task_history: settings.task_history.unwrap_or(old.task_history),
        certificate_expiry: settings
            .certificate_expiry
            .unwrap_or(old.certificate_expiry),
        ..old.clone()
    }
}

/// Validates the settings of a new cluster. An address pool cannot be removed later, and with a bad one the cluster
/// could not create a network or publish a port.
///
/// # Errors
/// Names the invalid option and its allowed values.
pub fn validate_init_spec(spec: &ClusterSpec) -> Result<(), Status> {
    check_pools("--default-addr-pool-mask-length", spec)?;
    checked(spec)
}

fn check_pools(field: &str, spec: &ClusterSpec) -> Result<(), Status> {
    let prefix = spec.pool_prefix;
    if spec.extra_pools.len() >= MAX_POOLS {
        return Err(Status::invalid_argument(format!(
            "a cluster can have at most {MAX_POOLS} address pools"
        )));
    }
    match spec
        .pools()
        .find(|pool| prefix < pool.prefix_len() || prefix > MAX_PREFIX_LEN)
    {
        Some(pool) => Err(Status::invalid_argument(format!(
            "{field}: cannot allocate /{prefix} networks from {pool}: a network must fit in the pool, and the mask \
             length must be at most /{MAX_PREFIX_LEN}"
        ))),
        None => Ok(()),
    }
}

pub(super) fn checked(spec: &ClusterSpec) -> Result<(), Status> {
    let (least, max) = HEARTBEAT_RANGE;
    if spec.heartbeat < least || spec.heartbeat > max {
        return Err(Status::invalid_argument(format!(
            "--heartbeat-period: {:?} must be from {least:?} to {max:?}",
            spec.heartbeat
        )));
    }
    for (field, duration) in [
        ("--down-after", spec.down_after),
        ("--orphan-after", spec.orphan_after),
        (
            "--stateful-lost-after",
            spec.stateful_lost_after.unwrap_or_default(),
        ),
        (
            "--rebalance-after",
            spec.rebalance_after.unwrap_or_default(),
        ),
        ("--cert-expiry", spec.certificate_expiry),
    ] {
        skep_proto::validate::duration(field, duration)
            .map_err(|it| crate::rpc::errors::invalid(&it))?;
    }
    skep_proto::validate::labels("labels", &spec.labels, None)
        .map_err(|it| crate::rpc::errors::invalid(&it))?;
    if spec.snapshot_interval == Some(0) {
        return Err(Status::invalid_argument(
            "--snapshot-interval: must be at least 1",
        ));
    }
    let missed = spec.heartbeat.saturating_mul(MIN_MISSED_HEARTBEATS);
    if spec.down_after < missed {
        return Err(Status::invalid_argument(format!(
            "--down-after: {:?} is less than {MIN_MISSED_HEARTBEATS} heartbeats of {:?}, so one lost packet would mark a node \
             down; use at least {missed:?}, or a shorter --heartbeat-period",
            spec.down_after, spec.heartbeat
        )));
    }
    if spec.orphan_after < spec.down_after {
        return Err(Status::invalid_argument(format!(
            "--orphan-after: {:?} is less than --down-after, {:?}",
            spec.orphan_after, spec.down_after
        )));
    }
    if spec.certificate_expiry < MIN_CERT_EXPIRY {
        return Err(Status::invalid_argument(format!(
            "--cert-expiry: {:?} is less than the minimum of an hour",
            spec.certificate_expiry
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_refuses_a_pool_too_small_for_a_network() {
        for (pool, pool_prefix, fits) in [
            ("10.0.0.0/8", 24, true),
            ("10.9.0.0/24", 24, true),
            ("10.9.0.0/26", 24, false),
            ("10.0.0.0/8", 30, false),
        ] {
            let spec = ClusterSpec {
                pool: pool.parse().unwrap(),
                pool_prefix,
                ..ClusterSpec::default()
            };
            assert_eq!(
                validate_init_spec(&spec).is_ok(),
                fits,
                "{pool} /{pool_prefix}"
            );
        }
    }

    #[test]
    fn a_heartbeat_that_would_mark_nodes_down_is_refused() {
        let seconds = Duration::from_secs;
        for (settings, field) in [
            (
                Settings {
                    heartbeat: Some(seconds(2)),
                    ..Settings::default()
                },
                Some("--down-after"),
            ),
            (
                Settings {
                    heartbeat: Some(seconds(2)),
                    down_after: Some(seconds(6)),
                    ..Settings::default()
                },
                None,
            ),
            (
                Settings {
                    heartbeat: Some(Duration::ZERO),
                    ..Settings::default()
                },
                Some("--heartbeat-period"),
            ),
            (
                Settings {
                    orphan_after: Some(seconds(1)),
                    ..Settings::default()
                },
                Some("--orphan-after"),
            ),
            (
                Settings {
                    certificate_expiry: Some(seconds(60)),
                    ..Settings::default()
                },
                Some("--cert-expiry"),
            ),
            (
                Settings {
                    snapshot_interval: Some(0),
                    ..Settings::default()
                },
                Some("--snapshot-interval"),
            ),
        ] {
            let error = checked(&changed(&ClusterSpec::default(), &settings));
            let error = error.err().map(|status| status.message().to_owned());
            assert_eq!(
                field,
                error.as_deref().and_then(|it| it.split(':').next()),
                "{settings:?}"
            );
        }
    }
}

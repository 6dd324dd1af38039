//! The cluster object and its settings.

use std::collections::BTreeMap;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;

use crate::channel::root_digest;
use crate::ids::ClusterId;
use crate::node::Roots;
use crate::time::WallTime;
use crate::unlock::{Autolock, UnlockKey};
use crate::volume_move::VolumeMove;

/// The cluster object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cluster {
    /// A random id; the O field of every certificate.
    pub id: ClusterId,
    /// Log index of the last change.
    pub version: u64,
    /// When it was created.
    pub created: WallTime,
    /// Settings.
    pub spec: ClusterSpec,
    /// The root CA of all its certificates.
    pub authority: Authority,
    /// Secrets of the join tokens.
    pub tokens: JoinSecrets,
    /// Raised by a log entry once all managers support the level.
    pub feature_level: u32,
    /// Raised by a restore or a forced new cluster. Workers reject an older incarnation.
    pub incarnation: u64,
    /// The key that locks the managers' data on disk; `None` without autolock.
    pub unlock: Option<UnlockKey>,
    /// The current or last root rotation; `None` if the root was never rotated.
    pub rotation: Option<Rotation>,
    /// The moves of volumes that are in progress or still affect placement, oldest first.
    pub volume_moves: Vec<VolumeMove>,
}

impl Cluster {
    /// Returns the CA that signs new certificates.
    pub fn issuer(&self) -> &Authority {
        match &self.rotation {
            Some(Rotation::Begun { next, .. }) => next,
            Some(Rotation::Over { .. }) | None => &self.authority,
        }
    }

    /// Returns the certificates (DER) to append to a new certificate, so that it verifies under both the old and the
    /// new root.
    pub fn bridge(&self) -> Vec<Vec<u8>> {
        match &self.rotation {
            Some(Rotation::Begun { next, cross, .. }) => {
                vec![cross.clone(), next.certificate.clone()]
            }
            Some(Rotation::Over { former, cross }) => vec![cross.clone(), former.clone()],
            None => Vec::new(),
        }
    }

    /// Returns the roots that every node should currently have.
    pub fn roots(&self) -> Roots {
        Roots {
            issuer: root_digest(&self.issuer().certificate),
            trusted: root_digest(&self.authority.certificate),
        }
    }
}

/// A root CA rotation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Rotation {
    /// The next root signs certificates while all nodes still trust the current one. The rotation ends when every node
    /// has a new certificate.
    Begun {
        /// The next root.
        next: Authority,
        /// Its certificate, cross-signed by the current root, DER.
        cross: Vec<u8>,
        /// The join token secrets after the rotation.
        tokens: JoinSecrets,
    },
    /// The current root replaced another, which nodes that were offline and existing access tokens may still trust.
    Over {
        /// The previous root's certificate, DER. Its key is discarded.
        former: Vec<u8>,
        /// The current root's certificate, cross-signed by the previous root, DER.
        cross: Vec<u8>,
    },
}

/// Pools that avoid the default egress subnets. The last is reserved for benchmarks, so no site routes it.
const SPARE_POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 14),
    Ipv4Net::new_assert(Ipv4Addr::new(192, 168, 128, 0), 18),
    Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 0), 16),
];

/// The default of [`ClusterSpec::snapshot_interval`].
pub const SNAPSHOT_INTERVAL: u64 = 10_000;
/// The default of [`ClusterSpec::kept_entries`].
pub const KEPT_ENTRIES: u64 = 1_000;

/// Settings of a cluster, with Docker's names where it has them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterSpec {
    /// Interval between worker heartbeats; the default is 0.5 s.
    pub heartbeat: Duration,
    /// How long a node may be silent before it is down; the default is 3 s.
    pub down_after: Duration,
    /// How long a node may be down before its tasks are orphaned; the default is 24 h.
    pub orphan_after: Duration,
    /// How long a node may be silent before its tasks with a local volume are replaced. The default is 60 s; clusters
    /// created by release 0.1.0 have none, and replace them like other tasks.
    pub stateful_lost_after: Option<Duration>,
    /// If set, all services are rebalanced once a node that joined or returned has been available for this long.
    pub rebalance_after: Option<Duration>,
    /// Number of finished tasks kept per slot; the default is 5.
    pub task_history: u32,
    /// Number of Raft log entries between snapshots; `None` is the default.
    pub snapshot_interval: Option<u64>,
    /// Number of entries that stay in the log after a snapshot, for followers that lag; `None` is the default.
    pub kept_entries: Option<u64>,
    /// A counter that Docker's clients change to rotate the root CA.
    pub force_rotate: u64,
    /// The user's labels.
    pub labels: BTreeMap<String, String>,
    /// Lifetime of node certificates; the default is 90 days.
    pub certificate_expiry: Duration,
    /// Address pool for the subnets of new networks; the default is 10.0.0.0/8.
    pub pool: Ipv4Net,
    /// Prefix length of subnets allocated from the pool; the default is 24.
    pub pool_prefix: u8,
    /// UDP port of VXLAN; the default is 4789.
    pub data_path_port: u16,
    /// Address pools that are used, in this order, when `pool` has no free subnet.
    pub extra_pools: Vec<Ipv4Net>,
    /// A user removed the ingress network, so the cluster does not create one.
    pub ingress_removed: bool,
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            down_after: Duration::from_secs(3),
            orphan_after: Duration::from_secs(24 * 60 * 60),
            stateful_lost_after: Some(Duration::from_secs(60)),
            rebalance_after: None,
            task_history: 5,
            snapshot_interval: None,
            kept_entries: None,
            force_rotate: 0,
            labels: BTreeMap::new(),
            certificate_expiry: Duration::from_secs(90 * 24 * 60 * 60),
            pool: Ipv4Net::new_assert(Ipv4Addr::new(10, 0, 0, 0), 8),
            pool_prefix: 24,
            data_path_port: 4789,
            extra_pools: Vec::new(),
            ingress_removed: false,
        }
    }
}

impl ClusterSpec {
    /// Replaces the default address pool if the first node's routes cover all of it, as in a 10.0.0.0/8 site network or VPN.
    #[must_use]
    pub fn with_free_pool(mut self, routes: &[Ipv4Net]) -> Self {
        // Two /1 routes only override the default route.
        let routes = routes
            .iter()
            .copied()
            .filter(|route| route.prefix_len() > 1);
        let routes = Ipv4Net::aggregate(&routes.collect());
        if self.pool == Self::default().pool
            && routes.iter().any(|route| route.contains(&self.pool))
        {
            let is_free = |pool: &Ipv4Net| {
                routes
                    .iter()
                    .all(|route| !route.contains(pool) && !pool.contains(route))
            };
            let mut pools = SPARE_POOLS
                .into_iter()
                .filter(|pool| pool.prefix_len() <= self.pool_prefix);
            self.pool = pools.find(is_free).unwrap_or(self.pool);
        }
        self
    }

    /// Returns all address pools, in the order in which they are used.
    pub fn pools(&self) -> impl Iterator<Item = Ipv4Net> + '_ {
        std::iter::once(self.pool).chain(self.extra_pools.iter().copied())
    }
}

/// The cluster's certificate authority.
#[derive(Clone, PartialEq, Eq)]
pub struct Authority {
    /// Root certificate, DER.
    pub certificate: Vec<u8>,
    /// Its private key, PKCS #8 DER.
    pub key: Vec<u8>,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Authority { key: (not shown) }")
    }
}

/// The join token secret of each role; 16 random bytes each.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinSecrets {
    /// To join as a worker.
    pub worker: [u8; 16],
    /// To join as a manager.
    pub manager: [u8; 16],
}

impl fmt::Debug for JoinSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecrets { (not shown) }")
    }
}

impl From<&Cluster> for Autolock {
    fn from(cluster: &Cluster) -> Self {
        Self {
            key: cluster.unlock.clone(),
            version: cluster.version,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_pool_that_is_routed_is_replaced() {
        for (routes, pool) in [
            (&["10.1.0.0/16", "0.0.0.0/1"][..], "10.0.0.0/8"),
            (&["10.0.0.0/8"], "172.24.0.0/14"),
            (
                &["10.0.0.0/9", "10.128.0.0/9", "172.25.0.0/16"],
                "192.168.128.0/18",
            ),
            (
                &["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"],
                "198.18.0.0/16",
            ),
        ] {
            let routes: Vec<Ipv4Net> = routes.iter().map(|it| it.parse().unwrap()).collect();
            let spec = ClusterSpec::default().with_free_pool(&routes);
            assert_eq!(spec.pool.to_string(), pool, "{routes:?}");
        }
    }
}

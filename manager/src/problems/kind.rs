//! The kinds of problem. Pure.
//!
//! Scripts and alert rules match on their names, so a name never changes. Each has a row in `docs/status.md`.

/// A kind of problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
}

macro_rules! kinds {
    ($($constant:ident = $name:literal,)+) => {
        $(pub(crate) const $constant: Kind = Kind { name: $name };)+

        /// All kinds. Causes come before their effects.
        pub(crate) const ALL: &[Kind] = &[$($constant),+];
    };
}

kinds! {
    NO_QUORUM = "no-quorum",
    MANAGER_UNREACHABLE = "manager-unreachable",
    NODE_DOWN = "node-down",
    NODE_UNRESPONSIVE = "node-unresponsive",
    NODE_UNSTEADY = "node-unsteady",
    DISK_FAULT = "disk-fault",
    DISK_SPACE = "disk-space",
    MEMORY_PRESSURE = "memory-pressure",
    SLOW_DISK = "slow-disk",
    NETWORK_FAULT = "network-fault",
    CANNOT_ENCRYPT = "cannot-encrypt",
    PEERS_UNREACHABLE = "peers-unreachable",
    PACKET_LOSS = "packet-loss",
    LARGE_PACKETS_LOST = "large-packets-lost",
    FIREWALL = "firewall",
    PORT_BLOCKED = "port-blocked",
    PORT_UNFILTERED = "port-unfiltered",
    PORT_TAKEN = "port-taken",
    CANNOT_RUN_CONTAINERS = "cannot-run-containers",
    OUT_OF_MEMORY = "out-of-memory",
    CRASH_LOOP = "crash-loop",
    VOLUME_WAIT = "volume-wait",
    REPLICAS_MISSING = "replicas-missing",
    CONTAINER_PAUSED = "container-paused",
    SERVICE_DOWN = "service-down",
    SERVICE_IMPAIRED = "service-impaired",
    STANDBY_AVAILABLE = "standby-available",
    STANDBY_STALE = "standby-stale",
    DATA_LEFT_BEHIND = "data-left-behind",
    VOLUME_WITHOUT_DATA = "volume-without-data",
    UPDATE_PAUSED = "update-paused",
    UPDATE_STALLED = "update-stalled",
    DRAIN_STALLED = "drain-stalled",
    UPDATE_ROLLED_BACK = "update-rolled-back",
    JOB_FAILED = "job-failed",
    JOB_STUCK = "job-stuck",
    PROXY_FAILED = "proxy-failed",
    NO_BACKENDS = "no-backends",
    SITE_FAILING = "site-failing",
    ROUTER_NOT_SERVED = "router-not-served",
    DNS_PAUSED = "dns-paused",
    DNS_FAILING = "dns-failing",
    NAME_AT_DOWN_NODE = "name-at-down-node",
    CERTIFICATE_MISSING = "certificate-missing",
    CERTIFICATE_EXPIRY = "certificate-expiry",
    ENCRYPTION_PENDING = "encryption-pending",
    TRAFFIC_UNENCRYPTED = "traffic-unencrypted",
    ROOT_CA_EXPIRY = "root-ca-expiry",
    TOKEN_SUSPENDED = "token-suspended",
    TOKEN_EXPIRY = "token-expiry",
    MIXED_VERSIONS = "mixed-versions",
    BACKUPS_READ_ONLY = "backups-read-only",
    BACKUP_FAILED = "backup-failed",
    BACKUP_OVERDUE = "backup-overdue",
    BACKUP_CHECK_FAILED = "backup-check-failed",
    RESTORE_DRILL_FAILED = "restore-drill-failed",
    WEBHOOK_FAILING = "webhook-failing",
}

/// Returns the position of a kind in a list of problems of one severity.
pub(super) fn rank(name: &str) -> Option<usize> {
    ALL.iter().position(|kind| kind.name == name)
}

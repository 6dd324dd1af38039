//! Opens a manager's Raft node, in an order that changes nothing on disk until everything has been validated.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::{Raft, SnapshotPolicy};
use skep_proto::cluster::{KEPT_ENTRIES, SNAPSHOT_INTERVAL};
use skep_proto::unlock::Autolock;
use tokio::sync::watch;

use super::compaction::Compactor;
use super::disk::{Disk, RealDisk};
use super::election_timeout::{ElectionTimeout, RESPONSE_TIMEOUT};
use super::id_file::{ID_FILE, create_id, read_id};
use super::log::{self, LogError, LogStore, Retention, SEGMENT_LEN};
use super::machine::{Machine, Published, Replicated, blocking};
use super::network::Factory;
use super::sending::SnapshotTransfers;
use super::snapshot::{CURRENT, SnapshotStore};
use super::timers::Timers;
use super::transport::Transport;
use super::vault::{Vault, VaultError};
use super::{Consensus, Leadership, Parts, Threads, elections, key_rotation, monitor};

/// Size limit for the retained entries, because an entry may have 1 MiB and every manager holds them in memory. It
/// covers a manager that is away for 5 s at a write rate of 6 MiB per second.
const KEPT_BYTES: usize = 32 << 20;
/// Base timeout for sending a snapshot; a large one gets more (`network`).
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(80);

/// The Raft configuration of a manager.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of the log, the snapshot and the key, created with mode 0700.
    pub dir: PathBuf,
    /// The Raft id for a new manager; random by default. A stored id takes precedence.
    pub id: Option<u64>,
    /// The directory's keys, if they are already open; by default they are loaded from it, without an unlock key.
    pub vault: Option<Vault>,
    /// The election timeout, which also determines the heartbeat interval.
    pub election_timeout: ElectionTimeout,
    /// Size of a log segment in bytes.
    pub segment_len: u64,
    /// Number of entries between snapshots.
    pub snapshot_each: u64,
    /// Number of entries that stay in the log after a snapshot covers them.
    pub kept_entries: u64,
    /// Maximum total size of those entries in bytes.
    pub kept_bytes: usize,
    /// Base timeout for sending a snapshot, extended according to its size.
    pub snapshot_bound: Duration,
}

impl Config {
    /// Returns the default configuration for `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            id: None,
            vault: None,
            election_timeout: ElectionTimeout::default(),
            segment_len: SEGMENT_LEN,
            snapshot_each: SNAPSHOT_INTERVAL,
            kept_entries: KEPT_ENTRIES,
            kept_bytes: KEPT_BYTES,
            snapshot_bound: SNAPSHOT_TIMEOUT,
        }
    }

    fn retention(&self) -> Retention {
        Retention {
            entries: self.kept_entries,
            bytes: self.kept_bytes,
        }
    }

    pub(super) fn io(&self, act: &'static str) -> impl FnOnce(io::Error) -> OpenError + use<> {
        let dir = self.dir.clone();
        move |source| OpenError::Io { act, dir, source }
    }

    /// Returns the encryption keys for `disk`.
    pub(super) fn keys(&self, disk: Arc<dyn Disk>, fresh: bool) -> Result<Vault, VaultError> {
        match &self.vault {
            Some(vault) => Ok(vault.clone()),
            None => Vault::open_on(disk, fresh, &Autolock::default()),
        }
    }

    fn raft(&self) -> Result<Arc<openraft::Config>, OpenError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: "skep".to_owned(),
            heartbeat_interval: millis(self.election_timeout.heartbeat()),
            // `timers` starts the elections and ends the leases. These values limit how long openraft waits for a
            // vote, and must ascend.
            election_timeout_min: millis(RESPONSE_TIMEOUT * 3 / 2),
            election_timeout_max: millis(RESPONSE_TIMEOUT * 2),
            install_snapshot_timeout: millis(self.snapshot_bound),
            // The monitor task triggers snapshots and purges the log, because Raft counts only entries, not bytes.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // A follower that lags by more than the retained entries gets the snapshot anyway.
            replication_lag_threshold: self.snapshot_each.saturating_mul(2),
            enable_pre_vote: Some(true),
            // A follower whose disk was restored to an earlier state is sent the missing entries again. It may have
            // lost acknowledged entries, but a leader that stopped because of that would lose its own as well.
            allow_log_reversion: Some(true),
            // A leader replicates entries while still writing them to its own disk, so followers may have acknowledged
            // entries that it lost in a crash. Resuming its term would reuse their indexes for other entries,
            // undetectably.
            enable_leader_restore: Some(false),
            ..openraft::Config::default()
        };
        Ok(Arc::new(
            config
                .validate()
                .map_err(|e| OpenError::Config(e.to_string()))?,
        ))
    }
}

/// Why a manager's Raft node cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings are inconsistent.
    #[error("invalid raft settings: {0}")]
    Config(String),
    /// An I/O error in the data root.
    #[error("cannot {act} in {dir}: {source}")]
    Io {
        /// The operation.
        act: &'static str,
        /// The directory.
        dir: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// A file of the manager is missing or damaged.
    #[error("cannot read {}: {source}. {}", path.display(), log::RESTORE)]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Raft failed to start.
    #[error("cannot start raft: {0}")]
    Raft(String),
}

/// The stores opened from disk.
pub(super) struct OpenedStores<S: Replicated> {
    id: u64,
    pub(super) log: LogStore,
    snapshots: Arc<SnapshotStore>,
    machine: Machine<S>,
    pub(super) published: watch::Receiver<Published<S>>,
    vault: Vault,
}

impl<S: Replicated> Consensus<S> {
    /// Opens or creates the Raft state in `config.dir`. The node stays passive until it is initialized or added to a
    /// cluster.
    ///
    /// # Errors
    /// Fails if another daemon uses the directory, its content is corrupt, or an I/O error occurs.
    pub async fn open(config: Config, transport: Arc<dyn Transport>) -> Result<Self, OpenError> {
        let dir = config.dir.clone();
        let disk = blocking(move || RealDisk::open(&dir)).await;
        let disk = disk.map_err(config.io("open the raft directory"))?;
        let threads = Threads::start().map_err(|e| OpenError::Raft(e.to_string()))?;
        Self::open_on(config, disk, transport, threads).await
    }

    /// Like `open`, on the given disk and threads.
    pub(super) async fn open_on(
        config: Config,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
        threads: Threads,
    ) -> Result<Self, OpenError> {
        let settings = config.clone();
        let found = tokio::task::spawn_blocking(move || open_stores::<S>(&settings, disk))
            .await
            .map_err(|e| OpenError::Raft(e.to_string()))??;
        Self::start(&config, found, transport, threads).await
    }

    async fn start(
        config: &Config,
        found: OpenedStores<S>,
        transport: Arc<dyn Transport>,
        threads: Threads,
    ) -> Result<Self, OpenError> {
        let raft_config = config.raft()?;
        let spawner = threads.spawner();
        let OpenedStores {
            id,
            log,
            snapshots,
            machine,
            published,
            vault,
        } = found;
        let sending = SnapshotTransfers::default();
        let timers = Arc::new(Timers::new(config.election_timeout, log.latency()));
        let factory = Factory {
            id,
            transport: transport.clone(),
            sending: sending.clone(),
            timers: timers.clone(),
        };
        let store = log.clone();
        let raft = spawner
            .spawn(Raft::new(id, raft_config, factory, store, machine))
            .await
            .map_err(|e| OpenError::Raft(e.to_string()))?
            .map_err(|e| OpenError::Raft(e.to_string()))?;
        let (leadership, fatal) = (
            watch::Sender::new(Leadership::default()),
            watch::Sender::new(None),
        );
        let elections = elections::run(id, raft.clone(), timers.clone(), transport.clone());
        spawner.spawn(elections);
        let parts = Parts {
            id,
            raft: raft.clone(),
            log: log.clone(),
            snapshots,
            transport,
            timers: timers.clone(),
            published,
            leadership: leadership.subscribe(),
            fatal: fatal.subscribe(),
            closed: AtomicBool::new(false),
            threads,
        };
        spawner.spawn(monitor::watch_leader(
            id,
            raft.clone(),
            timers.clone(),
            leadership,
        ));
        let stores = (log.clone(), parts.snapshots.clone());
        spawner.spawn(key_rotation::renew(
            raft.clone(),
            stores,
            vault,
            sending.clone(),
        ));
        let trim = Compactor::new(
            config.snapshot_each,
            config.retention(),
            sending,
            parts.published.clone(),
        );
        spawner.spawn(monitor::supervise(id, raft, log, timers, trim, fatal));
        Ok(Self(Arc::new(parts)))
    }
}

pub(super) fn open_stores<S: Replicated>(
    config: &Config,
    disk: Arc<dyn Disk>,
) -> Result<OpenedStores<S>, OpenError> {
    let io = |act| config.io(act);
    let lock = log::lock(&*disk)?;
    let unreadable = |name: &str| {
        let path = config.dir.join(name);
        move |source| OpenError::File { path, source }
    };
    let known = read_id(&*disk).map_err(unreadable(ID_FILE))?;
    let fresh = known.is_none() && log::is_fresh(&*disk).map_err(io("list files"))?;
    let vault = config
        .keys(disk.clone(), fresh)
        .map_err(|error| io("load the key")(error.into()))?;
    let id = match known {
        Some(id) => id,
        None => create_id(&*disk, config.id).map_err(io("save a new raft id"))?,
    };
    let snapshots =
        SnapshotStore::open(disk.clone(), vault.log_keys()).map_err(io("open the snapshots"))?;
    let (sender, published) = watch::channel(Published::default());
    let machine = Machine::open(snapshots.clone(), sender).map_err(unreadable(CURRENT))?;
    let names = disk.names().map_err(io("list files"))?;
    let log = LogStore::open(disk, lock, vault.log_keys(), config.segment_len)?;
    if log.is_purged() && !names.iter().any(|name| name == CURRENT) {
        return Err(unreadable(CURRENT)(io::ErrorKind::NotFound.into()));
    }
    Ok(OpenedStores {
        id,
        log,
        snapshots,
        machine,
        published,
        vault,
    })
}

/// Whether `directory` has a Raft log and a Raft id.
///
/// # Errors
/// Fails if the directory cannot be read.
pub fn has_log(directory: &Path) -> io::Result<bool> {
    if !directory.try_exists()? {
        return Ok(false);
    }
    let disk = RealDisk::open(directory)?;
    Ok(read_id(&*disk)?.is_some() && !log::is_fresh(&*disk)?)
}

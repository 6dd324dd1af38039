//! Opening a manager's part in the consensus, in an order that changes nothing before all of it was found good.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use openraft::{Raft, SnapshotPolicy};
use skep_proto::unlock::Lock;
use tokio::sync::watch;

use super::disk::{Disk, RealDisk, replace};
use super::log::{self, LogError, LogStore, SEGMENT_LEN};
use super::machine::{Machine, Published, Replicated, blocking};
use super::network::Factory;
use super::pace::ElectionTimeout;
use super::seal::random;
use super::sending::Sending;
use super::snapshot::{CURRENT, SnapshotStore};
use super::transport::Transport;
use super::trim::Trim;
use super::vault::{Vault, VaultError};
use super::{Consensus, Leadership, Parts, Threads, keeper, renewal};

const ID_FILE: &str = "id";
/// A snapshot is taken after so many entries; so many stay in the log for those who lag.
const SNAPSHOT_EACH: u64 = 10_000;
const KEPT_ENTRIES: u64 = 1_000;
/// They are fewer where they are more than this together, for an entry may have 1 MiB and every manager holds them in
/// memory. It is what a manager misses that is away for 5 s while 6 MiB are written each second.
const KEPT_BYTES: usize = 32 << 20;
/// A snapshot of nothing is sent within this; a large one gets more (`network`).
const SNAPSHOT_BOUND: Duration = Duration::from_secs(80);

/// How a manager takes part.
#[derive(Clone, Debug)]
pub struct Config {
    /// Directory of the log, the snapshot and the key, made with mode 0700.
    pub dir: PathBuf,
    /// The id of a manager that is new here; by default it is drawn. One that is kept already stays.
    pub id: Option<u64>,
    /// The keys of that directory, where they are open already; by default they are opened there, unlocked.
    pub vault: Option<Vault>,
    /// How long it lets a leader be silent, and how often it says as a leader that it is there.
    pub election_timeout: ElectionTimeout,
    /// Bytes of a log segment.
    pub segment_len: u64,
    /// Entries between two snapshots.
    pub snapshot_each: u64,
    /// Entries kept behind a snapshot.
    pub kept_entries: u64,
    /// Bytes of them at most.
    pub kept_bytes: usize,
    /// What sending a snapshot may take besides what its length asks for.
    pub snapshot_bound: Duration,
}

impl Config {
    /// The defaults, below `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            id: None,
            vault: None,
            election_timeout: ElectionTimeout::default(),
            segment_len: SEGMENT_LEN,
            snapshot_each: SNAPSHOT_EACH,
            kept_entries: KEPT_ENTRIES,
            kept_bytes: KEPT_BYTES,
            snapshot_bound: SNAPSHOT_BOUND,
        }
    }

    pub(super) fn io(&self, act: &'static str) -> impl FnOnce(io::Error) -> OpenError + use<> {
        let dir = self.dir.clone();
        move |source| OpenError::Io { act, dir, source }
    }

    /// What is to be encrypted with, in `disk`.
    pub(super) fn keys(&self, disk: Arc<dyn Disk>, fresh: bool) -> Result<Vault, VaultError> {
        match &self.vault {
            Some(vault) => Ok(vault.clone()),
            None => Vault::open_on(disk, fresh, &Lock::default()),
        }
    }

    fn raft(&self) -> Result<Arc<openraft::Config>, OpenError> {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let config = openraft::Config {
            cluster_name: "skep".to_owned(),
            heartbeat_interval: millis(self.election_timeout.heartbeat()),
            election_timeout_min: millis(self.election_timeout.least()),
            election_timeout_max: millis(self.election_timeout.most()),
            install_snapshot_timeout: millis(self.snapshot_bound),
            // The keeper knows when, and what stays in the log behind one: Raft counts entries only.
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            // A follower that lags by more than what is kept gets the snapshot anyway.
            replication_lag_threshold: self.snapshot_each.saturating_mul(2),
            enable_pre_vote: Some(true),
            // A manager whose disk was put back to an earlier day is sent what it lacks again. It may have let go of what it
            // acknowledged; a leader that ends for it would let go of what it has.
            allow_log_reversion: Some(true),
            // A leader sends entries while its own disk still writes them, so the others may have acknowledged what it has
            // lost. Going on in its term it would give their places to other entries, and nobody would see the difference.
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

/// Why a manager cannot take part.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Settings do not fit together.
    #[error("raft settings do not fit together: {0}")]
    Config(String),
    /// Something below the data root.
    #[error("cannot {act} in {dir}: {source}")]
    Io {
        /// What was being done.
        act: &'static str,
        /// Where.
        dir: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// A file of the manager is missing or damaged.
    #[error("cannot read {}: {source}. {}", path.display(), log::RESTORE)]
    File {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        source: io::Error,
    },
    /// The log.
    #[error(transparent)]
    Log(#[from] LogError),
    /// Raft itself.
    #[error("cannot start raft: {0}")]
    Raft(String),
}

/// What was found on disk.
pub(super) struct Found<S: Replicated> {
    id: u64,
    pub(super) log: LogStore,
    snapshots: Arc<SnapshotStore>,
    machine: Machine<S>,
    pub(super) published: watch::Receiver<Published<S>>,
    vault: Vault,
}

impl<S: Replicated> Consensus<S> {
    /// Opens what is in `config.dir` or begins there. Takes no part before it is initialized or let in.
    ///
    /// # Errors
    /// When another daemon runs on the directory, when what is in it is damaged, or when the system refuses.
    pub async fn open(config: Config, transport: Arc<dyn Transport>) -> Result<Self, OpenError> {
        let dir = config.dir.clone();
        let disk = blocking(move || RealDisk::open(&dir)).await;
        let disk = disk.map_err(config.io("open the raft directory"))?;
        let threads = Threads::start().map_err(|e| OpenError::Raft(e.to_string()))?;
        Self::open_on(config, disk, transport, threads).await
    }

    /// The same on any disk and on any threads.
    pub(super) async fn open_on(
        config: Config,
        disk: Arc<dyn Disk>,
        transport: Arc<dyn Transport>,
        threads: Threads,
    ) -> Result<Self, OpenError> {
        let raft_config = config.raft()?;
        let asked = config.clone();
        let found = tokio::task::spawn_blocking(move || find::<S>(&asked, disk))
            .await
            .map_err(|e| OpenError::Raft(e.to_string()))??;
        let spawner = threads.spawner();
        let Found {
            id,
            log,
            snapshots,
            machine,
            published,
            vault,
        } = found;
        let sending = Sending::default();
        let factory = Factory {
            id,
            transport: transport.clone(),
            sending: sending.clone(),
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
        let parts = Parts {
            id,
            raft: raft.clone(),
            log: log.clone(),
            snapshots,
            transport,
            published,
            leadership: leadership.subscribe(),
            fatal: fatal.subscribe(),
            closed: AtomicBool::new(false),
            threads,
        };
        spawner.spawn(keeper::watch_leader(id, raft.clone(), leadership));
        let stores = (log.clone(), parts.snapshots.clone());
        spawner.spawn(renewal::renew(raft.clone(), stores, vault, sending.clone()));
        let trim = Trim::new(&config, sending);
        spawner.spawn(keeper::keep(id, raft, log, trim, fatal));
        Ok(Self(Arc::new(parts)))
    }
}

pub(super) fn find<S: Replicated>(
    config: &Config,
    disk: Arc<dyn Disk>,
) -> Result<Found<S>, OpenError> {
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
        None => keep_id(&*disk, config.id).map_err(io("keep a new raft id"))?,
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
    Ok(Found {
        id,
        log,
        snapshots,
        machine,
        published,
        vault,
    })
}

/// Whether a manager has begun a log in `directory`, with its number.
///
/// # Errors
/// When the directory cannot be read.
pub fn has_log(directory: &Path) -> io::Result<bool> {
    if !directory.try_exists()? {
        return Ok(false);
    }
    let disk = RealDisk::open(directory)?;
    Ok(read_id(&*disk)?.is_some() && !log::is_fresh(&*disk)?)
}

pub(super) fn read_id(disk: &dyn Disk) -> io::Result<Option<u64>> {
    if !disk.names()?.iter().any(|name| name == ID_FILE) {
        return Ok(None);
    }
    let file = disk.open(ID_FILE)?;
    let mut text = vec![0; usize::try_from(file.len()?.min(64)).unwrap_or(64)];
    file.read_at(0, &mut text)?;
    let text = String::from_utf8_lossy(&text);
    // A truncated id would still be a number, and name another manager.
    let digits = Some(text.trim()).filter(|digits| digits.len() == 16);
    let id = digits.and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let id = id.ok_or_else(|| {
        let why = format!(
            "manager/{ID_FILE} is damaged: restore it; it holds the raft id as 16 hex digits"
        );
        io::Error::new(io::ErrorKind::InvalidData, why)
    })?;
    Ok(Some(id))
}

/// A new id: the one given, or a random one. It is never 0, which no manager has.
pub(super) fn keep_id(disk: &dyn Disk, given: Option<u64>) -> io::Result<u64> {
    let mut bytes = [0; 8];
    random(&mut bytes)?;
    let id = given.unwrap_or(u64::from_le_bytes(bytes)).max(1);
    replace(disk, ID_FILE, format!("{id:016x}\n").as_bytes())?;
    Ok(id)
}

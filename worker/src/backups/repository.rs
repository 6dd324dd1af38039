//! The commands of restic that skep uses. Each works with restic 0.14 and 0.18.
//!
//! restic exits with 0 after some failures, so each change is read back.
//!
//! Those that only read take no lock, so that neither a lock that a lost machine left nor a read-only repository stops a restore.

mod state;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use skep_proto::backup;
use skep_proto::ids::NodeId;
use skep_proto::wire::{self, WireId};

use super::activity::Activity;
use super::restic::{self, Ended, Job};
use super::snapshot::{self, Snapshot};
use super::staging::Directories;
use super::stream::{Consumer, Producer};
use super::{BackupError, Backups, blocking, create_private, holes, sandbox};

/// For a command that reads a few small files. restic 0.18 would wait 15 minutes for a server that is down.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// A user waits for this test on all nodes.
const TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Without its cache, restic reads one file for each snapshot.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// A transfer that crawls must not stop the node's backups for good. The next attempt reuses what has been uploaded.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The first version with compression.
const MIN_VERSION: (u32, u32) = (0, 14);
/// The first version that can restore a file without writing its holes.
const SPARSE_VERSION: (u32, u32) = (0, 15);
/// Flags of `restic restore`, each with the first version that has it.
const RESTORE_FLAGS: [((u32, u32), &str); 4] = [
    (SPARSE_VERSION, "--sparse"),
    // Some attributes need CAP_SYS_ADMIN, which the sandbox withholds, and restic would fail. `metadata` sets those.
    ((0, 18), "--include-xattr=user.*"),
    ((0, 18), "--include-xattr=system.*"),
    ((0, 18), "--include-xattr=security.capability"),
];
/// The exit code of a backup that has made a snapshot without some files.
const INCOMPLETE: i32 = 3;
/// To read a lock takes a run of restic. The others are read once these are gone.
const MAX_LOCKS: usize = 8;

/// The last line of `restic backup --json`.
#[derive(Deserialize)]
struct Summary {
    snapshot_id: String,
    data_added: u64,
    total_bytes_processed: u64,
}

/// The output of `restic cat lock`.
#[derive(Deserialize)]
struct Lock {
    exclusive: bool,
    hostname: String,
}

/// A repository, as this node reaches it.
pub(crate) struct Repository<'a> {
    backups: &'a Backups,
    settings: wire::BackupRepository,
    pub(super) activity: Arc<Activity>,
}

fn job(line: &str, timeout: Duration) -> Job {
    Job {
        args: line.split(' ').map(str::to_owned).collect(),
        timeout,
        ..Job::default()
    }
}

fn parse<T: DeserializeOwned>(output: &[u8]) -> Result<T, BackupError> {
    serde_json::from_slice(output)
        .map_err(|error| BackupError::Failed(format!("cannot read restic's output: {error}")))
}

/// Keeps anything but an ID out of a command line.
fn checked(id: &str) -> Result<&str, BackupError> {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(BackupError::Refused(format!(
            "{id:?} is not an ID of restic"
        )));
    }
    Ok(id)
}

fn failure(ended: Ended) -> BackupError {
    if ended.has_timed_out {
        BackupError::Stalled(ended.reason)
    } else if ended.reason.contains("wrong password") {
        // restic 0.14 has no exit code for this.
        BackupError::Refused(ended.reason)
    } else {
        BackupError::Failed(ended.reason)
    }
}

impl<'a> Repository<'a> {
    /// Fails if restic is not installed.
    pub(crate) fn new(
        backups: &'a Backups,
        settings: Option<wire::BackupRepository>,
    ) -> Result<Self, BackupError> {
        restic::find_program()?;
        let mut settings = settings.unwrap_or_default();
        if settings.memory_bytes == 0 {
            settings.memory_bytes = backup::DEFAULT_MEMORY_BYTES;
        }
        if settings.io_bytes_per_second == 0 {
            settings.io_bytes_per_second = backup::DEFAULT_IO_BYTES_PER_SECOND;
        }
        Ok(Self {
            backups,
            settings,
            activity: Arc::default(),
        })
    }

    /// Shows users the progress of its commands, as that of a service's backup or else of the check.
    pub(super) fn publish(&self, service: Option<String>) {
        let mut activities = self.backups.0.activities.lock();
        activities.retain(|_, activity| activity.strong_count() > 0);
        activities.insert(service, Arc::downgrade(&self.activity));
    }

    fn run(&self, mut job: Job) -> BoxFuture<'_, Result<Ended, BackupError>> {
        job.activity = self.activity.clone();
        Box::pin(restic::run(self.backups, &self.settings, job))
    }

    /// Runs a command that has to exit with 0, and to print none of the `warnings`.
    async fn require(&self, job: Job, warnings: &[&str]) -> Result<Ended, BackupError> {
        let ended = self.run(job).await?;
        if ended.code != Some(0)
            || warnings
                .iter()
                .any(|warning| ended.errors.contains(warning))
        {
            return Err(failure(ended));
        }
        Ok(ended)
    }

    /// Returns the output of a command that has to succeed.
    async fn output(&self, job: Job) -> Result<Vec<u8>, BackupError> {
        Ok(self.require(job, &[]).await?.output)
    }

    pub(super) async fn test_access(&self) -> Result<(), BackupError> {
        self.output(job("cat config --no-lock", TEST_TIMEOUT))
            .await
            .map(drop)
    }

    /// Checks the structure of all snapshots, and reads one part of the data.
    pub(crate) async fn check(&self, part: u32, parts: u32) -> Result<(), BackupError> {
        self.publish(None);
        self.activity.enter("checking the repository");
        // Its lock would keep backups out. The leader starts no prune meanwhile.
        let line =
            format!("check --no-lock --quiet --with-cache --read-data-subset={part}/{parts}");
        let mut job = job(&line, TRANSFER_TIMEOUT);
        job.distrusts_cache = true;
        self.output(job).await.map(drop)
    }

    async fn version(&self) -> Result<(u32, u32), BackupError> {
        let output = self.output(job("version", QUERY_TIMEOUT)).await?;
        let text = String::from_utf8_lossy(&output);
        let mut numbers = text.split([' ', '.']).skip(1).map(|word| word.parse().ok());
        let version = numbers.next().flatten().zip(numbers.next().flatten());
        version.ok_or_else(|| {
            BackupError::Refused(format!("restic has an unknown version: {}", text.trim()))
        })
    }

    pub(super) async fn check_version(&self) -> Result<(), BackupError> {
        let (major, minor) = self.version().await?;
        if (major, minor) < MIN_VERSION {
            return Err(BackupError::Refused(format!(
                "restic {major}.{minor} is too old; install version {}.{} or later",
                MIN_VERSION.0, MIN_VERSION.1
            )));
        }
        Ok(())
    }

    /// Returns whether it had to be created.
    pub(crate) async fn open_or_create(&self) -> Result<bool, BackupError> {
        let location = self.settings.location.clone();
        if location.starts_with('/') {
            blocking(move || create_private(Path::new(&location))).await?;
        }

        // `init` never replaces a repository. It comes first, because restic 0.18 keeps trying to read a missing bucket.
        let created = self.run(job("init", QUERY_TIMEOUT)).await?;
        match created.code {
            Some(0) => return Ok(true),
            Some(_) => {}
            None => return Err(BackupError::Refused(created.reason)),
        }

        let read = job("cat config --no-lock", QUERY_TIMEOUT);
        let opened = self.run(read).await?;
        let exists = ["already exists", "already initialized"]
            .iter()
            .any(|words| created.reason.contains(words));
        match opened.code {
            Some(0) => Ok(false),
            _ if exists => Err(BackupError::Refused(opened.reason)),
            _ => Err(BackupError::Refused(format!(
                "{}; then {}",
                created.reason, opened.reason
            ))),
        }
    }

    /// Returns the IDs of all snapshots, without reading them.
    async fn ids(&self) -> Result<BTreeSet<String>, BackupError> {
        let output = self
            .output(job("list snapshots --no-lock --quiet", LIST_TIMEOUT))
            .await?;
        Ok(String::from_utf8_lossy(&output)
            .lines()
            .map(str::to_owned)
            .collect())
    }

    /// Lists skep's snapshots, oldest first, and those that cannot be read.
    pub(crate) async fn list(&self) -> Result<wire::ListBackupsResponse, BackupError> {
        let read = || self.require(job("snapshots --json --no-lock", LIST_TIMEOUT), &[]);
        let mut ended = read().await?;
        let mut unreadable = BTreeSet::new();
        // restic skips a snapshot with a warning, whose text depends on its version.
        if !ended.errors.is_empty() {
            unreadable = self.ids().await?;
            ended = read().await?;
        }

        let snapshots = parse::<Option<Vec<Snapshot>>>(&ended.output)?.unwrap_or_default();
        for snapshot in &snapshots {
            unreadable.remove(&snapshot.id);
        }
        let mut entries = Vec::from_iter(snapshots.into_iter().filter_map(Snapshot::entry));
        entries.sort_by_key(|entry| entry.time_ms);
        let (images, backups) = entries.into_iter().partition(snapshot::is_image);
        Ok(wire::ListBackupsResponse {
            backups,
            images,
            unreadable: unreadable.into_iter().collect(),
            ..Default::default()
        })
    }

    /// Reads the description of a backup from the repository itself.
    pub(super) async fn snapshot(&self, id: &str) -> Result<Snapshot, BackupError> {
        let line = format!("cat snapshot --no-lock --no-cache {}", checked(id)?);
        parse(&self.output(job(&line, LIST_TIMEOUT)).await?)
    }

    /// Saves the sources of `entry` from their staging copies.
    pub(super) async fn save(
        &self,
        entry: &wire::BackupEntry,
        directories: &Directories,
        dump: Option<&super::staged_dump::Staged>,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let mut job = Job::default();
        if let Some(dump) = dump {
            job.args.extend(dump.tag.map(|tag| format!("--tag={tag}")));
            job.args.push(snapshot::DUMP_FILE.to_owned());
            job.data.push((snapshot::DUMP_FILE.to_owned(), dump.file()));
        }
        for (source, directory) in directories {
            for path in snapshot::paths_of(source) {
                job.data.push((path.clone(), directory.join(&path)));
                job.args.push(path);
            }

            let copy = directory.join(snapshot::path_of(source));
            let bytes = blocking(move || {
                holes::measure(&copy).map_err(|error| BackupError::files("read", &copy, &error))
            })
            .await?;
            if bytes > 0 {
                job.args.insert(0, snapshot::holes_argument(source, bytes));
            }
        }
        self.back_up(entry, job).await
    }

    /// Saves a stream as the only file of a snapshot. There is none unless its producer succeeds.
    pub(super) async fn save_stream(
        &self,
        entry: &wire::BackupEntry,
        file: &str,
        tag: Option<&str>,
        producer: Producer,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let mut job = job(
            &format!("--stdin --stdin-filename={file}"),
            TRANSFER_TIMEOUT,
        );
        job.args.extend(tag.map(|tag| format!("--tag={tag}")));
        job.producer = Some(producer);
        self.back_up(entry, job).await
    }

    /// Streams a file of a snapshot. Its consumer sees the end only if the file is whole.
    pub(super) async fn read_stream(
        &self,
        id: &str,
        file: &str,
        consumer: Consumer,
        distrusts_cache: bool,
    ) -> Result<(), BackupError> {
        let mut job = job(
            &format!("dump --no-lock {} /{file}", checked(id)?),
            TRANSFER_TIMEOUT,
        );
        job.consumer = Some(consumer);
        job.distrusts_cache = distrusts_cache;
        self.output(job).await.map(drop)
    }

    /// The arguments of `job` end with the paths.
    async fn back_up(
        &self,
        entry: &wire::BackupEntry,
        mut job: Job,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let command = ["backup", "--json", "--quiet"].map(str::to_owned);
        job.args = [command.into(), snapshot::arguments(entry), job.args].concat();
        job.timeout = TRANSFER_TIMEOUT;

        let _locking = self.backups.0.locking.read().await;
        let is_stream = job.producer.is_some();
        let ended = self.run(job).await?;
        let mut incomplete = match ended.code {
            Some(0) => String::new(),
            Some(INCOMPLETE) => ended.reason,
            _ => return Err(failure(ended)),
        };

        let last = ended
            .output
            .trim_ascii()
            .rsplit(|byte| *byte == b'\n')
            .next();
        let summary: Summary = parse(last.unwrap_or_default())?;
        let mut bytes = entry.sources.values().sum();
        if is_stream {
            bytes = summary.total_bytes_processed;
            if bytes == 0 || bytes != ended.produced {
                incomplete = format!("restic saved only {bytes} bytes of the stream");
            }
        }
        if incomplete.is_empty() {
            self.activity.enter("reading the snapshot back");
            let id = &summary.snapshot_id;
            if self.snapshot(id).await?.entry().is_none() {
                return Err(BackupError::Failed(format!(
                    "snapshot {id} lacks skep's tags"
                )));
            }
        }

        let saved = wire::SavedBackup {
            id: checked(&summary.snapshot_id)?.to_owned(),
            bytes,
            added_bytes: summary.data_added,
            ..Default::default()
        };
        Ok(wire::SaveSnapshotResponse {
            saved: Some(saved),
            incomplete,
            ..Default::default()
        })
    }

    /// Whether this node's restic restores a sparse file without writing its holes.
    pub(super) async fn skips_holes(&self) -> Result<bool, BackupError> {
        Ok(self.version().await? >= SPARSE_VERSION)
    }

    /// Restores some sources below `directory`, at their paths in the snapshot, and reads them back.
    pub(super) async fn restore(
        &self,
        id: &str,
        sources: &[&str],
        directory: &Path,
        distrusts_cache: bool,
    ) -> Result<(), BackupError> {
        let line = format!(
            "restore {} --no-lock --verify --target={}",
            checked(id)?,
            sandbox::DATA
        );
        let mut job = job(&line, TRANSFER_TIMEOUT);
        let version = self.version().await?;
        let flags = RESTORE_FLAGS.iter().filter(|(since, _)| *since <= version);
        job.args.extend(flags.map(|(_, flag)| (*flag).to_owned()));
        let paths = sources.iter().flat_map(|source| snapshot::paths_of(source));
        job.args
            .extend(paths.map(|path| format!("--include=/{path}")));
        job.data.push((String::new(), directory.to_owned()));
        job.restores = true;
        job.distrusts_cache = distrusts_cache;
        self.require(job, &["ignoring error for"]).await?;
        if version >= SPARSE_VERSION {
            return Ok(());
        }

        let top = directory.to_owned();
        blocking(move || {
            holes::punch(&top)
                .map_err(|error| BackupError::files("restore the holes in", &top, &error))
        })
        .await
    }

    /// Removes snapshots. With `prune`, it then deletes the data that none of the others needs.
    pub(crate) async fn forget(&self, ids: &[String], prune: bool) -> Result<(), BackupError> {
        let _locking = self.backups.0.locking.read().await;
        // The size of a command line is limited.
        for some in ids.chunks(1000) {
            let ids: Result<Vec<&str>, _> = some.iter().map(|id| checked(id)).collect();
            let line = format!("forget --quiet {}", ids?.join(" "));
            let ended = self.require(job(&line, LIST_TIMEOUT), &[]).await?;

            let left = self.ids().await?;
            if let Some(id) = some.iter().find(|id| {
                left.range((*id).clone()..)
                    .next()
                    .is_some_and(|whole| whole.starts_with(*id))
            }) {
                return Err(BackupError::Refused(format!(
                    "backup {id:.8} is still in the repository (if that is append-only, run: skep backup config --append-only); {}",
                    ended.reason
                )));
            }
        }
        if prune {
            self.require(
                job("prune --quiet", TRANSFER_TIMEOUT),
                &["unable to remove"],
            )
            .await?;
        }
        Ok(())
    }

    pub(crate) async fn locks(&self) -> Result<Vec<wire::RepositoryLock>, BackupError> {
        let ids = self
            .output(job("list locks --no-lock --quiet", QUERY_TIMEOUT))
            .await?;
        let mut locks = Vec::new();
        for id in String::from_utf8_lossy(&ids).lines().take(MAX_LOCKS) {
            let read = job(
                &format!("cat lock --no-lock {}", checked(id)?),
                QUERY_TIMEOUT,
            );
            // Its holder may have ended or renewed it since.
            let Ok(lock) = self
                .output(read)
                .await
                .and_then(|output| parse::<Lock>(&output))
            else {
                continue;
            };
            let node = lock
                .hostname
                .strip_prefix("skep-")
                .and_then(|id| id.parse::<NodeId>().ok());
            locks.push(wire::RepositoryLock {
                exclusive: lock.exclusive,
                node: node.map(WireId::to_bytes),
                host: lock.hostname,
            });
        }
        Ok(locks)
    }

    /// Removes the locks of a node, and any that has not been renewed for 30 minutes. This node's own stay while it runs restic.
    pub(crate) async fn unlock(&self, holder: Option<NodeId>) -> Result<(), BackupError> {
        let is_own = holder.is_some() && holder == self.backups.0.volumes.node();
        let idle = is_own
            .then(|| self.backups.0.locking.try_write())
            .transpose();
        let _idle = idle.map_err(|_| BackupError::Busy("restic is still running".to_owned()))?;

        let mut job = job("unlock --quiet", QUERY_TIMEOUT);
        job.unlocks = Some(restic::lock_host(holder));
        self.output(job).await.map(drop)
    }
}

//! The commands of restic that skep uses. Each works with restic 0.14 and 0.18.
//!
//! Those that only read take no lock, so that neither a lock that a lost machine left nor a read-only repository stops a restore.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use skep_proto::ids::NodeId;
use skep_proto::wire::{WireId, v2};
use skep_proto::{backup, message};

use super::restic::{self, Ended, Job};
use super::snapshot::{self, Snapshot};
use super::{BackupError, Backups, blocking, create_private, sandbox};

/// For a command that reads a few small files. restic 0.18 would wait 15 minutes for a server that is down.
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Without its cache, restic reads one file for each snapshot.
const LIST_TIMEOUT: Duration = Duration::from_secs(300);
/// A transfer that hangs must not stop the node's backups for good. The next attempt reuses what has been uploaded.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The first version with compression.
const MIN_VERSION: (u32, u32) = (0, 14);
/// Flags of `restic restore`, each with the first version that has it.
const RESTORE_FLAGS: [((u32, u32), &str); 4] = [
    ((0, 15), "--sparse"),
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
    settings: v2::BackupRepository,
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

impl<'a> Repository<'a> {
    /// Fails if restic is not installed.
    pub(crate) fn new(
        backups: &'a Backups,
        settings: Option<v2::BackupRepository>,
    ) -> Result<Self, BackupError> {
        restic::find_program()?;
        let mut settings = settings.unwrap_or_default();
        if settings.memory_bytes == 0 {
            settings.memory_bytes = backup::DEFAULT_MEMORY_BYTES;
        }
        if settings.io_bytes_per_second == 0 {
            settings.io_bytes_per_second = backup::DEFAULT_IO_BYTES_PER_SECOND;
        }
        Ok(Self { backups, settings })
    }

    /// Returns the output of a command that has to succeed.
    async fn output(&self, job: Job) -> Result<Vec<u8>, BackupError> {
        let ended = restic::run(self.backups, &self.settings, job).await?;
        match ended.code {
            Some(0) => Ok(ended.output),
            // restic 0.14 has no exit code for this.
            _ if ended.reason.contains("wrong password") => Err(BackupError::Refused(ended.reason)),
            _ => Err(BackupError::Failed(ended.reason)),
        }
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
        let created = restic::run(self.backups, &self.settings, job("init", QUERY_TIMEOUT)).await?;
        match created.code {
            Some(0) => return Ok(true),
            Some(_) => {}
            None => return Err(BackupError::Refused(created.reason)),
        }

        let read = job("cat config --no-lock", QUERY_TIMEOUT);
        let opened = restic::run(self.backups, &self.settings, read).await?;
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

    /// Lists skep's snapshots, oldest first.
    pub(crate) async fn list(&self) -> Result<Vec<v2::BackupEntry>, BackupError> {
        let line = format!("snapshots --json --no-lock --tag={}", snapshot::TAG);
        let snapshots: Option<Vec<Snapshot>> =
            parse(&self.output(job(&line, LIST_TIMEOUT)).await?)?;
        let mut entries =
            Vec::from_iter(snapshots.into_iter().flatten().filter_map(Snapshot::entry));
        entries.sort_by_key(|entry| entry.time_ms);
        Ok(entries)
    }

    /// Saves the sources of `entry` from a staging directory.
    pub(super) async fn save(
        &self,
        entry: &v2::BackupEntry,
        staging: &Path,
    ) -> Result<v2::SaveSnapshotResponse, BackupError> {
        let paths = entry
            .sources
            .keys()
            .flat_map(|source| snapshot::paths_of(source));
        let job = Job {
            args: paths.collect(),
            data: Some(staging.to_owned()),
            ..Job::default()
        };
        self.back_up(entry, job).await
    }

    /// Saves the cluster's state, which is written to no disk.
    pub(super) async fn save_state(
        &self,
        mut entry: v2::BackupEntry,
        state: Vec<u8>,
    ) -> Result<v2::SaveSnapshotResponse, BackupError> {
        entry.sources = [(snapshot::STATE_FILE.to_owned(), state.len() as u64)].into();
        let job = Job {
            args: vec![snapshot::STATE_FILE.to_owned()],
            state: Some(state),
            ..Job::default()
        };
        self.back_up(&entry, job).await
    }

    /// The arguments of `job` are the paths.
    async fn back_up(
        &self,
        entry: &v2::BackupEntry,
        mut job: Job,
    ) -> Result<v2::SaveSnapshotResponse, BackupError> {
        let command = ["backup", "--json", "--quiet"].map(str::to_owned);
        job.args = [command.into(), snapshot::arguments(entry), job.args].concat();
        job.timeout = TRANSFER_TIMEOUT;

        let _locking = self.backups.0.locking.read().await;
        let Ended {
            code,
            output,
            reason,
        } = restic::run(self.backups, &self.settings, job).await?;
        let incomplete = match code {
            Some(0) => String::new(),
            Some(INCOMPLETE) => reason,
            _ => return Err(BackupError::Failed(reason)),
        };

        let last = output.trim_ascii().rsplit(|byte| *byte == b'\n').next();
        let summary: Summary = parse(last.unwrap_or_default())?;
        let saved = message!(v2::SavedBackup {
            id: checked(&summary.snapshot_id)?.to_owned(),
            bytes: entry.sources.values().sum(),
            added_bytes: summary.data_added,
        });
        Ok(message!(v2::SaveSnapshotResponse {
            saved: Some(saved),
            incomplete,
        }))
    }

    /// Restores some sources below `directory`, at their paths in the snapshot, and reads them back.
    pub(super) async fn restore(
        &self,
        id: &str,
        sources: &[&String],
        directory: &Path,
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
        (job.data, job.restores) = (Some(directory.to_owned()), true);
        self.output(job).await.map(drop)
    }

    /// Returns the cluster's state from a snapshot of it.
    pub(super) async fn read_state(&self, id: &str) -> Result<Vec<u8>, BackupError> {
        let line = format!("dump --no-lock {} /{}", checked(id)?, snapshot::STATE_FILE);
        self.output(job(&line, TRANSFER_TIMEOUT)).await
    }

    /// Removes snapshots. With `prune`, it then deletes the data that none of the others needs.
    pub(crate) async fn forget(&self, ids: &[String], prune: bool) -> Result<(), BackupError> {
        let _locking = self.backups.0.locking.read().await;
        // The size of a command line is limited.
        for some in ids.chunks(1000) {
            let ids: Result<Vec<&str>, _> = some.iter().map(|id| checked(id)).collect();
            self.output(job(
                &format!("forget --quiet {}", ids?.join(" ")),
                LIST_TIMEOUT,
            ))
            .await?;
        }
        if prune {
            self.output(job("prune --quiet", TRANSFER_TIMEOUT)).await?;
        }
        Ok(())
    }

    pub(crate) async fn locks(&self) -> Result<Vec<v2::RepositoryLock>, BackupError> {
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
            locks.push(message!(v2::RepositoryLock {
                exclusive: lock.exclusive,
                node: node.map(WireId::to_bytes),
                host: lock.hostname,
            }));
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

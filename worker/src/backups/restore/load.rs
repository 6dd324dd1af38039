//! Makes the new copies of a restore from a dump: a temporary task starts on empty ones, and a command in it loads the dump.
//!
//! A dump cannot be loaded twice. The file `loading` says that an attempt has begun, and then why it has failed. The file
//! `saved` says that it has succeeded, and `loaded` that a second task has found the data.

pub(super) mod servers;
mod verify;
mod writes;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use skep_proto::backup::is_bind;
use skep_proto::ids::TaskId;
use skep_proto::wire;
use skep_runtime::runtime::Container;
use tokio_util::io::InspectWriter;

use super::{FETCHED, Restore, exists, sync};
use crate::backups::snapshot::Snapshot;
use crate::backups::{
    BackupError, Repository, blocking, create_private, dump, listeners, origin, remove, snapshot,
};
use verify::DumpSizes;
use writes::Content;

const LOADING: &str = "loading";
const LOADED: &str = "loaded";
const SAVED: &str = "saved";
/// The load command runs already, and some servers close a connection that is idle for long.
const EMPTY_DUMP_TIMEOUT: Duration = Duration::from_secs(3);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(20);

/// A dump that the load command has accepted.
struct Streamed {
    sizes: DumpSizes,
    /// What the copies held before.
    before: Content,
    origins: BTreeMap<String, u64>,
}

fn interrupted() -> BackupError {
    BackupError::Refused(
        "the load of the dump was interrupted, as by a restart of the daemon; start again"
            .to_owned(),
    )
}

/// Creates a directory with the owner and the mode of `model`, if that exists.
fn create_like(path: &Path, model: &Path) -> std::io::Result<()> {
    fs::create_dir_all(path)?;
    let Ok(about) = model.metadata() else {
        return Ok(());
    };
    chown(path, Some(about.uid()), Some(about.gid()))?;
    fs::set_permissions(path, about.permissions())
}

impl Restore {
    /// Returns each volume with the name of the one that the dump is loaded into.
    pub(super) fn load_volumes(&self) -> impl Iterator<Item = (&String, String)> {
        let volumes = self.volumes().filter(|_| self.is_dump).enumerate();
        volumes.map(|(index, name)| (name, format!("load-{}-{index}", self.id)))
    }

    /// Returns the empty copy for each source. The task creates the volumes, as at the first start of its service.
    fn load_copies(&self) -> BTreeMap<String, String> {
        let binds = self.sources.keys().filter(|source| is_bind(source));
        let binds = binds.map(|source| {
            (
                source,
                self.downloaded(source).to_string_lossy().into_owned(),
            )
        });
        binds
            .chain(self.load_volumes())
            .map(|(source, copy)| (source.clone(), copy))
            .collect()
    }

    pub(super) fn prepare_load(&self) -> Result<BTreeMap<String, String>, BackupError> {
        if exists(&self.directory.join(SAVED)) {
            return Ok(self.load_copies());
        }
        self.prepare()?;
        self.check_fits(&Snapshot::default(), true)?;
        for source in self.sources.keys().filter(|source| is_bind(source)) {
            let copy = self.downloaded(source);
            create_like(&copy, Path::new(source))
                .map_err(|error| BackupError::files("create", &copy, &error))?;
        }
        Ok(self.load_copies())
    }

    pub(super) fn mark(&self, name: &str) -> Result<(), BackupError> {
        let marker = self.directory.join(name);
        File::create(&marker).map_err(|error| BackupError::files("create", &marker, &error))?;
        sync(&self.directory)
    }

    /// Streams the dump of a backup into a command. That outlasts the call, and ends with the task at the latest. A repeated
    /// call, such as that of a new leader, waits for its turn and gets the result. A verification returns the number of missing bytes.
    pub(crate) async fn load(self, request: wire::LoadDumpRequest) -> Result<u64, BackupError> {
        let work = tokio::spawn(async move {
            if request.after_script {
                let task = request.load.unwrap_or_default().task;
                return self.save_after_script(&task).await.map(|()| 0);
            }
            if request.verify {
                return self.verify(request).await;
            }
            if self.step(Self::has_loaded).await? {
                return Ok(0);
            }
            let repository = Repository::new(&self.backups, request.repository)?;
            let command = request.load.unwrap_or_default();
            let container = dump::container(&self.backups, &command.task).map_err(|_| {
                BackupError::Failed(
                    "the dump was not loaded, because its task is not running".to_owned(),
                )
            })?;
            let start_timeout = Duration::from_millis(request.start_timeout_ms);
            let streamed = tokio::select! {
                streamed = self.stream(&repository, &request.snapshot, &command, &request.dump_command, start_timeout) => streamed,
                // The leader knows better why a task has ended.
                _ = container.wait() => Err(BackupError::Failed("the load has not finished".to_owned())),
            };
            let loaded = match streamed {
                Ok(streamed) => self.complete(container, &command.task, streamed).await,
                Err(error) => Err(error),
            };
            let restore = self.clone();
            blocking(move || loaded.map_err(|error| restore.record_failure(error))).await?;
            Ok(0)
        });
        work.await
            .map_err(|error| BackupError::Failed(error.to_string()))?
    }

    /// Returns whether an earlier attempt has succeeded, or its error.
    fn has_loaded(&self) -> Result<bool, BackupError> {
        if exists(&self.directory.join(SAVED)) {
            return Ok(true);
        }
        match fs::read_to_string(self.directory.join(LOADING)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Ok(reason) if !reason.is_empty() => Err(BackupError::Refused(reason)),
            _ => Err(interrupted()),
        }
    }

    /// Makes the error final if the command has got any input.
    fn record_failure(&self, error: BackupError) -> BackupError {
        let marker = self.directory.join(LOADING);
        if !exists(&marker) {
            return error;
        }
        // On a full disk, the empty file still refuses another attempt.
        let _ = fs::write(marker, error.to_string());
        match error {
            // By its next call, the leader knows whether the task has ended.
            BackupError::Failed(_) => error,
            _ => BackupError::Refused(error.to_string()),
        }
    }

    fn load_paths(&self) -> Result<Vec<PathBuf>, BackupError> {
        self.load_copies()
            .values()
            .map(|copy| self.backups.path_of(copy))
            .collect()
    }

    fn content(&self) -> Result<Content, BackupError> {
        writes::content(&self.load_paths()?)
    }

    async fn stream(
        &self,
        repository: &Repository<'_>,
        id: &str,
        command: &wire::TaskCommand,
        dump_command: &str,
        start_timeout: Duration,
    ) -> Result<Streamed, BackupError> {
        let stored = repository.snapshot(id).await?;
        if stored.has(snapshot::LISTENS) {
            listeners::wait(&dump::container(&self.backups, &command.task)?).await;
        }
        let origins = stored.entry().unwrap_or_default().origins;

        let (mut consumer, first_error) =
            dump::start_load(&self.backups, command, start_timeout).await?;
        let bytes = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&bytes);
        consumer.input = Box::new(InspectWriter::new(consumer.input, move |chunk: &[u8]| {
            counter.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        }));

        // It may fail, for example because only the load creates the database.
        let empty = dump::measure(
            &self.backups,
            &command.task,
            dump_command,
            EMPTY_DUMP_TIMEOUT,
        )
        .await?
        .unwrap_or(0);
        let before = self.step(Self::content).await?;
        self.step(|restore| restore.mark(LOADING)).await?;
        repository
            .read_stream(id, snapshot::DUMP_FILE, consumer, self.is_drill)
            .await?;
        Ok(Streamed {
            sizes: DumpSizes {
                empty,
                stored: bytes.load(Ordering::Relaxed),
                load_error: first_error.get().cloned(),
                missing: 0,
            },
            before,
            origins,
        })
    }

    /// Has the service save the data, and checks that it is in the copies.
    async fn complete(
        &self,
        container: Container,
        task: &[u8],
        streamed: Streamed,
    ) -> Result<(), BackupError> {
        let Streamed {
            sizes,
            before,
            origins,
        } = streamed;
        let task: TaskId =
            wire::id(task, "task").map_err(|error| BackupError::Refused(error.to_string()))?;
        let layer = self
            .backups
            .0
            .standalone
            .config()
            .store
            .writable_layer(task);

        let restore = self.clone();
        let running = container.clone();
        let stored = sizes.stored;
        let mut discarded = blocking(move || {
            let discarded = writes::discarded(&running, layer, &restore.load_paths()?);
            writes::check_none_in(&discarded, &restore.directory.join(LOADING), stored)?;
            Ok(discarded)
        })
        .await?;

        servers::stop(&container).await?;

        let restore = self.clone();
        blocking(move || {
            // The server may have saved its data only now.
            discarded.retain(writes::Discarded::exists);
            writes::check_none_in(&discarded, &restore.directory.join(LOADING), stored)?;
            restore.check_has_data(&before)?;
            for (source, copy) in restore.load_copies() {
                let path = restore.backups.path_of(&copy)?;
                if let Some(time_ms) = origins.get(restore.stored(&source)) {
                    origin::mark(&path, *time_ms);
                }
                sync(&path)?;
            }
            restore.save_sizes(&sizes)
        })
        .await
    }

    fn check_has_data(&self, before: &Content) -> Result<(), BackupError> {
        if self.content()?.has_writes_since(before) {
            return Ok(());
        }
        let sources = Vec::from_iter(self.sources.keys().map(String::as_str)).join(", ");
        Err(BackupError::Refused(format!(
            "the load command has left no data in {sources}; check that it works, and that a named volume is mounted where the service keeps its data"
        )))
    }

    /// Downloads the sources that the dump does not cover, in place of the copies that the load has had for them.
    pub(super) async fn fetch_beside_dump(
        &self,
        repository: &Repository<'_>,
        id: &str,
    ) -> Result<(), BackupError> {
        if !exists(&self.directory.join(LOADED)) {
            return Ok(());
        }
        let files = repository
            .snapshot(id)
            .await?
            .entry()
            .unwrap_or_default()
            .files;
        for source in self.outermost() {
            let stored = self.stored(source);
            if files.iter().any(|saved| saved == stored) {
                let copy = self.downloaded(source);
                blocking(move || remove(&copy)).await?;
                let target = self.target_of(source);
                repository
                    .restore(id, &[stored], &target, self.is_drill)
                    .await?;
            }
        }
        Ok(())
    }

    /// Puts the loaded copies where a download would have left them, once the container of the last task is removed.
    pub(super) async fn stage_when_unused(&self) -> Result<(), BackupError> {
        let started = Instant::now();
        loop {
            match self.step(Self::stage_loaded).await {
                Err(BackupError::Busy(_)) if started.elapsed() < REMOVAL_TIMEOUT => {
                    tokio::time::sleep(REMOVAL_TIMEOUT / 100).await;
                }
                staged => return staged,
            }
        }
    }

    fn stage_loaded(&self) -> Result<(), BackupError> {
        if exists(&self.directory.join(FETCHED)) {
            return Ok(());
        }
        if !exists(&self.directory.join(LOADED)) {
            return Err(interrupted());
        }
        // Each of these may have to wait, whatever an earlier check has said: a stopped task counts as a user again from
        // the end of its assignment until its container is removed.
        for (name, copy) in self.load_volumes() {
            let target = self.downloaded(name);
            target.parent().map(create_private).transpose()?;
            self.backups.0.volumes.take_content(&copy, &target)?;
        }

        // After a crash, a second attempt would stage the volumes that the first has emptied.
        remove(&self.directory.join(LOADED))?;
        sync(&self.directory)?;
        self.stage()
    }
}

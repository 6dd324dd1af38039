//! Makes the new copies of a restore from a dump: a temporary task starts on empty ones, and a command in it loads the dump.
//!
//! A dump cannot be loaded twice. The file `loading` says that an attempt has begun, and then why it has failed. The file
//! `loaded` says that it has succeeded.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::Path;
use std::time::Duration;

use skep_proto::backup::is_bind;
use skep_proto::wire::v2;

use super::{FETCHED, Restore, exists, sync};
use crate::backups::{
    BackupError, Repository, blocking, create_private, dump, listeners, origin, remove, snapshot,
};
use crate::volumes::transfer::mirror::open_tree;

const LOADING: &str = "loading";
const LOADED: &str = "loaded";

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
        self.prepare()?;
        for source in self.sources.keys().filter(|source| is_bind(source)) {
            let copy = self.downloaded(source);
            create_like(&copy, Path::new(source))
                .map_err(|error| BackupError::files("create", &copy, &error))?;
        }
        Ok(self.load_copies())
    }

    fn mark(&self, name: &str) -> Result<(), BackupError> {
        let marker = self.directory.join(name);
        File::create(&marker).map_err(|error| BackupError::files("create", &marker, &error))?;
        sync(&self.directory)
    }

    /// Streams the dump of a backup into a command. That outlasts the call, and ends with the task at the latest. A repeated
    /// call, such as that of a new leader, waits for its turn and gets the result.
    pub(crate) async fn load(self, request: v2::LoadDumpRequest) -> Result<(), BackupError> {
        let work = tokio::spawn(async move {
            if self.step(Self::has_loaded).await? {
                return Ok(());
            }
            let repository = Repository::new(&self.backups, request.repository)?;
            let command = request.load.unwrap_or_default();
            let container = dump::container(&self.backups, &command.task)?;
            let start_timeout = Duration::from_millis(request.start_timeout_ms);
            tokio::select! {
                loaded = self.load_once(&repository, &request.snapshot, &command, start_timeout) => loaded,
                // The leader knows better why a task has ended.
                _ = container.wait() => Err(BackupError::Failed("the task that loads the dump has ended".to_owned())),
            }
        });
        work.await
            .map_err(|error| BackupError::Failed(error.to_string()))?
    }

    /// Returns whether an earlier attempt has succeeded, or its error.
    fn has_loaded(&self) -> Result<bool, BackupError> {
        if exists(&self.directory.join(LOADED)) {
            return Ok(true);
        }
        match fs::read_to_string(self.directory.join(LOADING)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Ok(reason) if !reason.is_empty() => Err(BackupError::Refused(reason)),
            _ => Err(interrupted()),
        }
    }

    async fn load_once(
        &self,
        repository: &Repository<'_>,
        id: &str,
        command: &v2::TaskCommand,
        start_timeout: Duration,
    ) -> Result<(), BackupError> {
        let stored = repository.snapshot(id).await?;
        if stored.has(snapshot::LISTENS) {
            listeners::wait(&dump::container(&self.backups, &command.task)?).await;
        }
        let origins = stored.entry().unwrap_or_default().origins;

        let consumer = dump::start_load(&self.backups, command, start_timeout).await?;
        self.step(|restore| restore.mark(LOADING)).await?;
        let loaded = repository
            .read_stream(id, snapshot::DUMP_FILE, consumer, self.is_drill)
            .await;

        let restore = self.clone();
        blocking(move || {
            if let Err(error) = loaded {
                // On a full disk, the empty file still refuses another attempt.
                let _ = fs::write(restore.directory.join(LOADING), error.to_string());
                return Err(BackupError::Refused(error.to_string()));
            }
            for (source, copy) in restore.load_copies() {
                let path = restore.backups.path_of(&copy)?;
                if let Some(time_ms) = origins.get(restore.stored(&source)) {
                    origin::mark(&path, *time_ms);
                }
                sync(&path)?;
            }
            restore.mark(LOADED)
        })
        .await
    }

    /// Fails if the dump has gone elsewhere, such as into memory or the anonymous volume of an image.
    fn check_has_data(&self) -> Result<(), BackupError> {
        for copy in self.load_copies().values() {
            let path = self.backups.path_of(copy)?;
            let top =
                open_tree(&path).map_err(|error| BackupError::files("read", &path, &error))?;
            if top.total(|about| if about.is_file() { about.len() } else { 0 }) > 0 {
                return Ok(());
            }
        }
        let sources = Vec::from_iter(self.sources.keys().map(String::as_str)).join(", ");
        Err(BackupError::Refused(format!(
            "the load command has left no data in {sources}; mount a named volume at the directory in which the service keeps its data"
        )))
    }

    /// Puts the loaded copies where a download would have left them.
    pub(super) fn stage_loaded(&self) -> Result<(), BackupError> {
        if exists(&self.directory.join(FETCHED)) {
            return Ok(());
        }
        if !exists(&self.directory.join(LOADED)) {
            return Err(interrupted());
        }
        let volumes = &self.backups.0.volumes;
        for (_, copy) in self.load_volumes() {
            volumes.check_stopped(&copy)?;
        }

        self.check_has_data()?;

        // After a crash, a second attempt would stage the volumes that the first has emptied.
        remove(&self.directory.join(LOADED))?;
        sync(&self.directory)?;
        for (name, copy) in self.load_volumes() {
            create_private(&self.downloaded(name))?;
            volumes.take_content(&copy, &self.downloaded(name))?;
        }
        self.stage()
    }
}

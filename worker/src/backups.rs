//! This node's part in backups: it captures volumes at one instant, and has restic save and restore them.
//!
//! ```text
//! VOLUMES/.backups/copies/SOURCE/                 the last capture of a volume or bind mount, and what restic would lose of it
//! MOUNT/.skep-staging-NODE/SOURCE/                the same, on another file system that has reflinks
//! VOLUMES/.backups/staging/SERVICE/SOURCE         a link to each of those that a service uses
//! VOLUMES/.backups/standby/SET/VOLUME/            the last capture for a standby copy
//! VOLUMES/.backups/restores/ID/                   the new copies of a restore, until they are installed
//! VOLUMES/.backups/restic/                        restic's cache and temporary files
//! ```
//!
//! The leader decides what is saved and when. A node keeps nothing that it could not capture or download again.

mod activity;
mod capture;
mod dump;
mod holes;
mod images;
mod keys;
mod listeners;
mod local;
mod metadata;
mod origin;
mod other_writers;
mod proxy;
mod reading;
mod repository;
mod restic;
mod restore;
mod sandbox;
mod snapshot;
mod staged_dump;
mod staging;
mod standby;
mod stream;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use skep_fs::disk_space;
use skep_fs::tree;
use skep_proto::backup;
use skep_proto::wire;
use tokio::sync::{Mutex, RwLock};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::cluster::images::ClusterImages;
use crate::standalone::Standalone;
use crate::volumes::transfer::mirror;
use crate::volumes::{VolumeError, Volumes};
use activity::Activity;
use capture::{Capture, Staging};
pub(crate) use repository::Repository;
pub(crate) use restore::Restore;
pub use sandbox::{RESTIC_SUBCOMMAND, restic_main};
use staging::{Directories, Links};

/// A capture counts no step while it measures or describes a tree, which may have millions of files.
const MAX_CAPTURE_STALL: Duration = Duration::from_secs(900);

/// Why a step of a backup or restore has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    /// Another attempt would end the same way.
    #[error("{0}")]
    Refused(String),
    /// Something is in the way for a moment.
    #[error("{0}")]
    Busy(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Failed(String),
    /// A server or a disk does not respond.
    #[error("{0}")]
    Stalled(String),
}

impl BackupError {
    fn files(act: &str, path: &Path, error: &io::Error) -> Self {
        let text = format!("cannot {act} {}: {error}", path.display());
        if disk_space::is_full(error.kind()) {
            Self::Refused(text)
        } else {
            Self::Failed(text)
        }
    }
}

impl From<VolumeError> for BackupError {
    fn from(error: VolumeError) -> Self {
        match error {
            VolumeError::InUse { name, users } => {
                Self::Busy(format!("volume {name} is still used by {users}"))
            }
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl From<BackupError> for Status {
    fn from(error: BackupError) -> Self {
        let text = format!("node {}: {error}", crate::node::resources::hostname());
        match error {
            BackupError::Refused(_) => Self::failed_precondition(text),
            BackupError::Busy(_) => Self::aborted(text),
            BackupError::Failed(_) => Self::internal(text),
            BackupError::Stalled(_) => Self::deadline_exceeded(text),
        }
    }
}

/// The backups of this node. Clones share the state.
#[derive(Clone)]
pub struct Backups(Arc<Inner>);

struct Inner {
    volumes: Volumes,
    /// It also knows the containers of the tasks.
    standalone: Standalone,
    /// It is locked from a capture until restic has saved that.
    staging: Arc<Mutex<Staging>>,
    /// By service; `None` for the check of the repository.
    activities: parking_lot::Mutex<BTreeMap<Option<String>, Weak<Activity>>>,
    /// Held while containers are frozen, so that no capture thaws those of another.
    freezing: parking_lot::Mutex<()>,
    /// One lock for each restore that a call works on.
    restores: parking_lot::Mutex<BTreeMap<String, Arc<Mutex<()>>>>,
    /// Read-locked while restic may hold a lock of the repository in this node's name.
    locking: RwLock<()>,
    reading: reading::Reading,
    standby: standby::Stagings,
}

impl Backups {
    /// Creates the backups of the node that has these containers.
    pub fn new(standalone: Standalone) -> Self {
        Self(Arc::new(Inner {
            volumes: standalone.config().volumes.clone(),
            standalone,
            staging: Arc::default(),
            activities: parking_lot::Mutex::default(),
            freezing: parking_lot::Mutex::default(),
            restores: parking_lot::Mutex::default(),
            locking: RwLock::default(),
            reading: reading::Reading::default(),
            standby: standby::Stagings::default(),
        }))
    }

    /// Removes the staging copies and restic's cache, when the node has left its cluster.
    pub async fn clear(&self) {
        *self.0.staging.lock().await = Staging::default();
        self.0.standby.lock().clear();
        let mut paths = Vec::from_iter(Links::of(self).copies());
        paths.retain(|copy| !copy.starts_with(self.directory()));
        let (directory, gone) = (self.directory(), self.0.volumes.temporary_path());
        // A node that has made no backup has no such directory.
        if fs::rename(directory, &gone).is_ok() {
            paths.push(gone);
            let removal = move || skep_fs::cleanup::start(paths, tree::remove);
            drop(skep_runtime::blocking::spawn(removal));
        }
    }

    fn directory(&self) -> PathBuf {
        self.0.volumes.backup_directory()
    }

    /// Says what the backup of a service is doing, or else the check of the repository.
    pub(crate) fn progress(&self, service: Option<String>) -> String {
        let activity = self
            .0
            .activities
            .lock()
            .get(&service)
            .and_then(Weak::upgrade);
        activity.map(|activity| activity.text()).unwrap_or_default()
    }

    /// Saves the cluster's state with its images, a dump, or a capture of some sources.
    pub(crate) async fn save(
        &self,
        request: wire::SaveSnapshotRequest,
        cluster: &ClusterImages,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let repository = Repository::new(self, request.repository)?;
        let entry = request.backup.unwrap_or_default();
        repository.publish(Some(entry.service.clone()));
        if entry.service.is_empty() {
            let image_errors = images::save(self, &repository, cluster, &entry).await?;
            repository.activity.enter("saving the cluster's state");
            let saved = repository.save_state(entry, request.cluster_state, request.seal_state);
            let mut response = saved.await?;
            response.image_errors = image_errors;
            return Ok(response);
        }

        let max_pause = Duration::from_millis(request.max_pause_ms);
        match request.dump {
            Some(command) => dump::save(self, &repository, entry, command, max_pause).await,
            None => self.save_files(&repository, entry, max_pause, None).await,
        }
    }

    /// Saves the sources of `entry`. Beside a dump, only those that it does not cover.
    async fn save_files(
        &self,
        repository: &Repository<'_>,
        mut entry: wire::BackupEntry,
        max_pause: Duration,
        dump: Option<&staged_dump::Staged>,
    ) -> Result<wire::SaveSnapshotResponse, BackupError> {
        let activity = repository.activity.clone();
        activity.enter("updating the staging copy");
        let cancelled = CancellationToken::new();
        let _ends_the_capture = cancelled.clone().drop_guard();
        let backups = self.clone();
        let captured = async {
            let mut staging = self.0.staging.clone().lock_owned().await;
            blocking(move || {
                let mut names = Vec::from_iter(entry.sources.keys().cloned());
                names.retain(|name| !entry.dump || entry.files.contains(name));
                backups.check_current(&names)?;
                for name in &names {
                    origin::mark(&backups.path_of(name)?, entry.time_ms);
                }

                let directories = staging::locate(&backups, &names)?;
                Links::of(&backups).set(&entry.service, &directories)?;
                let capture = Capture {
                    directories: &directories,
                    max_pause,
                    cancelled: &cancelled,
                    activity: &activity,
                };
                let pause = staging.capture(&backups, &capture)?;
                capture::describe(&directories, &mut entry)?;
                for name in names {
                    if !entry.origins.contains_key(&name)
                        && let Some(identity) = origin::identity(&backups.path_of(&name)?)
                    {
                        entry.origins.insert(name, identity);
                    }
                }
                Ok((entry, directories, pause, staging))
            })
            .await
        };
        let (entry, directories, pause, _staging) = tokio::select! {
            captured = captured => captured?,
            () = repository.activity.clone().capture_stalls(MAX_CAPTURE_STALL) => {
                return Err(BackupError::Refused("the capture makes no progress; check the disks and shares of the node".to_owned()));
            }
        };

        repository.activity.enter("uploading");
        let mut response = repository.save(&entry, &directories, dump).await?;
        response.saved.get_or_insert_default().pause_ms = wire::millis(pause);
        Ok(response)
    }

    /// Returns where the node has the files of a source. Blocks.
    fn path_of(&self, source: &str) -> Result<PathBuf, BackupError> {
        if backup::is_bind(source) {
            return Ok(source.into());
        }
        let volumes = &self.0.volumes;
        match volumes.bound_directory(source, &Default::default()) {
            Some(directory) => Ok(directory),
            None => Ok(volumes.content_to_save(source)?),
        }
    }

    /// Fails if a volume has been moved away or is outdated, so that old data never becomes the newest backup.
    fn check_current(&self, sources: &[String]) -> Result<(), BackupError> {
        for name in sources.iter().filter(|source| !backup::is_bind(source)) {
            let status = self.0.volumes.inspect(name)?.status;
            if !status.is_empty() {
                return Err(BackupError::Refused(format!("volume {name} is {status}")));
            }
        }
        Ok(())
    }

    pub(crate) async fn volume_names(&self) -> Result<Vec<String>, BackupError> {
        let volumes = self.0.volumes.clone();
        blocking(move || Ok(volumes.names()?)).await
    }

    /// Removes the staging copies that only this service uses.
    pub(crate) async fn discard_staging(&self, service: &str) -> Result<(), BackupError> {
        let links = Links::of(self);
        let service = service.to_owned();
        let mut staging = self.0.staging.clone().lock_owned().await;
        blocking(move || {
            let removed = links.set(&service, &Directories::new());
            staging.forget_removed();
            removed
        })
        .await
    }

    /// Says whether this node can run restic, and whether it sees the repository.
    pub(crate) async fn inspect(
        &self,
        request: wire::InspectResticRequest,
    ) -> Result<wire::InspectResticResponse, BackupError> {
        let directory = request.directory;
        let lacks =
            move || Ok(!directory.is_empty() && !Path::new(&directory).join("config").exists());
        let lacks_directory = blocking(lacks).await?;

        let checked = async {
            Repository::new(self, None)?.check_version().await?;
            if request.repository.is_none() || lacks_directory {
                return Ok(());
            }
            Repository::new(self, request.repository)?
                .test_access()
                .await
        };
        let problem = checked.await.err().map(|error| error.to_string());
        Ok(wire::InspectResticResponse {
            problem: problem.unwrap_or_default(),
            lacks_directory,
        })
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = skep_runtime::blocking::spawn(work).await;
    done.map_err(|error| BackupError::Failed(format!("the step was interrupted: {error}")))?
}

/// Creates a directory that only root may enter: a copy has the modes of its source, with set-user-ID programs and devices.
fn create_private(path: &Path) -> Result<(), BackupError> {
    let created = fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path);
    created.map_err(|error| BackupError::files("create", path, &error))
}

fn remove(path: &Path) -> Result<(), BackupError> {
    tree::remove(path).map_err(|error| BackupError::files("remove", path, &error))
}

/// Fails unless `bytes` more fit into the file system of `directory`, with some left for the services.
fn check_space(directory: &Path, bytes: u64, purpose: &str) -> Result<(), BackupError> {
    mirror::check_space(directory, bytes, purpose).map_err(|error| {
        if disk_space::is_full(error.kind()) {
            BackupError::Refused(error.to_string())
        } else {
            BackupError::files("examine", directory, &error)
        }
    })
}

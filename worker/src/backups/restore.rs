//! Downloads new copies beside the present ones, and puts them in their place by renames.
//!
//! The empty file `fetched` says that all copies are verified and durable. From then on, a copy that is missing has been
//! installed. The file is renamed to `installed` after the last one, and stays.

mod in_place;
mod load;
mod script;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skep_proto::backup::{NEW_COPY, former_name, is_bind};
use skep_proto::ids::RequestId;
use skep_proto::validate;
use skep_proto::wire;
use skep_runtime::runtime::{Container, Mounted};
use tokio::sync::OwnedMutexGuard;
use tokio_util::sync::CancellationToken;

use super::snapshot::Snapshot;
use super::{
    BackupError, Backups, Repository, blocking, check_space, create_private, metadata, remove,
    snapshot,
};
use crate::volumes::VolumeError;
use crate::volumes::standby::StandbyCopy;

const FETCHED: &str = "fetched";
const INSTALLED: &str = "installed";
/// restic's target, for all but the bind mounts of a restore.
const DOWNLOAD: &str = "download";
/// The volumes, complete with their records.
const STAGED: &str = "staged";

/// One restore or drill on this node. No other call works on it while a clone exists.
#[derive(Clone)]
pub(crate) struct Restore {
    backups: Backups,
    id: RequestId,
    number: u64,
    sources: BTreeMap<String, u64>,
    /// The name in the backup of each source that has another there.
    stored_as: BTreeMap<String, String>,
    /// The volume or the symbolic link that leads to each directory. It is restored as that directory.
    bound_by: BTreeMap<String, String>,
    /// The directories that are restored [`in_place`].
    mount_points: BTreeSet<String>,
    is_dump: bool,
    /// The task that has loaded the dump has stopped.
    is_loaded: bool,
    /// A script has yet to change the new copies.
    awaits_script: bool,
    is_drill: bool,
    directory: PathBuf,
    _turn: Arc<OwnedMutexGuard<()>>,
}

fn sync(directory: &Path) -> Result<(), BackupError> {
    let synced = File::open(directory).and_then(|open| Ok(rustix::fs::syncfs(open)?));
    synced.map_err(|error| BackupError::files("sync", directory, &error))
}

fn rename(from: &Path, to: &Path) -> Result<(), BackupError> {
    let (here, flags) = (rustix::fs::CWD, rustix::fs::RenameFlags::NOREPLACE);
    let renamed = match rustix::fs::renameat_with(here, from, here, to, flags) {
        // NFS does not have the flag.
        Err(rustix::io::Errno::INVAL) if !exists(to) => fs::rename(from, to),
        renamed => renamed.map_err(Into::into),
    };
    renamed.map_err(|error| BackupError::files("create", to, &error))
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

/// Returns where a symbolic link leads, also while a restore has renamed that.
fn link_target(path: &Path) -> Option<PathBuf> {
    let target = path.parent()?.join(path.read_link().ok()?);
    let beside = || {
        Some(
            target
                .parent()?
                .canonicalize()
                .ok()?
                .join(target.file_name()?),
        )
    };
    target.canonicalize().ok().or_else(beside)
}

/// Replaces each source that binds a directory, or is a link to one, with that directory. Returns those sources by their
/// directories. A drill gets plain copies of them.
fn as_directories(backups: &Backups, message: &mut wire::NodeRestore) -> BTreeMap<String, String> {
    let mut bound_by = BTreeMap::new();
    let sources = message.sources.keys().filter(|_| !message.drill);
    for name in Vec::from_iter(sources.cloned()) {
        let known = if is_bind(&name) {
            link_target(Path::new(&name))
        } else {
            backups
                .0
                .volumes
                .bound_directory(&name, &Default::default())
        };
        let known = known.map(|path| path.to_string_lossy().into_owned());
        let Some(directory) = known.or_else(|| message.directories.remove(&name)) else {
            continue;
        };

        let size = message.sources.remove(&name).unwrap_or_default();
        let stored = message
            .stored_as
            .remove(&name)
            .unwrap_or_else(|| name.clone());
        message.sources.insert(directory.clone(), size);
        message.stored_as.insert(directory.clone(), stored);
        bound_by.insert(directory, name);
    }
    bound_by
}

impl Restore {
    pub(crate) async fn open(
        backups: &Backups,
        mut message: wire::NodeRestore,
    ) -> Result<Self, BackupError> {
        let invalid = |error: &dyn ToString| BackupError::Refused(error.to_string());
        let id = wire::request_id(&message.id).map_err(|error| invalid(&error))?;
        for name in message.sources.keys().filter(|source| !is_bind(source)) {
            validate::volume_name("sources", name).map_err(|error| invalid(&error))?;
        }

        let bound_by = as_directories(backups, &mut message);
        let binds = message
            .sources
            .keys()
            .filter(|source| is_bind(source) && !message.drill);
        let mounted = binds.filter(|source| in_place::is_mount_point(Path::new(source)));
        let mount_points = mounted.cloned().collect();

        let lock = {
            let mut locks = backups.0.restores.lock();
            locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            locks.entry(id.to_string()).or_default().clone()
        };
        Ok(Self {
            backups: backups.clone(),
            id,
            number: message.number,
            sources: message.sources,
            stored_as: message.stored_as,
            bound_by,
            mount_points,
            is_dump: message.dump,
            is_loaded: message.loaded,
            awaits_script: message.awaits_script,
            is_drill: message.drill,
            directory: backups.directory().join("restores").join(id.to_string()),
            _turn: Arc::new(lock.lock_owned().await),
        })
    }

    async fn step<T: Send + 'static>(
        &self,
        step: fn(&Self) -> Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let restore = self.clone();
        blocking(move || step(&restore)).await
    }

    fn volumes(&self) -> impl Iterator<Item = &String> {
        self.sources.keys().filter(|source| !is_bind(source))
    }

    /// The bind mounts that are replaced.
    fn binds(&self) -> impl Iterator<Item = &String> {
        self.outermost()
            .filter(|source| is_bind(source) && !self.is_drill)
    }

    /// Returns the bind mount whose copy has that of `source` in it, with the path from there.
    fn enclosing<'a>(&'a self, source: &'a str) -> Option<(&'a String, &'a Path)> {
        let binds = self
            .sources
            .keys()
            .filter(|outer| is_bind(outer) && !self.is_drill);
        let around =
            binds.filter_map(|outer| Some((outer, Path::new(source).strip_prefix(outer).ok()?)));
        around
            .min_by_key(|(outer, _)| Path::new(*outer))
            .filter(|(outer, _)| *outer != source)
    }

    /// The sources that have a copy of their own.
    fn outermost(&self) -> impl Iterator<Item = &String> {
        self.sources
            .keys()
            .filter(|source| self.enclosing(source).is_none())
    }

    fn stored<'a>(&'a self, source: &'a str) -> &'a str {
        self.stored_as.get(source).map_or(source, String::as_str)
    }

    /// Returns restic's target for a source. It is on the file system where the copy is to be.
    fn target_of(&self, source: &str) -> PathBuf {
        let path = Path::new(source);
        let holder = if self.mount_points.contains(source) {
            Some(path)
        } else {
            path.parent().filter(|_| is_bind(source) && !self.is_drill)
        };
        holder.map_or_else(
            || self.directory.join(DOWNLOAD),
            |holder| holder.join(format!("{NEW_COPY}{}", self.id)),
        )
    }

    /// Returns the name of the copy of a source that is replaced.
    fn former(&self, source: &str) -> String {
        if self.mount_points.contains(source) {
            let path = in_place::former(Path::new(source), self.number);
            return path.to_string_lossy().into_owned();
        }
        former_name(source, self.number)
    }

    /// Returns restic's targets, each with its sources.
    fn targets(&self) -> BTreeMap<PathBuf, Vec<&String>> {
        let mut targets: BTreeMap<PathBuf, Vec<&String>> = BTreeMap::new();
        for source in self.outermost() {
            targets
                .entry(self.target_of(source))
                .or_default()
                .push(source);
        }
        targets
    }

    fn downloaded(&self, source: &str) -> PathBuf {
        match self.enclosing(source) {
            Some((outer, path)) => self.downloaded(outer).join(path),
            None => self
                .target_of(source)
                .join(snapshot::path_of(self.stored(source))),
        }
    }

    fn staged(&self, volume: &str) -> PathBuf {
        self.directory.join(STAGED).join(volume)
    }

    /// Returns each volume with the name of its copy in a drill.
    fn drill_volumes(&self) -> impl Iterator<Item = (&String, String)> {
        let volumes = self.volumes().filter(|_| self.is_drill).enumerate();
        volumes.map(|(index, name)| (name, format!("drill-{}-{index}", self.id)))
    }

    /// Gives each directory the name by which the service mounts it.
    fn as_mounted(&self, copies: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let name_of = |source: String| self.bound_by.get(&source).cloned().unwrap_or(source);
        let copies = copies.into_iter();
        copies
            .map(|(source, copy)| (name_of(source), copy))
            .collect()
    }

    /// Downloads and verifies the copies. For a drill, a load or a script, it returns the source that stands in for each.
    pub(crate) async fn fetch(
        &self,
        repository: &Repository<'_>,
        id: &str,
    ) -> Result<BTreeMap<String, String>, BackupError> {
        if self.is_dump && !self.is_loaded {
            return Ok(self.as_mounted(self.step(Self::prepare_load).await?));
        }
        if self.is_dump {
            self.fetch_beside_dump(repository, id).await?;
            self.stage_when_unused().await?;
        } else if self.step(Self::prepare).await? {
            let snapshot = repository.snapshot(id).await?;
            let skips_holes = repository.skips_holes().await?;
            let restore = self.clone();
            blocking(move || restore.check_fits(&snapshot, skips_holes)).await?;

            for (target, sources) in self.targets() {
                let stored = Vec::from_iter(sources.iter().map(|source| self.stored(source)));
                repository
                    .restore(id, &stored, &target, self.is_drill)
                    .await?;
            }
            self.step(Self::stage).await?;
        }
        if self.is_drill {
            return self.step(Self::install_for_drill).await;
        }
        if self.awaits_script {
            return Ok(self.as_mounted(self.new_copies()));
        }
        // The tasks are stopped next, and much may have changed during the download.
        self.step(Self::check_replaceable)
            .await
            .map(|()| BTreeMap::new())
    }

    /// Like [`Self::fetch`], for a drill of a standby copy on this node.
    pub(crate) async fn clone_standby(
        &self,
        copy: StandbyCopy,
    ) -> Result<BTreeMap<String, String>, BackupError> {
        if self.step(Self::prepare).await? {
            let cancelled = CancellationToken::new();
            let _ends_the_copy = cancelled.clone().drop_guard();
            let restore = self.clone();
            blocking(move || {
                let names = Vec::from_iter(restore.volumes().cloned());
                let staged = restore.directory.join(STAGED);
                restore
                    .backups
                    .0
                    .volumes
                    .clone_standby(&copy, &names, &staged, &cancelled)?;
                restore.mark_fetched()
            })
            .await?;
        }
        self.step(Self::install_for_drill).await
    }

    /// Returns whether the copies have yet to be downloaded.
    fn prepare(&self) -> Result<bool, BackupError> {
        if [FETCHED, INSTALLED]
            .iter()
            .any(|file| exists(&self.directory.join(file)))
        {
            return Ok(false);
        }
        if !self.is_drill {
            self.check_replaceable()?;
        }

        remove(&self.directory)?;
        create_private(&self.directory.join(STAGED))?;
        for target in self.targets().keys() {
            remove(target)?;
            create_private(target)?;
        }
        Ok(true)
    }

    /// Fails unless each target has the space for its copies.
    fn check_fits(&self, snapshot: &Snapshot, skips_holes: bool) -> Result<(), BackupError> {
        for (target, sources) in self.targets() {
            let sizes = sources
                .iter()
                .filter_map(|source| self.sources.get(*source));
            let bytes: u64 = sizes.sum();
            let holes = sources
                .iter()
                .map(|source| snapshot.holes(self.stored(source)));
            check_space(
                &target,
                bytes.saturating_sub(holes.sum()),
                "the restored copy",
            )?;

            if !skips_holes && check_space(&target, bytes, "the restored copy").is_err() {
                return Err(BackupError::Refused(format!(
                    "restic 0.14 would fill the holes of sparse files, for which {} lacks the space; install restic 0.15 or later",
                    target.display()
                )));
            }
        }
        Ok(())
    }

    fn check_replaceable(&self) -> Result<(), BackupError> {
        for name in self.volumes() {
            self.backups.0.volumes.check_replaceable(name)?;
        }

        for source in self.binds() {
            let path = Path::new(source);
            let link = self.bound_by.get(source).filter(|name| is_bind(name));
            let is_stuck = self.mount_points.contains(source) && !in_place::is_exchangeable(path);
            let standalone = self.backups.0.standalone.running();
            let all = self.backups.0.standalone.containers().runs();
            let mut others = self.binds().map(Path::new).filter(|other| *other != path);
            // The leader compares only the paths, so it would neither stop nor restart such a task.
            let is_alias = |mount: &Mounted| {
                mount.source.as_ref().is_some_and(|source| {
                    !source.starts_with(path) && link.is_none_or(|link| !source.starts_with(link))
                })
            };
            let reason = if path.is_symlink() || is_stuck {
                "it is a link, a mounted file, or a mount point with another in it, so a new copy cannot take its place; \
                 choose another node, or use restic itself"
            } else if standalone
                .iter()
                .any(|container| mounts(container, path).next().is_some())
            {
                "a standalone container uses it; stop that first"
            } else if others.any(|other| is_within(other, path)) {
                "a symbolic link leads another bind mount of the backup into it; mount both by their real paths"
            } else if all
                .iter()
                .any(|container| mounts(container, path).any(is_alias))
            {
                "a task mounts it through a symbolic link, and would keep the former data; stop that service first"
            } else {
                continue;
            };
            return Err(BackupError::Refused(format!(
                "cannot restore {}: {reason}",
                path.display()
            )));
        }
        Ok(())
    }

    /// Fails unless the copy of each outer bind mount has the very data of those inside it.
    fn check_nested(&self) -> Result<(), BackupError> {
        for inner in self.sources.keys() {
            let Some((outer, path)) = self.enclosing(inner) else {
                continue;
            };
            let copy = self.downloaded(outer);
            let was_inside =
                Path::new(self.stored(outer)).join(path) == Path::new(self.stored(inner));
            if !was_inside || path.ancestors().any(|step| copy.join(step).is_symlink()) {
                return Err(BackupError::Refused(format!(
                    "cannot restore {inner}: in the backup, it is behind a link or outside of {outer}; use restic itself"
                )));
            }
        }
        Ok(())
    }

    fn stage(&self) -> Result<(), BackupError> {
        // restic succeeds even if a pattern matches nothing.
        if let Some(missing) = self
            .sources
            .keys()
            .find(|source| !exists(&self.downloaded(source)))
        {
            return Err(BackupError::Refused(format!(
                "the backup does not have {missing}"
            )));
        }
        self.check_nested()?;
        for source in self.outermost() {
            metadata::restore(&self.target_of(source), self.stored(source)).map_err(|error| {
                BackupError::Refused(format!(
                    "cannot restore all attributes and links of {source}: {error}; choose another node, or use restic itself"
                ))
            })?;
        }
        for name in self.volumes() {
            self.backups
                .0
                .volumes
                .stage(name, &self.downloaded(name), &self.staged(name))?;
        }

        for target in self.targets().keys() {
            sync(target)?;
        }
        self.mark_fetched()
    }

    fn mark_fetched(&self) -> Result<(), BackupError> {
        let marker = self.directory.join(FETCHED);
        File::create(&marker).map_err(|error| BackupError::files("create", &marker, &error))?;
        sync(&self.directory)
    }

    fn install_for_drill(&self) -> Result<BTreeMap<String, String>, BackupError> {
        let binds = self.sources.keys().filter(|source| is_bind(source));
        let path = |source: &String| self.downloaded(source).to_string_lossy().into_owned();
        let mut copies = BTreeMap::from_iter(binds.map(|source| (source.clone(), path(source))));
        for (name, copy) in self.drill_volumes() {
            if exists(&self.staged(name)) {
                let former = former_name(&copy, self.number);
                self.backups
                    .0
                    .volumes
                    .install_staged(&self.staged(name), &copy, &former)?;
            }
            copies.insert(name.clone(), copy);
        }
        Ok(copies)
    }

    /// Puts the copies in place, once no container uses the present ones. Returns the new names of those.
    pub(crate) async fn install(&self) -> Result<Vec<String>, BackupError> {
        self.step(|restore| {
            if !exists(&restore.directory.join(INSTALLED)) {
                restore.replace_all()?;
            }
            let names = restore.sources.keys().map(|source| restore.former(source));
            let volumes = &restore.backups.0.volumes;
            let was_renamed = |name: &String| {
                if is_bind(name) {
                    exists(Path::new(name))
                } else {
                    volumes.inspect(name).is_ok()
                }
            };
            Ok(names.filter(was_renamed).collect())
        })
        .await
    }

    fn replace_all(&self) -> Result<(), BackupError> {
        if !exists(&self.directory.join(FETCHED)) {
            return Err(BackupError::Refused(
                "the restored copy is gone; start the restore again".to_owned(),
            ));
        }
        let volumes = &self.backups.0.volumes;
        let names = Vec::from_iter(self.volumes().filter(|name| exists(&self.staged(name))));
        let binds = Vec::from_iter(self.binds().filter(|path| exists(&self.downloaded(path))));

        let bound = binds
            .iter()
            .filter_map(|directory| self.bound_by.get(*directory))
            .filter(|name| !is_bind(name));
        for name in names.iter().copied().chain(bound) {
            volumes.check_stopped(name)?;
        }
        // The leader replaces the tasks that only read, once the new copy is there.
        let is_writable = |mount: &Mounted| !mount.options.iter().any(|option| option == "ro");
        let containers = self.backups.0.standalone.containers().runs();
        if let Some(path) = binds.iter().find(|path| {
            containers
                .iter()
                .any(|container| mounts(container, Path::new(path)).any(is_writable))
        }) {
            return Err(BackupError::Busy(format!("a container still uses {path}")));
        }

        for source in binds {
            let path = Path::new(source);
            let former = PathBuf::from(self.former(source));
            if self.mount_points.contains(source) {
                in_place::exchange(path, &self.downloaded(source), &former)?;
            } else {
                if exists(path) {
                    rename(path, &former)?;
                }
                rename(&self.downloaded(source), path)?;
            }
            sync(&self.target_of(source))?;
        }
        for name in names {
            volumes.install_staged(&self.staged(name), name, &former_name(name, self.number))?;
        }
        rename(
            &self.directory.join(FETCHED),
            &self.directory.join(INSTALLED),
        )
    }

    /// Removes the copies that were not installed, and those of a drill.
    pub(crate) async fn discard(&self) -> Result<(), BackupError> {
        self.step(|restore| {
            for (_, copy) in restore.drill_volumes().chain(restore.load_volumes()) {
                match restore.backups.0.volumes.remove_copy(&copy) {
                    Ok(()) | Err(VolumeError::Unknown(_)) => {}
                    Err(error) => return Err(error.into()),
                }
            }

            // The marker goes first, because it says that a missing copy has been installed.
            remove(&restore.directory.join(FETCHED))?;
            for target in restore.targets().keys() {
                remove(target)?;
            }
            // Managers that are restored from a backup may ask for the installation again.
            if exists(&restore.directory.join(INSTALLED)) {
                return remove(&restore.directory.join(STAGED));
            }
            remove(&restore.directory)
        })
        .await
    }
}

/// Whether `inner` is at or below `outer`, as it is written or after its links are followed.
fn is_within(inner: &Path, outer: &Path) -> bool {
    let real = || inner.canonicalize().ok().zip(outer.canonicalize().ok());
    inner.starts_with(outer) || real().is_some_and(|(inner, outer)| inner.starts_with(outer))
}

/// Returns the mounts of a running container that are at or below `path`.
fn mounts<'a>(container: &'a Container, path: &'a Path) -> impl Iterator<Item = &'a Mounted> {
    let mounts = container
        .mounts()
        .iter()
        .filter(|_| container.ended().is_none());
    mounts.filter(|mount| {
        mount
            .source
            .as_ref()
            .is_some_and(|source| is_within(source, path))
    })
}

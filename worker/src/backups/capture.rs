//! Copies volumes and bind mounts as they are at one instant.
//!
//! The copy is brought up to date while the containers run. Then all containers that can write to a source are frozen, and
//! one more pass copies what may have changed. That copy counts only if every one of them was still frozen afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use skep_fs::disk_space;
use skep_proto::backup::is_bind;
use skep_proto::unit::duration_text;
use skep_runtime::runtime::{Container, Pause};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::{
    BackupError, Backups, check_space, create_private, metadata, origin, remove, snapshot,
};
use crate::agent::drill::ThawGuard;
use crate::volumes::transfer::mirror::{self, Interrupt, Mirror};

/// From one look whether the containers have stopped running to the next.
const FREEZE_POLL: Duration = Duration::from_micros(500);

/// A directory with the copies of some sources, at the paths that they have in a snapshot.
#[derive(Debug)]
pub(super) struct Staging {
    directory: PathBuf,
    /// By source.
    mirrors: BTreeMap<String, Mirror>,
}

/// The result of a capture.
pub(super) struct Captured {
    /// In bytes, by source.
    pub(super) sizes: BTreeMap<String, u64>,
    /// For how long containers were frozen.
    pub(super) pause: Duration,
}

/// A volume or bind mount on this node.
struct Source {
    name: String,
    /// As containers mount it.
    mounted: PathBuf,
    /// Without symbolic links.
    path: PathBuf,
    /// The device and the inode.
    identity: (u64, u64),
    /// The IDs of the containers that use the volume.
    users: BTreeSet<String>,
}

impl Source {
    fn find(backups: &Backups, name: &str) -> Result<Self, BackupError> {
        let mounted = backups.path_of(name)?;
        let users = if is_bind(name) {
            BTreeSet::new()
        } else {
            backups.0.volumes.active_users(name)?.into_keys().collect()
        };

        let unreadable =
            |error| BackupError::Refused(format!("cannot read {}: {error}", mounted.display()));
        let path = mounted.canonicalize().map_err(unreadable)?;
        let about = path.metadata().map_err(unreadable)?;
        Ok(Self {
            name: name.to_owned(),
            mounted,
            path,
            identity: (about.dev(), about.ino()),
            users,
        })
    }

    fn is_written_by(&self, container: &Container) -> bool {
        let overlaps = |other: &Path| {
            let mut paths = [&self.mounted, &self.path].into_iter();
            paths.any(|own| own.starts_with(other) || other.starts_with(own))
        };
        let mounts = container.mounts().iter();
        let writable = mounts.filter(|mount| !mount.options.iter().any(|option| option == "ro"));
        // An early release did not record the mounts.
        let may_write = container.mounts().is_empty() && self.users.contains(container.id());
        may_write
            || writable
                .filter_map(|mount| mount.source.as_deref())
                .any(overlaps)
    }
}

impl Staging {
    pub(super) fn at(directory: PathBuf) -> Self {
        Self {
            directory,
            mirrors: BTreeMap::new(),
        }
    }

    /// Makes the directory a copy of these sources at one instant. Blocks, on a blocking thread of the runtime.
    pub(super) fn capture(
        &mut self,
        backups: &Backups,
        names: &[String],
        max_pause: Duration,
        cancelled: &CancellationToken,
    ) -> Result<Captured, BackupError> {
        let find = || {
            names
                .iter()
                .map(|name| Source::find(backups, name))
                .collect()
        };
        let sources: Result<Vec<Source>, BackupError> = find();
        let sources = sources?;
        self.prepare(&sources)?;

        let is_wanted = || {
            if cancelled.is_cancelled() {
                return Err(io::Error::other("the backup was cancelled"));
            }
            Ok(())
        };
        // After a long pass, much has changed again.
        for _ in 0..2 {
            let started = Instant::now();
            let copied = self.update(&sources, &is_wanted);
            self.mirrors.values_mut().for_each(Mirror::release);
            copied.map_err(|error| self.failure(&error, max_pause))?;
            if started.elapsed() < max_pause / 2 {
                break;
            }
        }

        let freeze = Freeze::begin(backups, &sources, max_pause)?;
        let in_time = || is_wanted().and_then(|()| freeze.check_deadline());
        let sizes = freeze.wait().and_then(|()| self.update(&sources, &in_time));
        let sizes =
            sizes.and_then(|sizes| freeze.check_unbroken(backups, &sources).map(|()| sizes));
        let pause = freeze.end();

        self.mirrors.values_mut().for_each(Mirror::release);
        let sizes = sizes.map_err(|error| self.failure(&error, max_pause))?;
        // Entries that vanish are skipped, so the copy of a removed volume would look complete.
        let mut pairs = sources.iter().zip(find()?);
        if pairs.any(|(before, after)| before.identity != after.identity) {
            return Err(BackupError::Failed(
                "a volume was replaced during the capture".to_owned(),
            ));
        }
        Ok(Captured { sizes, pause })
    }

    /// Writes the metadata of the last capture beside it, and returns the origin of each source that has one. Blocks.
    pub(super) fn describe(&self) -> Result<BTreeMap<String, u64>, BackupError> {
        let directory = self.directory.join(snapshot::METADATA);
        remove(&directory)?;
        create_private(&directory)?;

        let mut origins = BTreeMap::new();
        for source in self.mirrors.keys() {
            metadata::save(&self.directory, source)
                .map_err(|error| BackupError::files("write to", &directory, &error))?;
            let origin = origin::read(&self.directory.join(snapshot::path_of(source)));
            origins.extend(origin.map(|time_ms| (source.clone(), time_ms)));
        }
        Ok(origins)
    }

    /// Removes the copies of other sources, and checks that those of these fit.
    fn prepare(&mut self, sources: &[Source]) -> Result<(), BackupError> {
        let copy_of = |source: &Source| self.directory.join(snapshot::path_of(&source.name));
        let copies = BTreeSet::from_iter(sources.iter().map(copy_of));
        for kind in snapshot::DIRECTORIES.map(|kind| self.directory.join(kind)) {
            create_private(&kind)?;
            let entries =
                fs::read_dir(&kind).map_err(|error| BackupError::files("list", &kind, &error))?;
            for entry in entries
                .flatten()
                .filter(|entry| !copies.contains(&entry.path()))
            {
                remove(&entry.path())?;
            }
        }
        self.mirrors
            .retain(|name, _| sources.iter().any(|source| source.name == *name));

        let used = |path: &Path| {
            mirror::open_tree(path).map_or(0, |top| top.total(|about| about.blocks() * 512))
        };
        let own = self.directory.canonicalize().unwrap_or_default();
        let mut needed = 0;
        for source in sources {
            if own.starts_with(&source.path) {
                return Err(BackupError::Refused(format!(
                    "{} contains skep's own volumes",
                    source.name
                )));
            }
            let mirror = self.mirrors.entry(source.name.clone()).or_insert_with(|| {
                let mut mirror = Mirror::default();
                mirror.clones = mirror::can_clone(&source.path, &self.directory);
                mirror
            });
            if !mirror.clones {
                needed += used(&source.path).saturating_sub(used(&copy_of(source)));
            }
        }
        check_space(&self.directory, needed, "the staging copy")
    }

    fn update(
        &mut self,
        sources: &[Source],
        interrupt: &Interrupt<'_>,
    ) -> io::Result<BTreeMap<String, u64>> {
        let mut sizes = BTreeMap::new();
        for source in sources {
            let copy = self.directory.join(snapshot::path_of(&source.name));
            let (directory, name) = copy
                .parent()
                .zip(copy.file_name())
                .ok_or(io::ErrorKind::InvalidInput)?;
            let mirror = self.mirrors.entry(source.name.clone()).or_default();
            let size = mirror.update(&source.path, directory, name, interrupt);
            let size = size.map_err(|error| skep_fs::error_at(Path::new(&source.name), &error))?;
            sizes.insert(source.name.clone(), size);
        }
        Ok(sizes)
    }

    fn failure(&mut self, error: &io::Error, max_pause: Duration) -> BackupError {
        if error.kind() == io::ErrorKind::TimedOut {
            let reflinks = if self.mirrors.values().all(|mirror| mirror.clones) {
                ""
            } else {
                " keep the volumes on a file system with reflinks (XFS or Btrfs),"
            };
            return BackupError::Refused(format!(
                "the capture would freeze the containers for more than {}, so they run again and nothing was saved; allow a \
                 longer pause with --backup-max-pause (--max-pause for volume backup),{reflinks} or choose a time with fewer writes",
                duration_text(max_pause)
            ));
        }
        if !disk_space::is_full(error.kind()) {
            return BackupError::Failed(format!("cannot capture the data: {error}"));
        }

        // The services need the space more.
        self.mirrors.clear();
        if let Err(error) = remove(&self.directory) {
            tracing::warn!(%error, "a staging copy stays on a full disk");
        }
        BackupError::Refused(format!(
            "the disk filled up, so the staging copy was removed: {error}"
        ))
    }
}

/// The frozen writers of some sources. Dropping it thaws them.
struct Freeze<'a> {
    /// Those that have ended too, so that one which starts and ends meanwhile is noticed.
    writers: Vec<Container>,
    running: Vec<Container>,
    pauses: Vec<Pause>,
    /// For the containers whose supervisor is too old to thaw them.
    guard: Option<ThawGuard>,
    started: Instant,
    deadline: Instant,
    _turn: parking_lot::MutexGuard<'a, ()>,
}

fn writers(backups: &Backups, sources: &[Source]) -> Vec<Container> {
    let mut containers = backups.0.standalone.with_tasks();
    containers.retain(|container| sources.iter().any(|source| source.is_written_by(container)));
    containers
}

impl<'a> Freeze<'a> {
    fn begin(
        backups: &'a Backups,
        sources: &[Source],
        limit: Duration,
    ) -> Result<Self, BackupError> {
        let failed = |error: &dyn std::error::Error| {
            BackupError::Failed(format!(
                "cannot freeze a container: {}",
                skep_proto::error::with_causes(error)
            ))
        };
        let turn = backups.0.freezing.lock();
        let writers = writers(backups, sources);
        let running = Vec::from_iter(
            writers
                .iter()
                .filter(|writer| writer.ended().is_none())
                .cloned(),
        );

        // No watchdog starts before this, so none thaws before the deadline.
        let deadline = Instant::now() + limit;
        let (mut pauses, mut groups, mut unsupervised) = (Vec::new(), Vec::new(), Vec::new());
        // A container that a user has paused stays so.
        for container in running
            .iter()
            .filter(|container| !container.group().is_frozen())
        {
            let pause = Handle::current().block_on(container.begin_pause(limit));
            let pause = pause.map_err(|error| failed(&error))?;
            if !pause.is_supervised() {
                unsupervised.push(container.group());
            }
            groups.push(container.group());
            pauses.push(pause);
        }
        let list = backups.0.volumes.temporary_path();
        let guard = (!unsupervised.is_empty()).then(|| ThawGuard::of(&list, &unsupervised, limit));
        let guard = guard.transpose().map_err(|error| failed(&error))?;

        let started = Instant::now();
        for group in groups.into_iter().filter(|_| started < deadline) {
            group.set_frozen(true).map_err(|error| failed(&error))?;
        }
        Ok(Self {
            writers,
            running,
            pauses,
            guard,
            started,
            deadline,
            _turn: turn,
        })
    }

    fn is_complete(&self) -> bool {
        self.running
            .iter()
            .all(|container| container.group().is_fully_frozen())
    }

    /// Waits until no process of a writer runs.
    fn wait(&self) -> io::Result<()> {
        while !self.is_complete() {
            if Instant::now() >= self.deadline {
                return Err(io::ErrorKind::TimedOut.into());
            }
            if !self
                .running
                .iter()
                .all(|container| container.group().is_frozen())
            {
                return Err(io::Error::other("a container was stopped or unpaused"));
            }
            std::thread::park_timeout(FREEZE_POLL);
        }
        Ok(())
    }

    fn check_deadline(&self) -> io::Result<()> {
        if !self.pauses.is_empty() && Instant::now() >= self.deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }

    /// Fails if anything may have written since [`Self::wait`]. Nothing freezes a container again that a stop has thawed.
    fn check_unbroken(&self, backups: &Backups, sources: &[Source]) -> io::Result<()> {
        if !self.is_complete() {
            self.check_deadline()?;
            return Err(io::Error::other("a container was stopped or unpaused"));
        }

        let is_known = |writer: &Container| {
            let mut known = self.writers.iter();
            known.any(|known| (known.id(), known.pid()) == (writer.id(), writer.pid()))
        };
        if !writers(backups, sources).iter().all(is_known) {
            return Err(io::Error::other("another container has started on it"));
        }
        Ok(())
    }

    /// Thaws the containers, and returns for how long they were frozen.
    fn end(mut self) -> Duration {
        let has_frozen = !self.pauses.is_empty();
        self.pauses.clear();
        let pause = self.started.elapsed();
        drop(self.guard.take());
        if has_frozen { pause } else { Duration::ZERO }
    }
}

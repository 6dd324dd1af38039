//! Copies volumes and bind mounts as they are at one instant.
//!
//! The copy is brought up to date while the containers run. Then all containers that can write to a source are frozen, and
//! one more pass copies what may have changed. That copy counts only if every one of them was still frozen afterwards,
//! and if no other machine or program has changed a bound directory meanwhile.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use skep_fs::disk_space;
use skep_proto::backup::is_bind;
use skep_proto::option::BackupOptions;
use skep_proto::unit::duration_text;
use skep_proto::wire;
use skep_runtime::runtime::{Container, Pause};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::staging::{Directories, used_bytes};
use super::{
    BackupError, Backups, check_space, create_private, metadata, origin, other_writers, remove,
    snapshot,
};
use crate::agent::drill::ThawGuard;
use crate::volumes::transfer::mirror::{self, Interrupt, Mirror, Writers};

/// From one look whether the containers have stopped running to the next.
const FREEZE_POLL: Duration = Duration::from_micros(500);

/// With more changed entries than this, another pass before the freeze shortens the pause.
const MAX_BACKLOG: usize = 64;
/// After a longer pass, so much has been written to large files that another one does too.
const SHORT_PASS: Duration = Duration::from_millis(100);
/// A service may change its files as fast as they are copied.
const MAX_PASSES: usize = 4;
/// Each one delays the service's requests.
const MAX_FREEZES: usize = 3;
/// A freeze that meets a new lease of the service ends at once, so more of those are tried.
const MAX_LEASED_FREEZES: usize = 10;
/// The containers run for as long as they were frozen, up to this time, before the next attempt.
const MAX_RECOVERY: Duration = Duration::from_secs(5);
/// So many freezes may meet the writes of another machine.
const MAX_DISTURBED_FREEZES: usize = 5;
/// The wait for the end of such writes.
const DISTURBED_WAIT: Duration = Duration::from_secs(1);

/// What is known about some staging copies.
#[derive(Debug, Default)]
pub(super) struct Staging {
    /// By the directory of the copy.
    mirrors: BTreeMap<PathBuf, Mirror>,
}

/// What to capture, and within which limits.
pub(super) struct Capture<'a> {
    pub(super) directories: &'a Directories,
    pub(super) max_pause: Duration,
    pub(super) cancelled: &'a CancellationToken,
    pub(super) activity: &'a Activity,
}

impl Capture<'_> {
    /// Notes the progress, and fails if the capture was cancelled.
    fn check_wanted(&self) -> io::Result<()> {
        self.activity.step();
        if self.cancelled.is_cancelled() {
            return Err(io::Error::other("the capture was cancelled"));
        }
        Ok(())
    }
}

/// A volume or bind mount on this node.
struct Source {
    name: String,
    /// It holds the copy, at the path that the source has in a snapshot.
    directory: PathBuf,
    /// As containers mount it.
    mounted: PathBuf,
    /// Without symbolic links.
    path: PathBuf,
    /// The device and the inode.
    identity: (u64, u64),
    /// The IDs of the containers that use the volume.
    users: BTreeSet<String>,
    /// Where containers mount the volume. That is not `mounted` if the volume binds a directory.
    content: Option<PathBuf>,
}

impl Source {
    fn find(backups: &Backups, name: &str, directory: &Path) -> Result<Self, BackupError> {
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
            directory: directory.to_owned(),
            mounted,
            path,
            identity: (about.dev(), about.ino()),
            users,
            content: (!is_bind(name)).then(|| backups.0.volumes.path_of(name)),
        })
    }

    fn copy(&self) -> PathBuf {
        self.directory.join(snapshot::path_of(&self.name))
    }

    /// Whether it is a bind mount, or a volume that binds a directory.
    fn is_directory(&self) -> bool {
        self.content.as_ref() != Some(&self.mounted)
    }

    fn is_written_by(&self, container: &Container) -> bool {
        let overlaps = |other: &Path| {
            let mut paths = [&self.mounted, &self.path].into_iter().chain(&self.content);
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

/// Writes the metadata of each copy beside it, and notes its size and its origin in `entry`. Blocks.
pub(super) fn describe(
    directories: &Directories,
    entry: &mut wire::BackupEntry,
) -> Result<(), BackupError> {
    for (source, directory) in directories {
        create_private(&directory.join(snapshot::METADATA))?;
        let size = metadata::save(directory, source)
            .map_err(|error| BackupError::files("write to", directory, &error))?;
        entry.sources.insert(source.clone(), size);
        let origin = origin::read(&directory.join(snapshot::path_of(source)));
        entry
            .origins
            .extend(origin.map(|time_ms| (source.clone(), time_ms)));
    }
    Ok(())
}

impl Staging {
    /// Blocks.
    pub(super) fn forget_removed(&mut self) {
        self.mirrors.retain(|directory, _| directory.exists());
    }

    /// Whether the last capture has succeeded, and nothing has changed since. Freezes nothing. Blocks.
    pub(super) fn is_current(&mut self, backups: &Backups, capture: &Capture<'_>) -> bool {
        self.forget_removed();
        capture.directories.iter().all(|(name, directory)| {
            let source = Source::find(backups, name, directory).ok();
            let found = self.mirrors.get(directory).zip(source);
            found.is_some_and(|(mirror, source)| {
                mirror.is_current(&source.path, &source.copy(), &|| capture.check_wanted())
            })
        })
    }

    /// Makes the copies equal to their sources at one instant. Returns the pause. Blocks, on a blocking thread of the runtime.
    pub(super) fn capture(
        &mut self,
        backups: &Backups,
        capture: &Capture<'_>,
    ) -> Result<Duration, BackupError> {
        let find = || -> Result<Vec<Source>, BackupError> {
            let directories = capture.directories.iter();
            directories
                .map(|(name, directory)| Source::find(backups, name, directory))
                .collect()
        };
        let sources = find()?;
        self.prepare(backups, &sources)?;

        for source in &sources {
            self.mirror(source).track(&source.path);
        }
        let pause = self.copy(backups, &sources, capture);
        self.mirrors.values_mut().for_each(Mirror::finish);
        let pause = pause?;

        // Entries that vanish are skipped, so the copy of a removed volume would look complete.
        let mut pairs = sources.iter().zip(find()?);
        if pairs.any(|(before, after)| before.identity != after.identity) {
            return Err(BackupError::Failed(
                "a volume was replaced during the capture".to_owned(),
            ));
        }
        for source in &sources {
            self.mirror(source).is_capture = true;
        }
        Ok(pause)
    }

    fn copy(
        &mut self,
        backups: &Backups,
        sources: &[Source],
        capture: &Capture<'_>,
    ) -> Result<Duration, BackupError> {
        let is_wanted = || capture.check_wanted();
        let mut freezes = 0;
        let mut leased_freezes = 0;
        let mut disturbed_freezes = 0;
        let mut has_missed_writes = false;
        loop {
            self.approach(backups, sources, capture)?;

            let freeze = Freeze::begin(backups, sources, capture.max_pause)?;
            let in_time = || is_wanted().and_then(|()| freeze.check_deadline());
            let copied = freeze.wait().and_then(|()| {
                let disturbed = self.update_frozen(sources, &in_time)?;
                freeze.check_unbroken(backups, sources)?;
                Ok(disturbed)
            });
            let pause = freeze.end();

            match copied {
                Ok(Some(source)) => {
                    disturbed_freezes += 1;
                    if disturbed_freezes == MAX_DISTURBED_FREEZES {
                        return Err(keeps_changing(source));
                    }
                    std::thread::park_timeout(DISTURBED_WAIT);
                    continue;
                }
                Ok(None) if self.verify(sources, &is_wanted)? => return Ok(pause),
                Ok(None) => {
                    if std::mem::replace(&mut has_missed_writes, true) {
                        self.mirrors
                            .values_mut()
                            .for_each(Mirror::compare_whole_files);
                    }
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::TimedOut => freezes += 1,
                // Only a service that runs can give its lease up.
                Err(error)
                    if error.kind() == io::ErrorKind::WouldBlock
                        && leased_freezes < MAX_LEASED_FREEZES =>
                {
                    leased_freezes += 1;
                    continue;
                }
                Err(error) => return Err(self.failure(sources, &error)),
            }

            // The service works off the requests that have waited. Then the same pass without a freeze shows how long it
            // takes: if that is short, the disk or the daemon had only stalled.
            std::thread::park_timeout(capture.max_pause.min(MAX_RECOVERY));
            let needed = self.catch_up(sources, &is_wanted)?;
            if needed >= capture.max_pause / 2 || freezes == MAX_FREEZES {
                let clones = sources.iter().all(|source| self.mirror(source).clones);
                return Err(pause_exceeded(capture.max_pause, needed, clones));
            }
            tracing::warn!(?needed, "a capture has exceeded its pause, and is repeated");
        }
    }

    /// Makes passes while the containers run, until a further one would not shorten the pause.
    fn approach(
        &mut self,
        backups: &Backups,
        sources: &[Source],
        capture: &Capture<'_>,
    ) -> Result<(), BackupError> {
        let is_wanted = || capture.check_wanted();
        // After a long pass, much has changed again.
        for pass in 0..MAX_PASSES {
            let took = self.catch_up(sources, &is_wanted)?;
            let mut mirrors = self.mirrors.values_mut();
            let can_gain = |mirror: &mut Mirror| {
                mirror.backlog() > MAX_BACKLOG || took >= SHORT_PASS && mirror.follows_writes()
            };
            if pass == 0 && took >= capture.max_pause / 2 {
                // After a moment's freeze, the next pass is the last to read the files that are only held open.
                let freeze = Freeze::begin(backups, sources, capture.max_pause)?;
                if freeze.wait().is_ok() {
                    self.note_freeze(sources);
                }
                freeze.end();
            } else if !mirrors.any(can_gain) {
                break;
            }
        }
        Ok(())
    }

    /// Makes the pass of a freeze. Returns a source that something else has changed meanwhile.
    fn update_frozen<'a>(
        &mut self,
        sources: &'a [Source],
        interrupt: &Interrupt<'_>,
    ) -> io::Result<Option<&'a Source>> {
        self.note_freeze(sources);
        // A pass visits all files of these anyway.
        let mut watched = Vec::new();
        for source in sources {
            if source.is_directory() && !self.mirror(source).is_tracked() {
                watched.push((source, other_writers::fingerprint(&source.path, interrupt)?));
            }
        }

        self.update(sources, Writers::Frozen, interrupt)?;
        for (source, before) in watched {
            if other_writers::fingerprint(&source.path, interrupt)? != before {
                return Ok(Some(source));
            }
        }
        let mut directories = sources.iter().filter(|source| source.is_directory());
        Ok(directories.find(|source| self.mirror(source).was_disturbed(&source.path)))
    }

    fn note_freeze(&mut self, sources: &[Source]) {
        for source in sources {
            self.mirror(source).note_freeze();
        }
    }

    /// Makes a pass while the containers run, and returns its duration.
    fn catch_up(
        &mut self,
        sources: &[Source],
        interrupt: &Interrupt<'_>,
    ) -> Result<Duration, BackupError> {
        let started = Instant::now();
        let copied = self.update(sources, Writers::Running, interrupt);
        self.mirrors.values_mut().for_each(Mirror::release);
        copied.map_err(|error| self.failure(sources, &error))?;
        Ok(started.elapsed())
    }

    fn mirror(&mut self, source: &Source) -> &mut Mirror {
        self.mirrors
            .entry(source.directory.clone())
            .or_insert_with(|| {
                let mut mirror = Mirror::default();
                mirror.clones = mirror::can_clone(&source.path, &source.directory);
                mirror
            })
    }

    /// Creates the directories of the copies, and checks that the copies fit.
    fn prepare(&mut self, backups: &Backups, sources: &[Source]) -> Result<(), BackupError> {
        self.forget_removed();
        create_private(&backups.directory())?;
        let own = backups.directory().canonicalize().unwrap_or_default();
        let mut needed: BTreeMap<Option<&Path>, u64> = BTreeMap::new();
        for source in sources {
            if own.starts_with(&source.path) {
                return Err(BackupError::Refused(format!(
                    "{} contains skep's own volumes",
                    source.name
                )));
            }
            create_private(source.copy().parent().unwrap_or(&source.directory))?;

            let bytes = needed.entry(source.directory.parent()).or_default();
            if !self.mirror(source).clones {
                *bytes += used_bytes(&source.path).saturating_sub(used_bytes(&source.copy()));
            }
            check_space(&source.directory, *bytes, "the staging copy")?;
        }
        Ok(())
    }

    fn update(
        &mut self,
        sources: &[Source],
        writers: Writers,
        interrupt: &Interrupt<'_>,
    ) -> io::Result<()> {
        self.each_mirror(sources, interrupt, |mirror, source, step| {
            let copy = source.copy();
            let (directory, name) = copy
                .parent()
                .zip(copy.file_name())
                .ok_or(io::ErrorKind::InvalidInput)?;
            mirror.update(&source.path, directory, name, writers, step)
        })
    }

    /// Whether the frozen pass has missed no write.
    fn verify(
        &mut self,
        sources: &[Source],
        interrupt: &Interrupt<'_>,
    ) -> Result<bool, BackupError> {
        let mut is_sound = true;
        let verified = self.each_mirror(sources, interrupt, |mirror, _, step| {
            is_sound &= mirror.verify(step)?;
            Ok(())
        });
        verified.map_err(|error| self.failure(sources, &error))?;
        Ok(is_sound)
    }

    /// Does some work on each mirror. Its steps let the others follow the changes meanwhile.
    fn each_mirror(
        &mut self,
        sources: &[Source],
        interrupt: &Interrupt<'_>,
        mut work: impl FnMut(&mut Mirror, &Source, &Interrupt<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        for source in sources {
            let mut mirror = std::mem::take(self.mirror(source));
            let others = RefCell::new(&mut self.mirrors);
            let step = || {
                others
                    .borrow_mut()
                    .values_mut()
                    .for_each(Mirror::follow_changes);
                interrupt()
            };
            let done = work(&mut mirror, source, &step);
            *self.mirror(source) = mirror;
            done.map_err(|error| skep_fs::error_at(Path::new(&source.name), &error))?;
        }
        Ok(())
    }

    fn failure(&mut self, sources: &[Source], error: &io::Error) -> BackupError {
        if !disk_space::is_full(error.kind()) {
            return BackupError::Failed(format!("cannot capture the data: {error}"));
        }

        // The services need the space more.
        for source in sources {
            self.mirrors.remove(&source.directory);
            if let Err(error) = remove(&source.directory) {
                tracing::warn!(%error, "a staging copy stays on a full disk");
            }
        }
        BackupError::Refused(format!(
            "the disk filled up, so the staging copy was removed: {error}"
        ))
    }
}

fn keeps_changing(source: &Source) -> BackupError {
    BackupError::Refused(format!(
        "another machine or a program outside the containers keeps writing to {}, so no copy was from one instant and nothing \
         was saved; choose a time without such writes, or leave that mount out with --backup-exclude and take snapshots on its server",
        source.name
    ))
}

fn pause_exceeded(limit: Duration, needed: Duration, clones: bool) -> BackupError {
    // The next capture may find more changes, or a colder cache.
    let enough = duration_text(Duration::from_secs((needed.max(limit) * 2).as_secs() + 1));
    let longer = if BackupOptions::parse_max_pause(&enough).is_ok() {
        format!("allow a longer pause with --backup-max-pause {enough}")
    } else {
        format!(
            "it needs up to {enough}, which --backup-max-pause cannot allow; choose a time with fewer writes"
        )
    };
    let reflinks = if clones {
        ""
    } else {
        " keep the volumes on a file system with reflinks (XFS or Btrfs),"
    };
    BackupError::Refused(format!(
        "the capture would freeze the containers for more than {}, so they run again and nothing was saved; \
         {longer},{reflinks} or save a dump, which needs no pause, with --backup-dump",
        duration_text(limit)
    ))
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
    let mut containers = backups.0.standalone.containers().runs();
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

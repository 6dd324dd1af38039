//! The standby copies that this node keeps of the volumes of other nodes. They are no volumes until they are installed.
//!
//! ```text
//! ROOT/.standby/SOURCE-ID/received/NAME/          the volume that refreshes patch in place
//! ROOT/.standby/SOURCE-ID/kept/NAME/              the same before the last refresh began; reflinks where possible
//! ROOT/.standby/SOURCE-ID/complete.GENERATION     names the one of the two that has all volumes at one instant
//! ROOT/.standby/SOURCE-ID/installing.GENERATION   the same, once its volumes have begun to leave
//! ```
//!
//! Nothing writes to the generation that the marker names. The marker changes by a rename, which a full disk allows.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use skep_fs::{cleanup, tree};
use skep_proto::ids::NodeId;
use skep_proto::time::WallTime;
use skep_proto::wire;
use tokio_util::sync::CancellationToken;

use super::error::IoContext;
use super::record::{self, Record, VolumeDir};
use super::transfer::hashes::FileHashes;
use super::transfer::mirror::{self, Mirror, Writers};
use super::transfer::{blocks, interrupted, read, write};
use super::{VolumeError, Volumes, fill};

const DIRECTORY: &str = ".standby";
/// How long a move waits for a refresh to end, before it starts without the standby copy.
const SEED_TIMEOUT: Duration = Duration::from_secs(10);

/// Identifies a standby copy, also among those of another cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StandbyCopy {
    pub(crate) id: u64,
    pub(crate) source: NodeId,
    /// Valid volume names.
    pub(crate) volumes: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Generation {
    Received,
    Kept,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Marker {
    Complete(Generation),
    Installing(Generation),
}

const MARKERS: [(Marker, &str); 4] = [
    (Marker::Complete(Generation::Received), "complete.received"),
    (Marker::Complete(Generation::Kept), "complete.kept"),
    (
        Marker::Installing(Generation::Received),
        "installing.received",
    ),
    (Marker::Installing(Generation::Kept), "installing.kept"),
];

/// What is in memory of a standby copy. Its lock is held for each operation on the copy.
#[derive(Debug, Default)]
struct Refresh {
    /// The refresh that may write to the received generation.
    id: Option<u64>,
    /// The volumes that it has sent, and that equal their capture.
    verified: BTreeSet<String>,
    /// From the received generation to the kept one, by volume.
    mirrors: BTreeMap<String, Mirror>,
}

/// By the directory of the copy.
#[derive(Debug, Default)]
pub(super) struct Refreshes(Mutex<BTreeMap<PathBuf, Arc<Mutex<Refresh>>>>);

struct StandbyDir(PathBuf);

impl StandbyDir {
    fn generation(&self, generation: Generation) -> PathBuf {
        self.0.join(match generation {
            Generation::Received => "received",
            Generation::Kept => "kept",
        })
    }

    fn volume(&self, generation: Generation, name: &str) -> VolumeDir {
        VolumeDir {
            name: name.to_owned(),
            root: self.generation(generation).join(name),
        }
    }

    fn marker(&self) -> Result<Option<Marker>, VolumeError> {
        for (marker, name) in MARKERS {
            if self.0.join(name).try_exists().doing("read", &self.0)? {
                return Ok(Some(marker));
            }
        }
        Ok(None)
    }

    fn mark(&self, new: Marker) -> Result<(), VolumeError> {
        let path = |marker| {
            let found = MARKERS.iter().find(|(known, _)| *known == marker);
            self.0.join(found.map_or("", |(_, name)| name))
        };
        let written = match self.marker()? {
            Some(old) => fs::rename(path(old), path(new)),
            None => File::create(path(new)).map(drop),
        };
        written.doing("write", &path(new))?;
        record::sync_directory(&self.0)
    }

    /// Returns the volume that a refresh may write to.
    fn writable(&self, refresh: &Refresh, id: u64, name: &str) -> Result<VolumeDir, VolumeError> {
        if refresh.id != Some(id) {
            return Err(interrupted()).doing("receive", &self.0);
        }
        Ok(self.volume(Generation::Received, name))
    }

    /// Makes the kept generation equal to the received one, and the complete one.
    fn keep(
        &self,
        refresh: &mut Refresh,
        names: &[String],
        cancelled: &CancellationToken,
    ) -> Result<(), VolumeError> {
        let kept = self.generation(Generation::Kept);
        let received = self.generation(Generation::Received);
        copy_volumes(&received, &kept, names, &mut refresh.mirrors, cancelled)
            .doing("update", &kept)?;
        self.mark(Marker::Complete(Generation::Kept))
    }
}

/// Makes the volumes `names` in the directory `to` equal to those in `from`, and durable.
fn copy_volumes(
    from: &Path,
    to: &Path,
    names: &[String],
    mirrors: &mut BTreeMap<String, Mirror>,
    cancelled: &CancellationToken,
) -> io::Result<()> {
    let is_wanted = || {
        if cancelled.is_cancelled() {
            return Err(interrupted());
        }
        Ok(())
    };
    let clones = mirror::can_clone(from, to);
    for name in names {
        let source = from.join(name);
        if !clones {
            check_space(to, name, read::measure(&source, cancelled)?, cancelled)?;
        }
        let mirror = mirrors.entry(name.clone()).or_default();
        mirror.clones = clones;
        let updated = mirror.update(&source, to, OsStr::new(name), Writers::Running, &is_wanted);
        mirror.finish();
        updated?;
    }
    Ok(rustix::fs::syncfs(File::open(to)?)?)
}

/// Checks that the volume `name` of a generation can grow to `bytes`.
fn check_space(
    generation: &Path,
    name: &str,
    bytes: u64,
    cancelled: &CancellationToken,
) -> io::Result<()> {
    let copy = generation.join(name);
    let present = if copy.exists() {
        read::measure(&copy, cancelled)?
    } else {
        0
    };
    mirror::check_space(
        generation,
        bytes.saturating_sub(present),
        "the standby copy",
    )
}

impl Volumes {
    fn refresh_of(&self, dir: &StandbyDir) -> Arc<Mutex<Refresh>> {
        Arc::clone(self.0.standbys.0.lock().entry(dir.0.clone()).or_default())
    }

    fn with_standby<T>(
        &self,
        copy: &StandbyCopy,
        work: impl FnOnce(&StandbyDir, &mut Refresh) -> Result<T, VolumeError>,
    ) -> Result<T, VolumeError> {
        let name = format!("{}-{}", copy.source, copy.id);
        let dir = StandbyDir(self.0.root.join(DIRECTORY).join(name));
        work(&dir, &mut self.refresh_of(&dir).lock())
    }

    /// Lets the refresh `id` write to the received generation, and no earlier one. Blocks.
    pub(crate) fn begin_refresh(
        &self,
        copy: &StandbyCopy,
        id: u64,
        cancelled: &CancellationToken,
    ) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            refresh.id = None;
            refresh.verified.clear();

            // The files have their source's modes, with set-user-ID programs and devices.
            for path in [Generation::Received, Generation::Kept].map(|one| dir.generation(one)) {
                let created = fs::DirBuilder::new()
                    .recursive(true)
                    .mode(0o700)
                    .create(&path);
                created.doing("create the directory", &path)?;
            }
            match dir.marker()? {
                Some(Marker::Installing(_)) => return Err(interrupted()).doing("receive", &dir.0),
                Some(Marker::Complete(Generation::Received)) => {
                    dir.keep(refresh, &copy.volumes, cancelled)?;
                }
                Some(Marker::Complete(Generation::Kept)) | None => {}
            }

            for name in &copy.volumes {
                let volume = dir.volume(Generation::Received, name);
                // A crash may have left a part of it, and a move takes its content.
                if !(volume.content().exists() && volume.root.join(record::RECORD).exists()) {
                    tree::remove(&volume.root).doing("remove", &volume.root)?;
                    let now = WallTime::now().unix_millis();
                    volume.make(&Record::new(BTreeMap::new(), BTreeMap::new(), now, None))?;
                }
            }
            refresh.id = Some(id);
            Ok(())
        })
    }

    /// Like [`blocks::list`], for a refresh. Blocks.
    pub(crate) fn list_standby_blocks(
        &self,
        copy: &StandbyCopy,
        request: &wire::ListBlocksRequest,
        emit: &mut dyn FnMut(wire::ListBlocksResponse) -> io::Result<()>,
    ) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            let volume = dir.writable(refresh, request.id, &request.name)?;
            blocks::list_tree(&volume.content(), emit)
        })
    }

    /// Like [`write::receive`], for a refresh. Blocks.
    pub(crate) fn receive_standby(
        &self,
        copy: &StandbyCopy,
        header: &wire::VolumeHeader,
        entries: impl Iterator<Item = wire::VolumeEntry>,
        hashes: &mut FileHashes,
        cancelled: &CancellationToken,
    ) -> Result<bool, VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            let volume = dir.writable(refresh, header.id, &header.name)?;
            refresh.verified.remove(&header.name);
            let received = dir.generation(Generation::Received);
            check_space(&received, &header.name, header.bytes, cancelled)
                .doing("receive", &volume.root)?;
            write::store_labels(&volume, header)?;

            let digest = write::receive_tree(&volume.content(), entries, hashes, cancelled)?;
            if digest.is_some() {
                refresh.verified.insert(header.name.clone());
            }
            Ok(digest.is_some())
        })
    }

    /// Makes the received generation the complete one, if the refresh `id` has sent all volumes. Blocks.
    pub(crate) fn commit_refresh(&self, copy: &StandbyCopy, id: u64) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            let has_all = copy
                .volumes
                .iter()
                .all(|name| refresh.verified.contains(name));
            if refresh.id != Some(id) || !has_all {
                return Err(interrupted()).doing("receive", &dir.0);
            }
            refresh.id = None;
            dir.mark(Marker::Complete(Generation::Received))
        })
    }

    /// Turns the complete generation into volumes. A repeated call installs the rest. Blocks.
    ///
    /// Fails with [`VolumeError::Unknown`], and changes nothing, if there is no complete generation.
    pub(crate) fn install_standby(
        &self,
        copy: &StandbyCopy,
        volumes: &[wire::InstalledVolume],
    ) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            refresh.id = None;
            let has_all = |generation| {
                let mut names = copy.volumes.iter();
                names.all(|name| dir.volume(generation, name).content().exists())
            };
            let generation = match dir.marker()? {
                Some(Marker::Installing(generation)) => generation,
                Some(Marker::Complete(generation)) if has_all(generation) => generation,
                _ => return Err(VolumeError::Unknown(copy.volumes.join(", "))),
            };
            dir.mark(Marker::Installing(generation))?;

            for volume in volumes {
                let staged = dir.volume(generation, &volume.name).root;
                if staged.try_exists().doing("read", &staged)? {
                    self.end_move_of(&volume.new_name)?;
                    self.install_staged(&staged, &volume.new_name, &volume.former_name)?;
                }
            }
            Ok(())
        })
    }

    /// Copies some volumes of the complete generation, with their records, into the directory `to`. Blocks.
    pub(crate) fn clone_standby(
        &self,
        copy: &StandbyCopy,
        names: &[String],
        to: &Path,
        cancelled: &CancellationToken,
    ) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, _| {
            let Some(Marker::Complete(generation)) = dir.marker()? else {
                let missing = io::Error::other("the standby copy is not complete");
                return Err(missing).doing("read", &dir.0);
            };
            let from = dir.generation(generation);
            copy_volumes(&from, to, names, &mut BTreeMap::new(), cancelled).doing("clone", &from)
        })
    }

    /// Removes the incomplete copy that a failed move has left under a name, and opens one that a move has closed.
    fn end_move_of(&self, name: &str) -> Result<(), VolumeError> {
        self.transferring(name, || {
            self.locked(name, |dir| match dir.marker()? {
                Some(marker) if marker.is_incoming() => {
                    cleanup::start(vec![self.remove_directory(dir)?], record::clear);
                    Ok(())
                }
                Some(_) => dir.unmark(),
                None => Ok(()),
            })
        })
    }

    /// Removes a standby copy by one rename. Blocks.
    pub(crate) fn remove_standby(&self, copy: &StandbyCopy) -> Result<(), VolumeError> {
        self.with_standby(copy, |dir, refresh| {
            *refresh = Refresh::default();
            if dir.0.exists() {
                let gone = self.temporary_path();
                fs::rename(&dir.0, &gone).doing("remove", &dir.0)?;
                cleanup::start(vec![gone], tree::remove);
            }
            Ok(())
        })
    }

    /// Gives a move a start: replaces `content`, if that is empty, with the generation of a standby copy that is not the complete
    /// one. The complete one stays, because the source may die during the move.
    pub(super) fn seed_from_standby(&self, name: &str, content: &Path) {
        let copies = fs::read_dir(self.0.root.join(DIRECTORY))
            .into_iter()
            .flatten();
        for dir in copies.flatten().map(|entry| StandbyDir(entry.path())) {
            let has_it = dir.volume(Generation::Received, name).root.exists();
            if !has_it || !fill::is_empty(content).unwrap_or(false) {
                continue;
            }
            let refresh = self.refresh_of(&dir);
            let Some(mut refresh) = refresh.try_lock_for(SEED_TIMEOUT) else {
                continue;
            };
            let spare = match dir.marker() {
                Ok(Some(Marker::Complete(Generation::Received))) => Generation::Kept,
                Ok(Some(Marker::Complete(Generation::Kept)) | None) => Generation::Received,
                Ok(Some(Marker::Installing(_))) | Err(_) => continue,
            };
            *refresh = Refresh::default();
            if let Err(error) = fs::rename(dir.volume(spare, name).content(), content) {
                tracing::debug!(volume = name, %error, "a move starts without the standby copy");
            }
        }
    }
}

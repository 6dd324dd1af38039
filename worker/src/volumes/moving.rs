//! A volume's part in a move between nodes, stored in `move.json` beside its record.
//!
//! The managers decide which copy is authoritative. This file keeps tasks and users away from the other one, also across
//! restarts, and makes a late or repeated step harmless.
//!
//! A full disk is a reason to move a volume. There the name of a file holds the same facts, which needs no new block.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skep_proto::time::WallTime;
use skep_proto::validate;

use super::error::IoContext;
use super::record::{self, Record, VolumeDir};
use super::spare::Origin;
use super::{VolumeError, Volumes};

const FILE: &str = "move.json";
/// Characters of the other node's host name in a file name. A longer one could need another directory block.
const MAX_PEER: usize = 64;

/// One of the two nodes of a move.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct MovePeer {
    /// The move.
    pub(crate) id: u64,
    /// The host name of the other node.
    pub(crate) peer: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    /// On the source: closed to tasks, and perhaps the only complete copy.
    Sealed,
    /// On the source: the move was aborted.
    Reopened,
    /// On the source: the target has taken over.
    Retired,
    /// On the target: incomplete.
    Arriving,
    /// On the target: equal to the sealed source, and durable.
    Verified,
    /// On the target: an ordinary volume.
    Installed,
}

impl Stage {
    const NAMES: [(Self, &str); 6] = [
        (Self::Sealed, "sealed"),
        (Self::Reopened, "reopened"),
        (Self::Retired, "retired"),
        (Self::Arriving, "arriving"),
        (Self::Verified, "verified"),
        (Self::Installed, "installed"),
    ];
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Marker {
    #[serde(flatten)]
    party: MovePeer,
    pub(super) stage: Stage,
}

impl Marker {
    /// Returns `move.STAGE.ID.PEER`.
    fn file_name(&self) -> String {
        let stage = Stage::NAMES.iter().find(|it| it.0 == self.stage);
        let plain = |it: &char| it.is_ascii_alphanumeric() || "._-".contains(*it);
        let peer: String = self
            .party
            .peer
            .chars()
            .filter(plain)
            .take(MAX_PEER)
            .collect();
        format!(
            "move.{}.{}.{peer}",
            stage.map_or("", |it| it.1),
            self.party.id
        )
    }

    fn from_file_name(name: &str) -> Option<Self> {
        let (stage, rest) = name.strip_prefix("move.")?.split_once('.')?;
        let (id, peer) = rest.split_once('.')?;
        Some(Self {
            party: MovePeer {
                id: id.parse().ok()?,
                peer: peer.to_owned(),
            },
            stage: Stage::NAMES.iter().find(|it| it.1 == stage)?.0,
        })
    }

    /// Says why the volume cannot be used, if so.
    pub(super) fn status(&self) -> Option<String> {
        let peer = &self.party.peer;
        match self.stage {
            Stage::Sealed => Some(format!("being moved to {peer}")),
            Stage::Retired => Some(format!("an old copy, moved to {peer}")),
            Stage::Arriving | Stage::Verified => Some(format!("being moved from {peer}")),
            Stage::Reopened | Stage::Installed => None,
        }
    }

    pub(super) fn is_incoming(&self) -> bool {
        matches!(self.stage, Stage::Arriving | Stage::Verified)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

impl VolumeDir {
    /// Returns the marker that is stored in a file name. There is one at most, and it overrides `move.json`.
    fn named_marker(&self) -> Result<Option<(PathBuf, Marker)>, VolumeError> {
        let entries = match fs::read_dir(&self.root) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            listed => listed.doing("list", &self.root)?,
        };
        for entry in entries {
            let entry = entry.doing("list", &self.root)?;
            if let Some(marker) = entry.file_name().to_str().and_then(Marker::from_file_name) {
                return Ok(Some((entry.path(), marker)));
            }
        }
        Ok(None)
    }

    pub(super) fn marker(&self) -> Result<Option<Marker>, VolumeError> {
        if let Some((_, marker)) = self.named_marker()? {
            return Ok(Some(marker));
        }
        let path = self.root.join(FILE);
        match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read
                .and_then(|bytes| Ok(Some(serde_json::from_slice(&bytes)?)))
                .doing("read", &path),
        }
    }

    /// Returns its stage in this move, if it takes part.
    pub(super) fn stage(&self, id: u64) -> Result<Option<Stage>, VolumeError> {
        Ok(self
            .marker()?
            .filter(|it| it.party.id == id)
            .map(|it| it.stage))
    }

    pub(super) fn mark(&self, party: &MovePeer, stage: Stage) -> Result<(), VolumeError> {
        let marker = Marker {
            party: party.clone(),
            stage,
        };
        let path = self.root.join(marker.file_name());
        let stored = match self.named_marker()? {
            Some((old, _)) => fs::rename(old, &path),
            None => match self.write_json(FILE, &marker) {
                Err(VolumeError::Files { source, .. }) if is_full(&source) => {
                    // A link needs no inode either, but an adopted volume may have no record.
                    fs::hard_link(self.root.join(record::RECORD), &path)
                        .or_else(|_| fs::File::create(&path).map(drop))
                }
                written => return written,
            },
        };
        stored.doing("write", &path)?;
        record::sync_directory(&self.root)
    }

    /// Removes the marker. The overridden file goes first, so that it never counts again.
    pub(super) fn unmark(&self) -> Result<(), VolumeError> {
        let named = self.named_marker()?.map(|(path, _)| path);
        for path in [self.root.join(FILE)].into_iter().chain(named) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                removed => removed.doing("remove", &path)?,
            }
        }
        record::sync_directory(&self.root)
    }

    /// Fails if a move keeps tasks away from it.
    pub(super) fn check_not_moving(&self) -> Result<(), VolumeError> {
        self.marker()?
            .and_then(|it| it.status())
            .map_or(Ok(()), |status| Err(self.moving(status)))
    }

    pub(super) fn moving(&self, status: impl Into<String>) -> VolumeError {
        VolumeError::Moving {
            name: self.name.clone(),
            status: status.into(),
        }
    }

    /// Returns the tasks that keep it from being removed. An old copy has none.
    pub(super) fn holders(&self) -> Result<Vec<String>, VolumeError> {
        match self.is_retired() {
            true => Ok(Vec::new()),
            false => Ok(self.used_by()?.into_values().collect()),
        }
    }

    pub(super) fn is_retired(&self) -> bool {
        self.marker()
            .is_ok_and(|it| it.is_some_and(|it| it.stage == Stage::Retired))
    }
}

impl Volumes {
    /// Runs a step on a volume under its lock.
    pub(super) fn locked<T>(
        &self,
        name: &str,
        step: impl FnOnce(&VolumeDir) -> Result<T, VolumeError>,
    ) -> Result<T, VolumeError> {
        validate::volume_name("VOLUME", name)?;
        let (lock, place) = (self.lock_of(name), self.place(name));
        let _turn = self.guard(&lock, &place);
        step(&place)
    }

    /// Like [`Self::locked`], after any transfer into the volume has ended.
    fn between_transfers<T>(
        &self,
        name: &str,
        step: impl FnOnce(&VolumeDir) -> Result<T, VolumeError>,
    ) -> Result<T, VolumeError> {
        self.transferring(name, || self.locked(name, step))
    }

    /// Runs one transfer into a volume at a time.
    pub(super) fn transferring<T>(&self, name: &str, work: impl FnOnce() -> T) -> T {
        let lock = self.lock_of(&format!("{name}/transfer"));
        let _turn = lock.lock();
        work()
    }

    /// Reserves the name of an incoming volume. Returns whether its content is still needed.
    pub(crate) fn expect(&self, name: &str, party: &MovePeer) -> Result<bool, VolumeError> {
        self.between_transfers(name, |dir| {
            if let Some(stage @ (Stage::Arriving | Stage::Verified | Stage::Installed)) =
                dir.stage(party.id)?
            {
                return Ok(stage == Stage::Arriving);
            }
            // What an earlier, failed move left is overwritten.
            if dir.marker()?.is_some_and(|it| it.is_incoming()) {
                return dir.mark(party, Stage::Arriving).map(|()| true);
            }
            if dir.root.symlink_metadata().is_ok() {
                return Err(dir.moving("on the target already"));
            }
            self.check_capacity(&dir.name)?;
            let now = WallTime::now().unix_millis();
            let record = Record::new(BTreeMap::new(), BTreeMap::new(), now, None);
            self.appear(dir, |fresh| {
                fresh.make(&record)?;
                self.0.spares.take(name, &fresh.content());
                self.seed_from_standby(name, &fresh.content());
                fresh.mark(party, Stage::Arriving)
            })?;
            Ok(true)
        })
    }

    /// Closes a volume to tasks. Fails if one may still be running.
    pub(crate) fn seal(&self, name: &str, party: &MovePeer) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            match dir.stage(party.id)? {
                Some(Stage::Sealed | Stage::Retired) => return Ok(()),
                Some(_) => return Err(dir.moving("open again, because its move was aborted")),
                None => dir.read().and_then(|_| dir.check_not_moving())?,
            }
            let mut users = dir.used_by()?;
            users.retain(|task, _| !self.stopped().contains(task));
            if !users.is_empty() {
                let users = users.into_values().collect::<Vec<_>>().join(", ");
                return Err(VolumeError::InUse {
                    name: name.to_owned(),
                    users,
                });
            }
            dir.mark(party, Stage::Sealed)
        })
    }

    /// Undoes [`Self::seal`], and refuses a late one.
    pub(crate) fn reopen(&self, name: &str, party: &MovePeer) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            if dir.stage(party.id)? == Some(Stage::Sealed) {
                // A full disk must not keep the volume closed.
                dir.unmark()?;
            }
            if dir.root.exists()
                && dir.check_not_moving().is_ok()
                && let Err(error) = dir.mark(party, Stage::Reopened)
            {
                tracing::warn!(volume = name, %error, "cannot record that a move was aborted");
            }
            Ok(())
        })
    }

    /// Lets the user remove a sealed volume. Returns whether it still exists.
    pub(crate) fn retire(&self, name: &str, party: &MovePeer) -> Result<bool, VolumeError> {
        self.locked(name, |dir| match dir.stage(party.id)? {
            Some(Stage::Sealed) => dir.mark(party, Stage::Retired).map(|()| true),
            stage => Ok(stage == Some(Stage::Retired)),
        })
    }

    /// Turns verified copies into volumes, or none of them if one is missing.
    pub(crate) fn install(&self, names: &[String], party: &MovePeer) -> Result<(), VolumeError> {
        let is_new = |dir: &VolumeDir| match dir.stage(party.id)? {
            Some(stage @ (Stage::Verified | Stage::Installed)) => Ok(stage == Stage::Verified),
            _ => Err(VolumeError::Unknown(dir.name.clone())),
        };
        for name in names {
            self.locked(name, is_new)?;
        }
        for name in names {
            self.locked(name, |dir| match is_new(dir)? {
                true => dir.mark(party, Stage::Installed),
                false => Ok(()),
            })?;
        }
        Ok(())
    }

    /// Removes an incoming copy. Its content stays for a while, in case the move is repeated.
    pub(crate) fn discard(&self, name: &str, id: u64) -> Result<(), VolumeError> {
        // A later move may be writing to it, and must not be waited for.
        if self.locked(name, |dir| dir.stage(id))?.is_none() {
            return Ok(());
        }
        self.between_transfers(name, |dir| {
            if let Some(Stage::Arriving | Stage::Verified) = dir.stage(id)? {
                let gone = self.set_aside(dir)?;
                self.0.spares.keep(name, gone, Origin::FailedMove);
            }
            Ok(())
        })
    }
}

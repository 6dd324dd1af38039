//! What a backup needs of the volumes, and how a restored copy takes the place of one.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use skep_proto::ids::TaskId;
use skep_proto::time::WallTime;

use super::error::IoContext;
use super::moving::Stage;
use super::record::{self, CREATING_PREFIX, Record, VolumeDir};
use super::{VolumeError, Volumes, driver};

const HAS_OPTIONS: &str = "it has driver options or a plugin, so its data is on a share, a disk or in a directory of its own";

impl Volumes {
    /// Returns the directory for the files of backups. It is beside the volumes, because neither a reflink nor a rename
    /// leaves its file system.
    pub(crate) fn backup_directory(&self) -> PathBuf {
        self.0.root.join(".backups")
    }

    /// Returns an unused path, whose content is removed when the daemon next starts.
    pub(crate) fn temporary_path(&self) -> PathBuf {
        let name = format!("{CREATING_PREFIX}{:032x}", rand::random::<u128>());
        self.0.root.join(name)
    }

    /// Returns the path of a volume's content, if that can be saved. Blocks.
    pub(crate) fn content_to_save(&self, name: &str) -> Result<PathBuf, VolumeError> {
        self.locked(name, |dir| {
            if !self.describe(dir)?.is_plain() {
                return Err(VolumeError::Backup {
                    name: name.to_owned(),
                    reason: HAS_OPTIONS.to_owned(),
                });
            }
            if dir.marker()?.is_some_and(|marker| marker.is_incoming()) {
                dir.check_not_moving()?;
            }
            dir.check_content().map(|()| dir.content())
        })
    }

    /// Whether a volume has the current data, and is the source of a move that has not ended. Blocks.
    pub(crate) fn is_leaving(&self, name: &str) -> Result<bool, VolumeError> {
        self.locked(name, |dir| {
            Ok(dir
                .marker()?
                .is_some_and(|marker| marker.stage == Stage::Sealed)
                && !dir.is_outdated())
        })
    }

    /// Moves the content of a volume that no container uses to `target`, and leaves it empty. Does nothing if
    /// `target` exists, so it can be repeated. Blocks.
    pub(crate) fn take_content(&self, name: &str, target: &Path) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            if target.exists() {
                return Ok(());
            }
            self.check_unused(dir)?;
            fs::rename(dir.content(), target).doing("restore", target)?;
            fs::create_dir(dir.content()).doing("create", &dir.content())
        })
    }

    /// Returns the containers that use a volume and are not known to have stopped: their names, by ID. Blocks.
    pub(crate) fn active_users(&self, name: &str) -> Result<BTreeMap<String, String>, VolumeError> {
        let mut users = self.place(name).used_by()?;
        users.retain(|id, _| !self.stopped().contains(id));
        Ok(users)
    }

    /// Fails if a restored copy could not take the place of a volume even after its tasks have stopped. Blocks.
    pub(crate) fn check_replaceable(&self, name: &str) -> Result<(), VolumeError> {
        let refused = |reason: String| {
            let name = name.to_owned();
            Err(VolumeError::Restore { name, reason })
        };
        self.locked(name, |dir| {
            self.check_capacity(&format!("{name}.outdated"))?;
            match self.describe(dir) {
                Err(VolumeError::Unknown(_)) => return Ok(()),
                Ok(record) if !record.is_plain() => return refused(HAS_OPTIONS.to_owned()),
                _ => {}
            }
            if driver::is_mount_point(&dir.content()) || dir.content().is_symlink() {
                return refused(format!(
                    "{} is a mount point or a link, so a new copy cannot take its place; unmount it, or choose another node",
                    dir.content().display()
                ));
            }

            let is_standalone = |id: &str| id.parse().is_ok_and(TaskId::is_standalone);
            let mut users = dir.used_by()?.into_iter();
            match users.find(|(id, _)| is_standalone(id)) {
                Some((_, user)) => refused(format!(
                    "container {user} uses it; remove that first: skep rm -f {user}"
                )),
                None => Ok(()),
            }
        })
    }

    /// Fails with [`VolumeError::InUse`] until the tasks on a volume have stopped. Blocks.
    pub(crate) fn check_stopped(&self, name: &str) -> Result<(), VolumeError> {
        self.locked(name, |dir| self.check_unused(dir))
    }

    /// Creates the directory of a volume at `staged`, with `content` and the labels of the volume `name`. Blocks.
    pub(crate) fn stage(
        &self,
        name: &str,
        content: &Path,
        staged: &Path,
    ) -> Result<(), VolumeError> {
        let labels = self.place(name).read().map(|record| record.labels);
        let now = WallTime::now().unix_millis();
        let dir = VolumeDir {
            name: name.to_owned(),
            root: staged.to_owned(),
        };
        dir.make(&Record::new(
            BTreeMap::new(),
            labels.unwrap_or_default(),
            now,
            None,
        ))?;
        fs::rename(content, dir.content()).doing("restore", content)
    }

    /// Returns where [`Self::stage`] has put the content.
    pub(crate) fn staged_content(staged: &Path) -> PathBuf {
        let dir = VolumeDir {
            name: String::new(),
            root: staged.to_owned(),
        };
        dir.content()
    }

    /// Makes the directory `staged` the volume `name`. A volume of that name is first renamed to `former`. Blocks.
    pub(crate) fn install_staged(
        &self,
        staged: &Path,
        name: &str,
        former: &str,
    ) -> Result<(), VolumeError> {
        self.locked(name, |dir| {
            if dir.root.exists() {
                self.check_unused(dir)?;
                // The old copy of a move becomes an ordinary volume under its new name.
                if dir.is_retired() {
                    dir.unmark()?;
                }
                self.rename(dir, &self.place(former))?;
            }
            fs::rename(staged, &dir.root).doing("restore", &dir.root)?;
            record::sync_directory(&self.0.root)
        })
    }
}

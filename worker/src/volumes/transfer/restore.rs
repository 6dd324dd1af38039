//! Restores a volume from a tar archive.
//!
//! The confined child that unpacks layers writes into a hidden directory, and one rename puts the durable result in place.
//! What a crash leaves of that directory is removed at the next start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use skep_fs::{cleanup, disk_space};
use skep_image::unpack::{Kind, Limits, UnpackError, Unpacking, Window};
use skep_proto::time::WallTime;

use super::backup::HAS_OPTIONS;
use crate::volumes::error::IoContext;
use crate::volumes::record::{self, CREATING_PREFIX, Record, VolumeDir, sync_directory};
use crate::volumes::{VolumeError, Volumes, driver};

/// Only the disk limits a volume.
const LIMITS: Limits = Limits {
    entries: u64::MAX,
    bytes: 1 << 50,
    window: Window::Wide,
};

impl Volumes {
    /// Fills a missing or empty volume from a tar archive, plain or compressed. Returns the number of extended attributes
    /// that were not set. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::InUse`], [`VolumeError::Restore`]; the volume is then as it was before.
    pub fn restore(&self, name: &str, archive: &mut dyn Read) -> Result<u64, VolumeError> {
        self.locked(name, |dir| self.check_restorable(dir))?;
        let staged = self.place(&format!("{CREATING_PREFIX}{:032x}", rand::random::<u128>()));
        let mut restore = || {
            let now = WallTime::now().unix_millis();
            staged.make(&Record::new(BTreeMap::new(), BTreeMap::new(), now, None))?;
            let skipped = unpack(archive, &staged.content()).map_err(|it| refused(name, &it))?;
            let synced = File::open(&staged.root).and_then(|it| Ok(rustix::fs::syncfs(it)?));
            synced.doing("sync", &staged.root)?;
            // The lock was free meanwhile, so that a slow archive holds up no task.
            self.locked(name, |dir| {
                let (from, to, parent) = match self.check_restorable(dir)? {
                    true => (staged.content(), dir.content(), &dir.root),
                    false => (staged.root.clone(), dir.root.clone(), &self.0.root),
                };
                fs::rename(from, &to).doing("restore", &to)?;
                sync_directory(parent)
            })?;
            Ok(skipped)
        };
        let result = restore();
        if record::clear(&staged.root).is_err() {
            cleanup::start(vec![staged.root], record::clear);
        }
        result
    }

    /// Checks that a rename can give a volume its content, and loses nothing. Returns whether the volume exists.
    fn check_restorable(&self, dir: &VolumeDir) -> Result<bool, VolumeError> {
        let record = match dir.read() {
            Err(VolumeError::Unknown(_)) => return self.check_capacity(&dir.name).map(|()| false),
            other => other?,
        };
        dir.check_not_moving()?;
        let users = dir.holders()?;
        if !users.is_empty() {
            return Err(VolumeError::InUse {
                name: dir.name.clone(),
                users: users.join(", "),
            });
        }
        if !record.is_plain() {
            return Err(refused(&dir.name, HAS_OPTIONS));
        }
        let content = dir.content();
        let own = content.symlink_metadata().doing("stat", &content)?;
        let all = self.0.root.metadata().doing("stat", &self.0.root)?;
        if !own.is_dir() || own.dev() != all.dev() || driver::is_mount_point(&content) {
            let reason = "its directory is a link or on another file system; use tar there";
            return Err(refused(&dir.name, reason));
        }
        if fs::read_dir(&content)
            .doing("list", &content)?
            .next()
            .is_some()
        {
            let name = &dir.name;
            let reason = format!(
                "it is not empty; use another name, or remove it with: skep volume rm {name}"
            );
            return Err(refused(name, &reason));
        }
        Ok(true)
    }
}

fn refused(name: &str, reason: &str) -> VolumeError {
    VolumeError::Restore {
        name: name.to_owned(),
        reason: reason.to_owned(),
    }
}

fn unpack(archive: &mut dyn Read, target: &Path) -> Result<u64, String> {
    let failed = |error: UnpackError| match error {
        UnpackError::Full(reason) => {
            let volumes = target.ancestors().nth(2).unwrap_or(target);
            format!(
                "not enough space in {}: {reason}",
                disk_space::path_with_free_space(volumes)
            )
        }
        error => format!("cannot unpack the archive: {error}"),
    };
    let mut child = Unpacking::start(target, Kind::Volume, LIMITS).map_err(failed)?;
    let mut buffer = vec![0; 256 << 10];
    while !child.has_refused() {
        let copied = archive
            .read(&mut buffer)
            .and_then(|read| child.write_all(&buffer[..read]).map(|()| read));
        if copied.map_err(|error| format!("cannot read the archive: {error}"))? == 0 {
            break;
        }
    }
    Ok(child.finish().map_err(failed)?.skipped_attributes)
}

//! Where the staging copies are, and which services use them.
//!
//! Each source has one copy, in a directory with the layout of a snapshot. A service has a link to each copy that it uses,
//! and a copy is removed with its last link.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use skep_proto::validate;

use super::{BackupError, Backups, create_private, remove, snapshot};
use crate::volumes::transfer::mirror;

/// The directory of each source's copy.
pub(super) type Directories = BTreeMap<String, PathBuf>;

/// The directory with the links of all services.
pub(super) struct Links(PathBuf);

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// Returns the bytes that a tree takes on its disk.
pub(super) fn used_bytes(path: &Path) -> u64 {
    mirror::open_tree(path).map_or(0, |top| top.total(|about| about.blocks() * 512))
}

/// Chooses the file system of each source if that has reflinks, and otherwise that of the volumes. Blocks.
pub(super) fn locate(backups: &Backups, sources: &[String]) -> Result<Directories, BackupError> {
    let usual = backups.directory().join("copies");
    create_private(&usual)?;
    let mut paths = Vec::new();
    for source in sources {
        let path = backups.path_of(source)?;
        paths.push(path.canonicalize().unwrap_or(path));
    }

    let device = |path: &Path| path.metadata().ok().map(|about| about.dev());
    let beside = |path: &Path| {
        let own = device(path).filter(|own| Some(*own) != device(&usual))?;
        let top = path
            .ancestors()
            .take_while(|above| device(above) == Some(own))
            .last()?;
        // A copy inside a source would be part of the next backup.
        let is_usable = !paths.iter().any(|source| source == top) && mirror::can_clone(path, top);
        let node = backups.0.volumes.node().filter(|_| is_usable)?;
        Some(top.join(format!(".skep-staging-{node}")))
    };
    let directories = sources.iter().zip(&paths).map(|(source, path)| {
        let parent = beside(path).unwrap_or_else(|| usual.clone());
        (source.clone(), parent.join(snapshot::encode(source)))
    });
    Ok(directories.collect())
}

impl Links {
    pub(super) fn of(backups: &Backups) -> Self {
        Self(backups.directory().join("staging"))
    }

    fn all(&self) -> impl Iterator<Item = PathBuf> {
        entries(&self.0).flat_map(|service| entries(&service))
    }

    /// Returns the directories of all copies. An earlier release had its copies in place of the links. Blocks.
    pub(super) fn copies(&self) -> BTreeSet<PathBuf> {
        let copies = self.all().map(|link| fs::read_link(&link).unwrap_or(link));
        copies.filter(|copy| copy.exists()).collect()
    }

    /// Records that a service uses these copies, and removes the others that only it has used. Blocks.
    pub(super) fn set(&self, service: &str, wanted: &Directories) -> Result<(), BackupError> {
        validate::name("service", service)
            .map_err(|error| BackupError::Refused(error.to_string()))?;
        let own = self.0.join(service);
        for link in entries(&own) {
            if let Ok(copy) = fs::read_link(&link) {
                if wanted.values().any(|directory| *directory == copy) {
                    continue;
                }
                let users = self
                    .all()
                    .filter(|other| fs::read_link(other).is_ok_and(|target| target == copy));
                if users.count() == 1 {
                    remove(&copy)?;
                }
            }
            remove(&link)?;
        }
        if wanted.is_empty() {
            return remove(&own);
        }

        // The link comes first, so that no crash leaves a copy without one.
        create_private(&own)?;
        for (source, copy) in wanted {
            let link = own.join(snapshot::encode(source));
            if !link.is_symlink() {
                symlink(copy, &link)
                    .map_err(|error| BackupError::files("create", &link, &error))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shared_copy_goes_with_its_last_user() {
        let root = tempfile::tempdir().unwrap();
        let links = Links(root.path().join("staging"));
        let copy = root.path().join("copy");
        fs::create_dir(&copy).unwrap();
        fs::create_dir_all(links.0.join("app/volumes/rows")).unwrap();
        for service in ["app", "cron", "app"] {
            links
                .set(service, &[("rows".to_owned(), copy.clone())].into())
                .unwrap();
        }
        assert_eq!(links.copies(), [copy.clone()].into());

        for (service, stays) in [("app", true), ("cron", false)] {
            links.set(service, &Directories::new()).unwrap();
            assert_eq!(copy.exists(), stays);
        }
    }
}

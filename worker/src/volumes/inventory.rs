//! Notices when the directory of all volumes is replaced under a running daemon, as when its disk is unmounted.
//!
//! Its volumes then stay in the node's list, because managers would take their absence for a removal, and none of them is
//! created anew. The managers themselves notice what vanishes while the daemon is stopped.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;

use super::VolumeError;

#[derive(Debug)]
pub(super) struct Inventory {
    root: PathBuf,
    original: Option<(u64, u64)>,
    /// The named volumes that were last seen in the original directory; `None` before the first listing.
    names: Mutex<Option<BTreeSet<String>>>,
}

fn device_and_inode(path: &Path) -> Option<(u64, u64)> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.dev(), metadata.ino()))
}

impl Inventory {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            original: device_and_inode(root),
            names: Mutex::default(),
        }
    }

    pub(super) fn is_replaced(&self) -> bool {
        device_and_inode(&self.root) != self.original
    }

    /// Returns the volumes that are `present`, with those that have vanished, in ascending order.
    pub(super) fn complete(&self, mut present: BTreeSet<String>) -> Vec<String> {
        let mut names = self.names.lock();
        if self.is_replaced() {
            present.extend(names.iter().flatten().cloned());
        } else {
            *names = Some(present.clone());
        }
        present.into_iter().collect()
    }

    /// Returns the volumes that were last seen, with or without `name`. Returns `None` if only a full listing can tell them.
    pub(super) fn update(&self, name: &str, is_present: bool) -> Option<Vec<String>> {
        let mut names = self.names.lock();
        let names = names.as_mut().filter(|_| !self.is_replaced())?;
        if is_present {
            names.insert(name.to_owned());
        } else {
            names.remove(name);
        }
        Some(names.iter().cloned().collect())
    }

    /// Notes that a volume is removed on purpose.
    pub(super) fn forget(&self, name: &str) {
        if let Some(names) = &mut *self.names.lock() {
            names.remove(name);
        }
    }

    /// Fails if a new volume would take the name of one that has vanished.
    pub(super) fn check_new(&self, name: &str) -> Result<(), VolumeError> {
        let was_seen = (self.names.lock().as_ref()).is_some_and(|names| names.contains(name));
        if !(was_seen && self.is_replaced()) {
            return Ok(());
        }
        let reason = format!(
            "its data is missing from {}; mount the disk there, or restart the daemon if the data is lost",
            self.root.display()
        );
        Err(VolumeError::Files {
            act: "create volume",
            path: name.into(),
            source: io::Error::other(reason),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::volumes::Volumes;

    #[test]
    fn a_volume_on_an_unmounted_disk_stays_listed_and_is_not_created_anew() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().join("volumes");
        let volumes = Volumes::open(&root).unwrap();
        let create = |name| volumes.create(Some(name), None, &BTreeMap::new(), &BTreeMap::new());
        create("rows").unwrap();
        assert_eq!(volumes.names().unwrap(), ["rows"]);

        fs::rename(&root, directory.path().join("disk")).unwrap();
        fs::create_dir(&root).unwrap();
        create("other").unwrap();
        let error = create("rows").unwrap_err().to_string();
        assert!(error.contains("its data is missing"), "{error}");
        assert_eq!(volumes.names().unwrap(), ["other", "rows"]);
    }

    #[test]
    fn the_report_of_a_change_reads_no_other_volume() {
        let directory = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(directory.path()).unwrap();
        for name in ["v1", "v2", "v3"] {
            let created = volumes.create(Some(name), None, &BTreeMap::new(), &BTreeMap::new());
            assert_eq!(
                created.unwrap().name,
                *volumes.names_after(name).unwrap().last().unwrap()
            );
        }

        // Only a listing that reads this volume can miss it.
        fs::remove_dir_all(directory.path().join("v1")).unwrap();
        volumes.remove("v2").unwrap();
        assert_eq!(volumes.names_after("v2").unwrap(), ["v1", "v3"]);
        assert_eq!(volumes.names().unwrap(), ["v3"]);
    }

    #[test]
    fn a_node_without_named_volumes_lists_them_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let inventory = Inventory::new(directory.path());
        assert_eq!(inventory.update("anonymous", false), None);
        inventory.complete(BTreeSet::new());
        assert_eq!(inventory.update("anonymous", false), Some(Vec::new()));
    }
}

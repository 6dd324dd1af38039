//! Creates and removes the directories of volumes, each by one rename.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use skep_fs::cleanup;
use skep_proto::time::WallTime;

use super::error::IoContext;
use super::record::{
    self, ANONYMOUS, CREATING_PREFIX, REMOVING_PREFIX, Record, VolumeDir, sync_directory,
};
use super::{VolumeError, VolumeRequest, Volumes};

impl Volumes {
    pub(super) fn make_for(
        &self,
        dir: &VolumeDir,
        request: &VolumeRequest<'_>,
        task: &str,
    ) -> Result<Record, VolumeError> {
        let mut labels = request.wanted.labels.clone();
        let goes_with = request.wanted.name.is_none().then(|| {
            labels.insert(ANONYMOUS.to_owned(), String::new());
            task.to_owned()
        });
        self.make(dir, request.wanted.options.clone(), labels, goes_with)
    }

    /// Creates a volume atomically.
    pub(super) fn make(
        &self,
        dir: &VolumeDir,
        options: BTreeMap<String, String>,
        labels: BTreeMap<String, String>,
        task: Option<String>,
    ) -> Result<Record, VolumeError> {
        let now = WallTime::now().unix_millis();
        let record = Record::new(options, labels, now, task);
        self.appear(dir, |fresh| fresh.make(&record))
            .map(|()| record)
    }

    /// Creates a volume by one rename, after `fill` has made its directory under another name.
    pub(super) fn appear(
        &self,
        dir: &VolumeDir,
        fill: impl FnOnce(&VolumeDir) -> Result<(), VolumeError>,
    ) -> Result<(), VolumeError> {
        self.0.inventory.check_new(&dir.name)?;

        let fresh = self.place(&format!("{CREATING_PREFIX}{:032x}", rand::random::<u128>()));
        let made = fill(&fresh).and_then(|()| {
            fs::rename(&fresh.root, &dir.root).doing("create the volume", &dir.root)
        });
        made.inspect_err(|_| cleanup::start(vec![fresh.root.clone()], record::clear))?;
        sync_directory(&self.0.root)
    }

    /// Removes a volume, from its plugin and by one rename. Returns where its files are now, which are still to be cleared.
    pub(super) fn set_aside(&self, dir: &VolumeDir) -> Result<PathBuf, VolumeError> {
        self.remove_from_plugin(dir)?;
        self.remove_directory(dir)
    }

    pub(super) fn remove_directory(&self, dir: &VolumeDir) -> Result<PathBuf, VolumeError> {
        dir.unmount()?;
        // Also after a local volume: managers ask again about a name only if it has left the node's list.
        self.0.plugins.forget(&dir.name);
        self.0.inventory.forget(&dir.name);
        let gone = self
            .0
            .root
            .join(format!("{REMOVING_PREFIX}{:032x}", rand::random::<u128>()));
        match fs::rename(&dir.root, &gone) {
            // A plugin merely listed it.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            renamed => renamed.doing("remove the volume", &dir.root)?,
        }
        sync_directory(&self.0.root)?;
        Ok(gone)
    }
}

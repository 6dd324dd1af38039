//! Lists and inspects the volumes of this node, with those that its plugins list.

use std::collections::BTreeSet;
use std::fs;

use skep_proto::time::WallTime;
use skep_proto::validate;

use super::record::{KEPT, VolumeDir};
use super::uses::original_name;
use super::{Volume, VolumeError, Volumes};

impl Volumes {
    /// Lists all volumes by name. An unreadable one is skipped with a warning. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Files`].
    pub fn list(&self) -> Result<Vec<Volume>, VolumeError> {
        let mut found = Vec::new();
        self.0.plugins.refresh(true);
        let mut names = self.0.plugins.volumes();
        names.extend(self.places()?.into_iter().map(|it| it.name));
        for place in names.iter().map(|it| self.place(it)) {
            match self.show(&place) {
                Ok(volume) => found.push(volume),
                Err(VolumeError::Unknown(_)) => {}
                Err(error) => {
                    tracing::warn!(volume = place.name, %error, "skipping an unreadable volume")
                }
            }
        }
        Ok(found)
    }

    /// Lists the names of the named volumes, and of those that slots have kept, in ascending order. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Files`].
    pub fn names(&self) -> Result<Vec<String>, VolumeError> {
        Ok(self.with_plugin_volumes(self.own_names()?))
    }

    /// Like [`Self::names`], after one volume was created or removed. It reads no other volume.
    ///
    /// # Errors
    /// [`VolumeError::Files`].
    pub fn names_after(&self, name: &str) -> Result<Vec<String>, VolumeError> {
        match self.0.inventory.update(name, is_listed(&self.place(name))) {
            Some(own) => Ok(self.with_plugin_volumes(own)),
            None => self.names(),
        }
    }

    fn with_plugin_volumes(&self, own: Vec<String>) -> Vec<String> {
        let mut all = BTreeSet::from_iter(self.plugin_volumes());
        if all.is_empty() {
            return own;
        }
        all.extend(own.iter().cloned());
        // Managers would discard the whole list.
        let fits = all.len() == own.len() || validate::node_volumes(&all).is_ok();
        if fits { Vec::from_iter(all) } else { own }
    }

    /// Like [`Self::names`], without the volumes that plugins merely list.
    fn own_names(&self) -> Result<Vec<String>, VolumeError> {
        let places = self.places()?.into_iter().filter(is_listed);
        Ok(self
            .0
            .inventory
            .complete(places.map(|dir| dir.name).collect()))
    }

    /// Checks that managers can store one more volume name of this node.
    pub(super) fn check_capacity(&self, name: &String) -> Result<(), VolumeError> {
        // Directory names are cheap to list, and nearly always within the limit with the anonymous ones included.
        let all = self.places()?;
        if validate::node_volumes(all.iter().map(|it| &it.name).chain([name])).is_err() {
            validate::node_volumes(self.own_names()?.iter().chain([name]))?;
        }
        Ok(())
    }

    /// When a volume last appeared or went. Blocks shortly.
    pub(crate) fn modified(&self) -> Option<std::time::SystemTime> {
        fs::metadata(&self.0.root).ok()?.modified().ok()
    }

    /// One volume. Blocks.
    ///
    /// # Errors
    /// [`VolumeError::Unknown`].
    pub fn inspect(&self, name: &str) -> Result<Volume, VolumeError> {
        validate::volume_name("VOLUME", name)?;
        let dir = self.place(name);
        self.look_up(&dir).and_then(|_| self.show(&dir))
    }

    pub(super) fn show(&self, dir: &VolumeDir) -> Result<Volume, VolumeError> {
        let record = self.describe(dir)?;
        Ok(Volume {
            name: dir.name.clone(),
            path: dir.content(),
            anonymous: record.is_anonymous(),
            driver: record.driver().to_owned(),
            scope: record.scope(),
            labels: record.labels,
            options: record.options,
            created: WallTime::from_unix_millis(record.created_ms),
            users: dir.holders()?,
            status: status(dir).unwrap_or_default(),
        })
    }
}

/// Whether the managers are told of a volume: it is named, or a slot has kept it.
fn is_listed(dir: &VolumeDir) -> bool {
    let is_named = match dir.read() {
        Ok(record) => !record.is_anonymous() || record.labels.contains_key(KEPT),
        Err(VolumeError::Unknown(_)) => false,
        // Its data is here all the same, and a sticky task must not start with an empty volume elsewhere.
        Err(_) => validate::volume_name("VOLUME", &dir.name).is_ok(),
    };
    is_named && !matches!(dir.marker(), Ok(Some(marker)) if marker.is_incoming())
}

/// Says why a volume does not have the current data of its name, if so.
fn status(dir: &VolumeDir) -> Option<String> {
    let of_move = match dir.marker() {
        Ok(marker) => marker.and_then(|marker| marker.status()),
        Err(error) => Some(error.to_string()),
    };
    // The name of a copy that was set aside says so already.
    let is_outdated = || original_name(&dir.name).is_none() && dir.is_outdated();
    of_move.or_else(|| is_outdated().then(|| "an outdated copy".to_owned()))
}

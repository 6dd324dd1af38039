//! What the backup options mean for the mounts of a service. Pure.

use super::{Mount, MountSource, ServiceSpec};
use crate::option::backup::{BINDS, DUMP, DUMP_MOUNTS, LOAD, LOAD_TOLERANCE};
use crate::option::{ALL, AUTO, BACKUP, BackupOptions, Group, ServiceOption};

impl ServiceSpec {
    /// Returns the mounts of the spec whose data a backup has to hold. Only the managers know its anonymous volumes.
    pub fn backed_up_mounts(&self) -> impl Iterator<Item = &Mount> {
        let options = &self.options().backup;
        self.task.container.mounts.iter().filter(|mount| {
            let is_listed = options.binds.iter().any(|path| is_bind_at(mount, path));
            (mount.data_source().is_some() || is_listed)
                && !mount.read_only
                && !options.excludes(&mount.target)
        })
    }

    /// Makes the backup schedule of a spec from a stack file that of `old`, if the file says nothing about it.
    ///
    /// The schedule `auto` is the request to end it. It stays in the spec, for the managers, only if there is one to end.
    pub fn keep_backups(&mut self, old: Option<&Self>) {
        let old = old.filter(|old| old.options().backup.schedule.is_some());
        match (BACKUP.value(&self.labels), old) {
            (Some(AUTO), None) => drop(self.labels.remove(BACKUP.label)),
            (None, Some(old)) => {
                for option in ALL.iter().filter(|option| option.group == Group::Backup) {
                    if let Some(value) = option.value(&old.labels) {
                        let label = self.labels.entry(option.label.to_owned());
                        label.or_insert_with(|| value.to_owned());
                    }
                }
            }
            _ => {}
        }
    }

    /// Removes the backup schedule `auto`, which is a request and is never stored. Returns whether the spec had it.
    pub fn take_end_of_backups(&mut self) -> bool {
        BACKUP.value(&self.labels) == Some(AUTO) && self.labels.remove(BACKUP.label).is_some()
    }
}

impl Mount {
    /// Whether a node can save and replace its data. That of a plugin, a share or a disk is out of its reach.
    pub fn can_be_backed_up(&self) -> bool {
        match &self.source {
            MountSource::Volume(volume) => {
                volume.binds_directory() || volume.is_local() && volume.options.is_empty()
            }
            MountSource::Bind { .. } => true,
            MountSource::Tmpfs { .. } => false,
        }
    }
}

/// Returns why one of these options would have no effect.
pub(super) fn check(spec: &ServiceSpec, option: &ServiceOption) -> Result<(), String> {
    let mounts = &spec.task.container.mounts;
    let is_mounted = |path: &&String| mounts.iter().any(|mount| is_bind_at(mount, path));
    if option.label == BINDS.label
        && let Some(path) = spec
            .options()
            .backup
            .binds
            .iter()
            .find(|path| !is_mounted(path))
    {
        return Err(format!(
            "{path:?} is not the source or target of a writable bind mount"
        ));
    }

    if [DUMP.label, DUMP_MOUNTS.label, LOAD_TOLERANCE.label].contains(&option.label)
        && LOAD.value(&spec.labels).is_none()
    {
        return Err(format!(
            "nothing could restore the dump; also set --{} (x-skep.{} in a stack)",
            LOAD.flag, LOAD.key
        ));
    }

    let mut saved = spec.backed_up_mounts();
    if option.label == BACKUP.label
        && let Some(mount) = saved.find(|mount| !mount.can_be_backed_up())
    {
        let volume = mount.data_source().unwrap_or_default();
        return Err(BackupOptions::cannot_save(volume, &mount.target));
    }

    let targets = Vec::from_iter(spec.backed_up_mounts().map(|mount| &*mount.target));
    let dump = spec.options().backup.dump.as_ref();
    if option.label == DUMP.label
        && targets.len() > 1
        && dump.is_some_and(|dump| !dump.names_mounts())
    {
        return Err(BackupOptions::unclear_dump(&targets));
    }
    Ok(())
}

fn is_bind_at(mount: &Mount, listed: &str) -> bool {
    let is_same = |path: &str| path.trim_end_matches('/') == listed.trim_end_matches('/');
    matches!(&mount.source, MountSource::Bind { path, .. }
        if !mount.read_only && (is_same(path) || is_same(&mount.target)))
}

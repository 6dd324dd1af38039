//! Volumes whose data a plugin holds, through Docker's volume plugin protocol.
//!
//! One that this node has used has a directory like any other. One that a plugin merely lists gets it at its first use.

mod client;
mod discovery;
mod mounts;
mod registry;

use std::collections::BTreeMap;
use std::fmt::Display;

use skep_proto::ids::TaskId;
use skep_proto::spec::{Mount, MountSource, VolumeUse};
use skep_proto::time::WallTime;
use skep_proto::volume_plugin::{self, LOCAL, NODE_LABEL_PREFIX, Scope};

use super::record::{ANONYMOUS, PluginRecord, Record, VolumeDir};
use super::{VolumeError, Volumes, fill, redact};
use client::{CallError, Client};
pub(super) use discovery::Directories;
pub(super) use mounts::Releases;
pub(super) use registry::{Registry, Settings, Timeouts};

impl Record {
    pub(super) fn driver(&self) -> &str {
        self.plugin.as_ref().map_or(LOCAL, |it| &it.name)
    }

    pub(super) fn scope(&self) -> Scope {
        if self.plugin.as_ref().is_some_and(|plugin| plugin.global) {
            Scope::Global
        } else {
            Scope::Local
        }
    }
}

fn new_record(plugin: String, scope: Scope, wanted: &VolumeUse, task: Option<TaskId>) -> Record {
    let (now, mut labels) = (WallTime::now().unix_millis(), wanted.labels.clone());
    labels.extend(task.map(|_| (ANONYMOUS.to_owned(), String::new())));
    let record = Record::new(
        wanted.options.clone(),
        labels,
        now,
        task.map(|it| it.to_string()),
    );
    record.with_plugin(PluginRecord {
        name: plugin,
        global: scope == Scope::Global,
        adopted: wanted.driver.is_none(),
        fresh: false,
    })
}

fn error(act: &'static str, dir: &VolumeDir, reason: String) -> VolumeError {
    VolumeError::Plugin {
        act,
        name: dir.name.clone(),
        reason,
    }
}

fn failed(
    act: &'static str,
    dir: &VolumeDir,
    record: &Record,
    reason: &dyn Display,
) -> VolumeError {
    let reason = redact::message(&reason.to_string(), &record.options);
    error(act, dir, format!("plugin {} {reason}", record.driver()))
}

/// Fails if a volume is not the one that a mount describes.
fn check_same(dir: &VolumeDir, held: &Record, wanted: &VolumeUse) -> Result<(), VolumeError> {
    if wanted.driver.is_some() && wanted.plugin().unwrap_or(LOCAL) != held.driver() {
        let reason = format!(
            "it exists on this node with driver {}; remove it or use another name",
            held.driver()
        );
        return Err(error("use volume", dir, reason));
    }
    let knows_options = held
        .plugin
        .as_ref()
        .is_some_and(|it| !it.adopted || wanted.driver.is_none());
    if knows_options && !wanted.options.is_empty() && wanted.options != held.options {
        return Err(super::other(&dir.name, held));
    }
    Ok(())
}

impl Volumes {
    /// Lets volumes use the plugins that register in Docker's directories. An engine label `skep.volume-driver.NAME` in
    /// `labels` replaces the scope of a plugin. Only the first call counts.
    pub fn enable_plugins(&self, labels: &BTreeMap<String, String>) {
        let scopes = volume_plugin::on_node(labels).map(|(name, scope)| (name.to_owned(), scope));
        self.0.plugins.configure(Settings {
            directories: Directories::of_docker(),
            timeouts: Timeouts::default(),
            scopes: scopes.collect(),
        });
    }

    /// Returns engine labels in which those of volume plugins name the ones that respond. Blocks for a second at most.
    pub fn with_plugin_labels(
        &self,
        labels: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        self.0.plugins.refresh(false);
        let mut labels = labels.clone();
        labels.retain(|key, _| !key.starts_with(NODE_LABEL_PREFIX));
        for (name, scope) in self.0.plugins.available() {
            labels.insert(
                format!("{NODE_LABEL_PREFIX}{name}"),
                scope.as_str().to_owned(),
            );
        }
        labels
    }

    /// Returns the named volumes that the plugins listed last. Those with generated names may be other nodes' anonymous ones.
    pub(crate) fn plugin_volumes(&self) -> Vec<String> {
        let is_generated =
            |it: &String| it.len() == 64 && it.bytes().all(|it| it.is_ascii_hexdigit());
        let names = self.0.plugins.volumes().into_iter();
        names.filter(|it| !is_generated(it)).collect()
    }

    /// Creates the named volumes of plugins among `mounts`, without mounting them. A task that cannot get them thus fails
    /// before the one that it replaces is stopped. Blocks.
    pub(crate) fn prepare_plugin_volumes(&self, mounts: &[Mount]) -> Result<(), VolumeError> {
        for mount in mounts {
            if let MountSource::Volume(wanted) = &mount.source
                && let Some(name) = &wanted.name
                && (wanted.plugin().is_some()
                    || self
                        .describe(&self.place(name))
                        .is_ok_and(|it| it.plugin.is_some()))
            {
                self.locked(name, |dir| self.plugin_volume(dir, wanted, None))?;
            }
        }
        Ok(())
    }

    /// Returns the record of a volume, which is made up for one that a plugin merely lists.
    pub(super) fn describe(&self, dir: &VolumeDir) -> Result<Record, VolumeError> {
        let mut read = dir.read();
        // The daemon may have been restarted with another scope for the plugin.
        if let Some(plugin) = read.as_mut().ok().and_then(|record| record.plugin.as_mut())
            && let Some(scope) = self.0.plugins.scope(&plugin.name)
        {
            plugin.global = scope == Scope::Global;
        }
        if let Err(VolumeError::Unknown(_)) = read
            && let Some((plugin, scope)) = self.0.plugins.owner(&dir.name)
        {
            return Ok(new_record(plugin, scope, &VolumeUse::default(), None));
        }
        read
    }

    /// Returns the plugin that holds a volume's data, if any. Calls no plugin.
    pub(crate) fn plugin_name(&self, name: &str) -> Option<String> {
        Some(self.describe(&self.place(name)).ok()?.plugin?.name)
    }

    /// Like [`Self::describe`], but asks each plugin about an unknown name. Fails if one does not answer.
    pub(super) fn look_up(&self, dir: &VolumeDir) -> Result<Record, VolumeError> {
        if !dir.root.exists() {
            self.ask_plugins(dir)?;
        }
        self.describe(dir)
    }

    /// Finds the plugin that has a volume, unless one has listed it. Fails if one does not answer.
    fn ask_plugins(&self, dir: &VolumeDir) -> Result<(), VolumeError> {
        if self.0.plugins.owner(&dir.name).is_some() {
            return Ok(());
        }
        self.0.plugins.find(&dir.name).map_err(|(plugin, cause)| {
            let reason = format!("it may belong to plugin {plugin}, which {cause}");
            error("find volume", dir, reason)
        })
    }

    /// Makes sure that a volume, whose lock is held, exists in its plugin and has a record. Returns `None` if it is one
    /// of the local driver. `task` is the owner of an anonymous one.
    pub(super) fn plugin_volume(
        &self,
        dir: &VolumeDir,
        wanted: &VolumeUse,
        task: Option<TaskId>,
    ) -> Result<Option<Record>, VolumeError> {
        let held = match dir.read() {
            Err(VolumeError::Unknown(_)) => None,
            read => Some(read?),
        };
        let is_by_name =
            wanted.name.is_some() && wanted.driver.is_none() && wanted.options.is_empty();
        let record = match (&held, wanted.plugin()) {
            (Some(held), _) => check_same(dir, held, wanted).map(|()| Some(held.clone()))?,
            (None, Some(plugin)) => Some(new_record(plugin.to_owned(), Scope::Local, wanted, task)),
            (None, None) if is_by_name => match self.look_up(dir) {
                Err(VolumeError::Unknown(_)) => None,
                found => Some(found?),
            },
            (None, None) => None,
        };
        let Some((mut plugin, mut record)) = record.and_then(|it| Some((it.plugin.clone()?, it)))
        else {
            return Ok(None);
        };
        if held.is_none() && wanted.name.is_some() {
            self.check_capacity(&dir.name)?;
        }
        if plugin.adopted && wanted.driver.is_some() {
            (plugin.adopted, record.options) = (false, wanted.options.clone());
        }
        self.create_in_plugin(dir, &mut plugin, &record, held.is_some())?;
        record.plugin = Some(plugin);
        match held {
            None => self.appear(dir, |fresh| fresh.make(&record))?,
            Some(held) if held != record => dir.write(&record)?,
            Some(_) => {}
        }
        Ok(Some(record))
    }

    /// Creates a volume unless the plugin has it. One that is known may be gone too: not all plugins keep their state.
    fn create_in_plugin(
        &self,
        dir: &VolumeDir,
        plugin: &mut PluginRecord,
        record: &Record,
        is_known: bool,
    ) -> Result<(), VolumeError> {
        let fail = |act, error: CallError| failed(act, dir, record, &error);
        let connected = self.0.plugins.connect(&plugin.name, is_known);
        let (client, scope) = connected.map_err(|it| fail("use volume", it))?;
        plugin.global = scope == Scope::Global;
        match client.get(&dir.name) {
            Err(CallError::Refused(_)) if !plugin.adopted => {
                let timeout = self.0.plugins.timeouts().long;
                let created = Client { timeout, ..client }.create(&dir.name, &record.options);
                plugin.fresh = true;
                created.map_err(|it| fail("create volume", it))
            }
            found => found.map_err(|it| fail("use volume", it)),
        }
    }

    /// Writes a new record for the volume of a plugin whose own is damaged. If `wanted` does not say where the data is,
    /// the plugins are asked: a local record would hide their volume behind an empty one.
    pub(super) fn repair_plugin_record(
        &self,
        dir: &VolumeDir,
        wanted: &VolumeUse,
    ) -> Result<(), VolumeError> {
        if !matches!(dir.read(), Err(VolumeError::Damaged { .. })) {
            return Ok(());
        }
        if let Some(plugin) = wanted.plugin() {
            return dir.write(&new_record(plugin.to_owned(), Scope::Local, wanted, None));
        }
        if !wanted.options.is_empty() {
            return Ok(());
        }

        self.ask_plugins(dir)?;
        match self.0.plugins.owner(&dir.name) {
            Some((plugin, scope)) => {
                dir.write(&new_record(plugin, scope, &VolumeUse::default(), None))
            }
            None => Ok(()),
        }
    }

    /// Mounts the volume of a plugin for a task. Returns whether it is new and empty.
    pub(super) fn mount_plugin_volume(
        &self,
        dir: &VolumeDir,
        record: &mut Record,
    ) -> Result<bool, VolumeError> {
        self.mount_from_plugin(dir, record)?;
        if !record
            .plugin
            .as_mut()
            .is_some_and(|it| std::mem::take(&mut it.fresh))
        {
            return Ok(false);
        }
        dir.write(record)?;
        // What a plugin creates may be a view of storage that has data already.
        Ok(fill::is_empty(&dir.content()).unwrap_or(false))
    }

    /// Has its plugin, if it has one, remove a volume whose lock is held.
    pub(super) fn remove_from_plugin(&self, dir: &VolumeDir) -> Result<(), VolumeError> {
        let Some(record) = self.describe(dir).ok().filter(|it| it.plugin.is_some()) else {
            return Ok(());
        };
        let fail = |error: CallError| failed("remove volume", dir, &record, &error);
        self.0
            .plugins
            .connect(record.driver(), false)
            .map_err(fail)?;
        self.unmount_from_plugin(dir, &record, true)?
            .map_err(fail)?;
        self.call_remove(dir, &record).map_err(fail)
    }

    /// Succeeds also if the plugin does not have the volume any more.
    fn call_remove(&self, dir: &VolumeDir, record: &Record) -> Result<(), CallError> {
        let plugins = &self.0.plugins;
        let client = plugins.client(record.driver(), plugins.timeouts().short)?;
        match client.remove(&dir.name) {
            Err(CallError::Refused(_)) if client.list().is_ok_and(|it| !it.contains(&dir.name)) => {
                Ok(())
            }
            removed => removed,
        }
    }
}

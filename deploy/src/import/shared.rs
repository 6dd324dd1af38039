//! Tracks the networks, volumes, secrets and configs that imported services use, and writes their sections. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use skep_docker::model::{Driver, Table};
use skep_proto::file::FileKind;
use skep_proto::validate;

use super::Swarm;
use super::draft::Draft;
use super::keys::Keys;
use super::notes::Notes;
use super::{files, networks};
use crate::stack::{Node, SourceLocation};

/// The Swarm's shared objects, and which of them the imported services use.
pub struct Shared<'a> {
    keys: &'a Keys<'a>,
    swarm: &'a Swarm,
    networks: BTreeSet<String>,
    files: BTreeSet<(FileKind, String)>,
    volumes: BTreeMap<String, Node>,
}

impl<'a> Shared<'a> {
    /// Starts with no object in use.
    pub fn new(swarm: &'a Swarm, keys: &'a Keys<'a>) -> Self {
        Self {
            keys,
            swarm,
            networks: BTreeSet::new(),
            files: BTreeSet::new(),
            volumes: BTreeMap::new(),
        }
    }

    /// Marks a network as used and returns its key.
    pub fn network(&mut self, target: &str) -> Result<String, String> {
        let mut networks = self.swarm.networks.iter();
        let named = |network: &&Value| network["Id"] == *target || network["Name"] == *target;
        let Some(network) = networks.find(named) else {
            return Err(format!("there is no network {target} in the Swarm"));
        };
        let name = network["Name"].as_str().unwrap_or_default();
        match network["Driver"].as_str().unwrap_or_default() {
            "overlay" => {
                self.networks.insert(name.to_owned());
                Ok(self.keys.shared(name))
            }
            driver => Err(format!(
                "{name} uses the driver {driver}; services can only attach to overlay networks"
            )),
        }
    }

    /// Marks a secret or config as used and returns its key.
    pub fn file(&mut self, kind: FileKind, name: &str) -> String {
        self.files.insert((kind, name.to_owned()));
        self.keys.shared(name)
    }

    /// Returns a volume's key. The first service that uses the volume defines it.
    pub fn volume(
        &mut self,
        name: &str,
        driver: Driver,
        labels: Table,
        notes: &mut Notes,
    ) -> String {
        let key = self.keys.shared(name);
        let (kind, settings) = (driver.name.filter(|it| !it.is_empty()), driver.options);
        if self.volumes.contains_key(&key) {
            return key;
        }
        let mut draft = Draft::new("volumes", &key, self.keys.stack, notes);
        if !self.keys.follows(&key, name) {
            draft.put(&["name"], draft.text(name));
        }
        let plugin = kind
            .as_deref()
            .and_then(skep_proto::volume_plugin::plugin_of);
        if let Some(plugin) = plugin {
            draft.lose(
                "driver",
                &format!("the plugin itself; run {plugin} as a host service on the nodes"),
            );
        }
        let elsewhere = plugin.is_some() || settings.contains_key("device");
        match validate::volume_driver("driver", kind.as_deref(), &settings) {
            Ok(()) => {
                draft.put_text(&["driver"], kind);
                draft.put_table(&["driver_opts"], settings);
            }
            Err(invalid) => {
                let reason = format!("{}; it becomes a directory on its node", invalid.reason);
                draft.lose("driver", &reason);
            }
        }
        draft.put_labels(&["labels"], labels);
        if !elsewhere {
            let reason =
                "the data it holds; see /var/lib/docker/volumes on the nodes that ran its tasks";
            draft.lose("", reason);
        }
        self.volumes.insert(key.clone(), draft.finish());
        key
    }

    /// Returns the top-level sections other than `services`.
    pub fn sections(self, notes: &mut Notes) -> Vec<(&'static str, Node)> {
        let mut written = BTreeMap::new();
        for network in &self.swarm.networks {
            let name = network["Name"].as_str().unwrap_or_default();
            if self.networks.contains(name) {
                let key = self.keys.shared(name);
                written.insert(key, networks::written(network, self.keys, notes));
            } else if self.keys.stack.is_none() {
                networks::tell_unused(network, notes);
            }
        }
        let mut sections = vec![("networks", written), ("volumes", self.volumes)];
        for (kind, section, files) in [
            (FileKind::Secret, "secrets", &self.swarm.secrets),
            (FileKind::Config, "configs", &self.swarm.configs),
        ] {
            let mut written = BTreeMap::new();
            for file in files {
                let file = files::File::read(kind, &file["Spec"]);
                if self.files.contains(&(kind, file.spec.name.clone())) {
                    let key = self.keys.shared(&file.spec.name);
                    written.insert(key, files::written(file, section, self.keys, notes));
                } else if self.keys.stack.is_none() {
                    files::tell_unused(&file, notes);
                }
            }
            sections.push((section, written));
        }
        let at = SourceLocation::whole("Swarm");
        let filled = sections.into_iter().filter(|(_, found)| !found.is_empty());
        filled
            .map(|(name, found)| {
                let found = found.iter().map(|(key, node)| (key.as_str(), node.clone()));
                (name, Node::map(&at, found))
            })
            .collect()
    }
}

//! Maps the names of Swarm objects to keys in the compose file. Pure.

use std::collections::BTreeSet;

use serde_json::Value;
use skep_docker::model::{ServiceSpec, Table};

use super::{Swarm, read};
use crate::stack::NAMESPACE;

/// The label that records the image as written in the original compose file.
const IMAGE: &str = "com.docker.stack.image";

/// Returns whether a label was set by the user rather than by `stack deploy`.
pub fn is_own_label(name: &str) -> bool {
    name != NAMESPACE && name != IMAGE
}

/// Returns the names of a service's volumes. The Swarm API has no list of them.
fn volumes(service: &Value) -> impl Iterator<Item = String> {
    let container = read::<ServiceSpec>(&service["Spec"]).0.task.container;
    let mounts = container.unwrap_or_default().mounts.into_iter();
    mounts.filter(|it| it.kind == "volume").map(|it| it.source)
}

/// Derives keys by stripping the stack prefix from names, unless another object has the short name.
pub struct Keys<'a> {
    /// The stack being imported, if any.
    pub stack: Option<&'a str>,
    taken: BTreeSet<String>,
}

impl<'a> Keys<'a> {
    /// Creates the keys for `stack`, or for the whole Swarm.
    pub fn new(stack: Option<&'a str>, swarm: &Swarm) -> Self {
        let networks = swarm.networks.iter().map(|network| &network["Name"]);
        let files = swarm.secrets.iter().chain(&swarm.configs);
        let names = networks.chain(files.map(|file| &file["Spec"]["Name"]));
        let names = names.filter_map(Value::as_str).map(str::to_owned);
        let taken = names.chain(swarm.services.iter().flat_map(volumes));
        Self {
            stack,
            taken: taken.collect(),
        }
    }

    fn short<'n>(&self, name: &'n str) -> Option<&'n str> {
        let short = name.strip_prefix(self.stack?)?.strip_prefix('_')?;
        Some(short).filter(|short| !short.is_empty())
    }

    /// Returns the key of a service.
    pub fn service(&self, name: &str) -> String {
        self.short(name).unwrap_or(name).to_owned()
    }

    /// Returns the key of a network, volume, secret or config.
    pub fn shared(&self, name: &str) -> String {
        let free = |short: &&str| !self.taken.contains(*short);
        self.short(name).filter(free).unwrap_or(name).to_owned()
    }

    /// Returns whether `stack deploy` derives `name` from `key` by default.
    pub fn follows(&self, key: &str, name: &str) -> bool {
        self.stack
            .is_some_and(|stack| format!("{stack}_{key}") == name)
    }

    /// Returns whether an object belongs to what is imported; otherwise it is external and must already exist.
    pub fn owns(&self, labels: &Table) -> bool {
        self.stack.is_none() || labels.get(NAMESPACE).map(String::as_str) == self.stack
    }
}

//! Migration from Docker Swarm: converts its services to a compose file, and lists what the file cannot express. Pure.
//!
//! The input is objects from the Docker Engine API. Each part of a service is checked against the `stack deploy` parser
//! before it is written; a rejected part is omitted and reported with the reason.

mod container;
mod draft;
mod files;
mod keys;
mod mounts;
mod networks;
mod nodes;
mod notes;
mod service;
mod shared;
mod steps;

use std::collections::BTreeMap;

use serde_json::Value;
use skep_docker::DockerFields;
use skep_docker::model::{Model, ServiceSpec, Unread};

use crate::stack::{NAMESPACE, Node, Project, SourceLocation};
use draft::Draft;
use keys::Keys;
use nodes::Nodes;
use notes::Notes;
use shared::Shared;

/// The objects of a Swarm, as listed by the API.
#[derive(Clone, Debug, Default)]
pub struct Swarm {
    /// `GET /services`
    pub services: Vec<Value>,
    /// `GET /networks`, plus the networks from [`Swarm::unlisted`].
    pub networks: Vec<Value>,
    /// `GET /secrets`
    pub secrets: Vec<Value>,
    /// `GET /configs`
    pub configs: Vec<Value>,
    /// `GET /nodes`
    pub nodes: Vec<Value>,
}

/// The result of an import.
#[derive(Clone, Debug)]
pub struct Imported {
    /// The compose file. It repeats the two lists below as comments.
    pub file: String,
    /// Steps to take before deploying it.
    pub first: Vec<String>,
    /// Settings that were omitted.
    pub left_out: Vec<String>,
}

fn read<T: Model>(json: &Value) -> (T, Unread) {
    T::read(DockerFields::new(json.clone()))
}

impl Swarm {
    /// Returns the networks that services use but the list lacks: Docker lists `host` under a different id than
    /// services use.
    pub fn unlisted(&self) -> Vec<String> {
        let listed = |id: &str| self.networks.iter().any(|network| network["Id"] == *id);
        let mut found: Vec<String> = Vec::new();
        for service in &self.services {
            let (spec, _) = read::<ServiceSpec>(&service["Spec"]);
            for used in service::networks_of(&spec) {
                if !listed(&used.target) && !found.contains(&used.target) {
                    found.push(used.target);
                }
            }
        }
        found
    }

    /// Converts the Swarm, or one of its stacks, to a compose file.
    ///
    /// # Errors
    /// Fails if the stack does not exist or there are no services.
    pub fn import(self, stack: Option<&str>) -> Result<Imported, String> {
        let services = self.chosen(stack)?;
        let mut notes = Notes::default();
        let keys = Keys::new(stack, &self);
        let mut shared = Shared::new(&self, &keys);
        let nodes = Nodes::read(&self.nodes);
        let at = SourceLocation::whole("Swarm");
        let mut written = BTreeMap::new();
        for service in services {
            let (spec, unread) = read::<ServiceSpec>(&service["Spec"]);
            let key = keys.service(&spec.name);
            let mut draft = Draft::new("services", &key, stack, &mut notes);
            if service::service(&mut draft, spec, unread, &mut shared, &nodes) {
                written.insert(key, draft.finish());
            }
        }
        let services = written
            .iter()
            .map(|(key, node)| (key.as_str(), node.clone()));
        let mut sections = vec![("services", Node::map(&at, services))];
        sections.extend(shared.sections(&mut notes));
        nodes.tell_labels(&mut notes);
        let file = Project::of(Node::map(&at, sections)).canonical();
        Ok(Imported {
            file: format!("{}{file}", notes.heading(stack)),
            first: notes.first,
            left_out: notes.left_out,
        })
    }

    /// Returns the services of the stack, or all services.
    fn chosen(&self, stack: Option<&str>) -> Result<Vec<Value>, String> {
        let stack_of = |it: &Value| read::<ServiceSpec>(&it["Spec"]).0.labels.remove(NAMESPACE);
        let Some(stack) = stack else {
            if self.services.is_empty() {
                return Err("the Swarm has no services; there is nothing to import".into());
            }
            return Ok(self.services.clone());
        };
        let of_it = |service: &&Value| stack_of(service).as_deref() == Some(stack);
        let chosen: Vec<Value> = self.services.iter().filter(of_it).cloned().collect();
        if !chosen.is_empty() {
            return Ok(chosen);
        }
        let mut others: Vec<String> = self.services.iter().filter_map(stack_of).collect();
        others.sort();
        others.dedup();
        Err(match others.is_empty() {
            true => format!("the Swarm has no stack \"{stack}\" and no other stacks; omit --stack"),
            false => format!(
                "the Swarm has no stack \"{stack}\"; its stacks are: {}",
                others.join(", ")
            ),
        })
    }
}

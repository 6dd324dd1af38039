//! The desired state of a stack: specs that refer to networks, secrets and configs by name rather than id. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use skep_proto::network::NetworkSpec;
use skep_proto::route::Route;
pub use skep_proto::spec::STACK_LABEL as NAMESPACE;
use skep_proto::spec::{FileUse, ServiceSpec};

use super::location::SourceLocation;

/// A value in which an unset variable has become an empty string.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::stack) struct Blank {
    pub at: SourceLocation,
    pub variable: String,
    /// The last key above the value.
    pub key: String,
    /// What is left of it.
    pub text: String,
}

impl fmt::Debug for Blank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The text may hold other variables.
        write!(f, "{}: {}", self.at, self.variable)
    }
}

/// The desired state of a stack.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DesiredStack {
    /// Name of the stack.
    pub stack: String,
    /// Networks that its services use.
    pub networks: Vec<DesiredNetwork>,
    /// Secrets that its services use.
    pub secrets: Vec<DesiredFile>,
    /// Configs that its services use.
    pub configs: Vec<DesiredFile>,
    /// Its services, each after its dependencies.
    pub services: Vec<DesiredService>,
    /// Warnings about values that are ignored, or that Docker reads differently.
    pub warnings: Vec<String>,
    /// The values that lack an unset variable.
    pub(super) blanks: Vec<Blank>,
    /// Whether a value has `COMPOSE_PROJECT_NAME`.
    pub(super) uses_name: bool,
}

impl DesiredStack {
    /// Returns the names of the services that others depend on, and that none requires.
    pub(super) fn optional_services(&self) -> BTreeSet<String> {
        let dependencies = self.services.iter().flat_map(|service| &service.after);
        let mut names =
            BTreeSet::from_iter(dependencies.clone().map(|needed| needed.service.clone()));
        for needed in dependencies.filter(|needed| needed.is_required) {
            names.remove(&needed.service);
        }
        names
    }

    /// Returns the names of the services that others wait for to complete.
    pub(super) fn migrations(&self) -> BTreeSet<String> {
        let dependencies = self.services.iter().flat_map(|service| &service.after);
        let awaited = dependencies.filter(|needed| needed.condition == Condition::Completed);
        let awaited = BTreeSet::from_iter(awaited.map(|needed| &needed.service));

        let specs = self.services.iter().map(|service| &service.spec);
        specs
            .filter(|spec| awaited.contains(&spec.name) && !spec.is_scheduled())
            .map(|spec| spec.name.clone())
            .collect()
    }
}

/// A network.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DesiredNetwork {
    /// Where it is defined.
    pub at: SourceLocation,
    /// Its spec; for an external network only the name matters.
    pub spec: NetworkSpec,
    /// It must already exist and is not managed by the stack.
    pub external: bool,
}

/// A secret or config.
#[derive(Clone, PartialEq, Eq)]
pub struct DesiredFile {
    /// Where it is defined.
    pub at: SourceLocation,
    /// Its name in the cluster.
    pub name: String,
    /// Its labels.
    pub labels: BTreeMap<String, String>,
    /// It is a template, rendered for each task.
    pub template: bool,
    /// Its content; `None` if it is external.
    pub content: Option<Vec<u8>>,
}

impl std::fmt::Debug for DesiredFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Never print the content: it may be a secret.
        let bytes = self.content.as_ref().map(Vec::len);
        f.debug_struct("DesiredFile")
            .field("at", &self.at)
            .field("name", &self.name)
            .field("labels", &self.labels)
            .field("bytes", &bytes)
            .finish()
    }
}

/// A service.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DesiredService {
    /// Where it is defined.
    pub at: SourceLocation,
    /// Where its keys are defined.
    pub keys: ServiceKeys,
    /// Its spec without networks, secrets and configs, which are in the fields below.
    pub spec: ServiceSpec,
    /// The cluster names of its networks, each with the service's aliases.
    pub networks: Vec<(String, Vec<String>)>,
    /// Secrets by their name in the cluster.
    pub secrets: Vec<FileUse<String>>,
    /// Configs by their name in the cluster.
    pub configs: Vec<FileUse<String>>,
    /// Its dependencies.
    pub after: Vec<Dependency>,
}

/// A service that must be ready before another one is deployed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Dependency {
    /// Name of the service in the cluster.
    pub service: String,
    /// The condition to wait for.
    pub condition: Condition,
    /// Otherwise the dependent is deployed even if this service fails.
    pub is_required: bool,
}

/// When a dependency counts as ready.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// Its tasks have been started.
    Started,
    /// Its tasks are running, and healthy if they have a health check.
    Healthy,
    /// It is a job that has succeeded.
    Completed,
}

/// The names of the secrets that the routes of a service use.
pub(super) fn route_secrets(spec: &ServiceSpec) -> Vec<String> {
    let routes = spec.options().routing.routes.iter();
    routes.flat_map(Route::secrets).cloned().collect()
}

/// Where the keys of a service are written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ServiceKeys {
    pub(super) service: String,
    pub(super) locations: BTreeMap<&'static str, SourceLocation>,
}

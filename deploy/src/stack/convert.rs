//! Converts a normalized project to cluster specs: names get the stack prefix, and objects the stack label. Names and
//! defaults are those of `docker stack deploy`. Pure.

mod build;
mod container;
mod deploy;
mod fields;
mod isolation;
mod mounts;
mod options;
mod security;
mod service;
mod shared;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use super::compose::{Project, ProjectEnv};
use super::desired::DesiredStack;
use super::location::{ComposeError, SourceLocation};
pub use build::{BuildContext, Preview, ServiceBuild, load_builds, load_preview};
use fields::Fields;
use skep_proto::file::FileKind;
use skep_proto::validate;

/// The cluster names of a stack's objects, and the reader of the files that they name.
pub(in crate::stack) struct Names<'a> {
    stack: &'a str,
    read: &'a dyn Fn(&Path) -> std::io::Result<Vec<u8>>,
    networks: BTreeMap<String, String>,
    volumes: BTreeMap<String, shared::VolumeDefinition>,
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,
}

impl Names<'_> {
    /// Returns `STACK_NAME`.
    fn prefixed(&self, name: &str) -> String {
        format!("{}_{name}", self.stack)
    }
}

/// Returns the specs that `project` needs as the stack `stack`.
///
/// # Errors
/// Fails with the first invalid value and its location, or if the stack name is invalid.
pub fn convert(
    stack: &str,
    project: &Project,
    around: &ProjectEnv<'_>,
) -> Result<DesiredStack, ComposeError> {
    validate::name("STACK", stack).map_err(|error| {
        ComposeError::new(&SourceLocation::whole("the stack's name"), error.reason)
    })?;
    let warnings = RefCell::default();
    let root = Fields::new(&project.root, "", &warnings)?;
    let mut names = Names {
        stack,
        read: around.read,
        networks: BTreeMap::new(),
        volumes: BTreeMap::new(),
        secrets: BTreeMap::new(),
        configs: BTreeMap::new(),
    };
    let mut networks = Vec::new();
    for (key, fields) in root.named("networks")? {
        let network = shared::network(key, &fields, &names)?;
        names
            .networks
            .insert(key.to_owned(), network.spec.name.clone());
        networks.push(network);
    }
    for (key, fields) in root.named("volumes")? {
        let volume = shared::volume(key, &fields, &names)?;
        names.volumes.insert(key.to_owned(), volume);
    }
    let read = |file: &str| (around.read)(Path::new(file));
    let (mut secrets, mut configs) = (Vec::new(), Vec::new());
    for (key, fields) in root.named("secrets")? {
        let secret = shared::secret_or_config(
            FileKind::Secret,
            key,
            &fields,
            &names,
            &project.contents,
            &read,
        )?;
        names.secrets.insert(key.to_owned(), secret.name.clone());
        secrets.push(secret);
    }
    for (key, fields) in root.named("configs")? {
        let config = shared::secret_or_config(
            FileKind::Config,
            key,
            &fields,
            &names,
            &project.contents,
            &read,
        )?;
        names.configs.insert(key.to_owned(), config.name.clone());
        configs.push(config);
    }
    let services = service::all(&root, &names)?;
    Ok(DesiredStack {
        stack: stack.to_owned(),
        networks,
        secrets,
        configs,
        services,
        warnings: warnings.take(),
        blanks: project.blanks.clone(),
        uses_name: project.uses_name,
    })
}

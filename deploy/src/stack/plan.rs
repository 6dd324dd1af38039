//! Compares a stack's desired state with the cluster's current state. Pure.
//!
//! A service that is up to date is left alone, so deploying the same files again writes nothing.

mod handover;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use skep_proto::file::{File, FileId, FileKind, FileSpec};
use skep_proto::ids::{NetworkId, ServiceId};
use skep_proto::image::ImageRef;
use skep_proto::network::{Network, NetworkSpec, Predefined};
use skep_proto::option::IMAGE_PORT_LABEL;
use skep_proto::spec::{FileUse, NetworkUse, PLATFORM_LABEL, Platform, ServiceSpec};
use skep_proto::time::WallTime;

use super::blanks;
use super::desired::{
    DesiredFile, DesiredNetwork, DesiredService, DesiredStack, NAMESPACE, route_secrets,
};
use super::location::ComposeError;

/// The objects that exist in a cluster.
#[derive(Clone, Debug, Default)]
pub struct ExistingObjects {
    /// All networks.
    pub networks: Vec<Network>,
    /// All secrets and configs.
    pub files: Vec<File>,
    /// All services that are not being removed.
    pub services: Vec<ExistingService>,
}

impl ExistingObjects {
    /// Builds the view of a caller who may read only these services of a stack and their networks. Secrets and configs
    /// that they use are assumed to belong to the stack.
    pub fn of_services(
        stack: &str,
        services: Vec<ExistingService>,
        networks: Vec<Network>,
    ) -> Self {
        let mut files = BTreeMap::new();
        for there in &services {
            let container = &there.spec.task.container;
            let secrets = container
                .secrets
                .iter()
                .map(|secret| (FileId::Secret(secret.id), &secret.name));
            let configs = container
                .configs
                .iter()
                .map(|config| (FileId::Config(config.id), &config.name));
            files.extend(secrets.chain(configs));
        }
        let routes = services
            .iter()
            .flat_map(|service| route_secrets(&service.spec));
        let mut unlisted = BTreeSet::from_iter(routes);
        for (_, name) in files
            .iter()
            .filter(|file| file.0.kind() == FileKind::Secret)
        {
            unlisted.remove(*name);
        }
        // A route names its secrets without their ids.
        let ids = (0..).map(|number| FileId::new(FileKind::Secret, number));
        files.extend(ids.zip(&unlisted));
        let label = (NAMESPACE.to_owned(), stack.to_owned());
        let files = files.into_iter().map(|(id, name)| File {
            id,
            version: 0,
            created: WallTime::default(),
            updated: WallTime::default(),
            spec: FileSpec {
                name: name.clone(),
                labels: BTreeMap::from([label.clone()]),
                template: false,
            },
            revisions: Vec::new(),
        });
        Self {
            networks,
            files: files.collect(),
            services,
        }
    }
}

/// A service that exists in the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExistingService {
    /// Service id.
    pub id: ServiceId,
    /// Log index of its last change.
    pub version: u64,
    /// Revision number of its spec.
    pub revision: u64,
    /// Its most recent spec.
    pub spec: Arc<ServiceSpec>,
    /// Its tasks have not converged yet, or its update is waiting for a user's decision.
    pub unsettled: bool,
}

/// The changes to make, in this order.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Networks to create.
    pub networks: Vec<NetworkSpec>,
    /// The secrets and configs that are not external.
    pub files: Vec<FileStep>,
    /// Every service in the files, each after its dependencies.
    pub services: Vec<Step>,
    /// Services of the stack that are not in the files.
    pub left_over: Vec<ExistingService>,
    /// Network ids by name; new networks are added once they are created.
    known: BTreeMap<String, NetworkId>,
    /// Secret and config ids by kind and name; new ones are added likewise.
    known_files: BTreeMap<(FileKind, String), FileId>,
    /// The services that run once, by name.
    pub(super) migrations: BTreeSet<String>,
}

/// The planned change to a secret or config.
#[derive(Clone, Debug)]
pub struct FileStep {
    /// Secret or config.
    pub kind: FileKind,
    /// The desired state.
    pub wanted: DesiredFile,
    /// Whether it exists.
    pub present: bool,
    /// Whether it is up to date. Only managers know a secret's content, so the caller asks them and sets this.
    pub same: bool,
    /// The names of the services that use it, if it is rotated.
    pub users: Vec<String>,
}

/// The planned change to a service.
#[derive(Clone, Debug)]
pub struct Step {
    /// The desired state.
    pub wanted: DesiredService,
    /// The existing service, if any.
    pub present: Option<ExistingService>,
    /// Whether it matches its files.
    pub same: bool,
    /// What the leader would change. Only the leader knows images, contents and past runs, so the caller asks it and sets this.
    pub effect: Option<Effect>,
}

/// How a deploy changes a service.
#[derive(Clone, Debug)]
pub struct Effect {
    /// Its resolved image.
    pub image: ImageRef,
    /// The platforms of that image.
    pub platforms: Vec<Platform>,
    /// It only gets new contents of secrets and configs.
    pub is_only_rotated: bool,
    /// It is a migration that runs although its tasks would not change.
    pub runs_again: bool,
}

/// Returns the changes that take the cluster from `present` to `desired`.
///
/// # Errors
/// Fails if a service is invalid, an external object is missing, or a name is taken by a conflicting object.
pub fn plan(desired: &DesiredStack, present: &ExistingObjects) -> Result<Plan, ComposeError> {
    let by_name: BTreeMap<&str, &Network> = present
        .networks
        .iter()
        .map(|network| (network.spec.name.as_str(), network))
        .collect();
    let mut plan = Plan {
        networks: Vec::new(),
        files: Vec::new(),
        services: Vec::new(),
        left_over: Vec::new(),
        known: Predefined::ALL
            .map(|network| (network.name().to_owned(), network.id()))
            .into(),
        known_files: BTreeMap::new(),
        migrations: desired.migrations(),
    };
    for network in &desired.networks {
        match by_name.get(network.spec.name.as_str()) {
            Some(there) => {
                fits(network, there)?;
                plan.known.insert(network.spec.name.clone(), there.id);
            }
            None if network.external && plan.known.contains_key(&network.spec.name) => {}
            None if network.external => return Err(missing_network(network)),
            None => plan.networks.push(network.spec.clone()),
        }
    }
    for (kind, all) in [
        (FileKind::Secret, &desired.secrets),
        (FileKind::Config, &desired.configs),
    ] {
        for file in all {
            plan.look_at_file(desired, kind, file, present)?;
        }
    }
    let mut named = BTreeSet::new();
    for service in &desired.services {
        named.insert(service.spec.name.as_str());
        let there = present
            .services
            .iter()
            .find(|there| there.spec.name == service.spec.name);
        if let Some(there) = there {
            belongs(desired, service, there)?;
            blanks::check_service(&desired.blanks, &there.spec, &service.spec)?;
            blanks::check_named_data(desired, service, &there.spec)?;
        }
        let same = there.is_some_and(|there| {
            plan.bind(service, Some(there))
                .is_some_and(|spec| spec == *there.spec)
        });
        if !same {
            service.validate(there.map(|there| &*there.spec))?;
        }
        plan.services.push(Step {
            wanted: service.clone(),
            present: there.cloned(),
            same,
            effect: None,
        });
    }
    plan.services = handover::ordered(plan.services);
    let ours = present.services.iter().filter(|there| {
        there.spec.labels.get(NAMESPACE) == Some(&desired.stack)
            && !named.contains(there.spec.name.as_str())
    });
    plan.left_over = ours.cloned().collect();
    Ok(plan)
}

impl Plan {
    /// Records the id of a newly created network.
    pub fn record_network(&mut self, name: &str, id: NetworkId) {
        self.known.insert(name.to_owned(), id);
    }

    /// Records the id of an existing or newly created secret or config.
    pub fn record_file(&mut self, name: &str, id: FileId) {
        self.known_files.insert((id.kind(), name.to_owned()), id);
    }

    /// Returns the id of a secret or config that exists.
    pub(super) fn file_id(&self, kind: FileKind, name: &str) -> Option<FileId> {
        self.known_files.get(&(kind, name.to_owned())).copied()
    }

    fn look_at_file(
        &mut self,
        desired: &DesiredStack,
        kind: FileKind,
        file: &DesiredFile,
        present: &ExistingObjects,
    ) -> Result<(), ComposeError> {
        let name = &file.name;
        let mut there = present.files.iter();
        let there = there.find(|file| file.id.kind() == kind && file.spec.name == *name);
        if let Some(there) = there {
            self.record_file(name, there.id);
        }
        match (there, &file.content) {
            (Some(_), None) => Ok(()),
            (None, None) => Err(ComposeError::new(
                &file.at,
                format!(
                    "{kind} \"{name}\" is external and does not exist; create it with: skep {kind} create {name} FILE"
                ),
            )),
            (Some(there), Some(_)) if there.spec.labels.get(NAMESPACE) != Some(&desired.stack) => {
                let whose = match there.spec.labels.get(NAMESPACE) {
                    Some(owner) => format!("belongs to stack \"{owner}\""),
                    None => "belongs to no stack".to_owned(),
                };
                Err(ComposeError::new(
                    &file.at,
                    format!(
                        "a {kind} named \"{name}\" already exists and {whose}; set external: true to use it, or \
                         choose another name"
                    ),
                ))
            }
            (Some(there), Some(_))
                if there.spec.template != file.template && !there.revisions.is_empty() =>
            {
                let (is, way) = match there.spec.template {
                    true => ("a template", "set template_driver: golang"),
                    false => ("not a template", "remove template_driver"),
                };
                Err(ComposeError::new(
                    &file.at,
                    format!(
                        "{kind} \"{name}\" already exists and is {is}, which cannot be changed; {way}, or give it \
                         another name"
                    ),
                ))
            }
            (there, Some(_)) => {
                self.files.push(FileStep {
                    kind,
                    wanted: file.clone(),
                    present: there.is_some(),
                    same: false,
                    users: Vec::new(),
                });
                Ok(())
            }
        }
    }

    /// Resolves a secret or config reference to its id, keeping the revision pinned in `old`.
    fn used<I>(
        &self,
        kind: FileKind,
        wanted: &FileUse<String>,
        old: &[FileUse<I>],
        own: fn(FileId) -> Option<I>,
    ) -> Option<FileUse<I>>
    where
        I: Copy + PartialEq,
    {
        let id = own(self.file_id(kind, &wanted.id)?)?;
        let before = old.iter().find(|file| file.id == id);
        Some(FileUse {
            id,
            name: wanted.name.clone(),
            target: wanted.target.clone(),
            uid: wanted.uid,
            gid: wanted.gid,
            mode: wanted.mode,
            revision: before.and_then(|file| file.revision),
        })
    }

    /// Returns a service's spec with the ids of its networks, secrets and configs, or `None` while one of them does not
    /// exist.
    ///
    /// Values that a manager added to the current spec are kept unless the files override them: the digest of an image
    /// whose name is unchanged, its port, the platforms, and the force-update counter.
    pub fn bind(
        &self,
        wanted: &DesiredService,
        present: Option<&ExistingService>,
    ) -> Option<ServiceSpec> {
        let mut spec = wanted.spec.clone();
        for (name, aliases) in &wanted.networks {
            spec.task.networks.push(NetworkUse {
                network: *self.known.get(name)?,
                aliases: aliases.clone(),
            });
        }
        let old = present.map(|there| &there.spec.task.container);
        let (secrets, configs) = old.map_or((&[][..], &[][..]), |old| (&old.secrets, &old.configs));
        let container = &mut spec.task.container;
        for used in &wanted.secrets {
            let own = |id| match id {
                FileId::Secret(id) => Some(id),
                FileId::Config(_) => None,
            };
            container
                .secrets
                .push(self.used(FileKind::Secret, used, secrets, own)?);
        }
        for used in &wanted.configs {
            let own = |id| match id {
                FileId::Config(id) => Some(id),
                FileId::Secret(_) => None,
            };
            container
                .configs
                .push(self.used(FileKind::Config, used, configs, own)?);
        }
        let image = &mut container.image;
        image.name = tagged(&image.name, image.digest.is_some());
        if let Some(there) = present {
            let old = &there.spec.task;
            let image = &mut spec.task.container.image;
            let unpinned = image.digest.is_none() || image.digest == old.container.image.digest;
            if unpinned && image.name == old.container.image.name {
                image.digest = old.container.image.digest;
            }
            // If the image changed, the manager that resolves it replaces the platforms.
            if spec.task.platforms.is_empty() && !there.spec.labels.contains_key(PLATFORM_LABEL) {
                spec.task.platforms.clone_from(&old.platforms);
            }
            spec.task.force = old.force;
            if let Some(port) = there.spec.labels.get(IMAGE_PORT_LABEL)
                && spec.options().routing.needs_image_port
            {
                spec.labels
                    .insert(IMAGE_PORT_LABEL.to_owned(), port.clone());
            }
            spec.lost_after = spec.lost_after.or(there.spec.lost_after);
            spec.echoes.clone_from(&there.spec.echoes);
        }
        spec.lost_after = spec.lost_after.filter(|time| !time.is_zero());
        spec.keep_autoscaled_count(present.map(|there| &*there.spec));
        spec.keep_backups(present.map(|there| &*there.spec));
        Some(self.as_migration(spec, present.map(|there| &*there.spec)))
    }

    /// Makes a migration run once. One that an earlier release has deployed keeps its spec until it has to run anyway.
    fn as_migration(&self, spec: ServiceSpec, old: Option<&ServiceSpec>) -> ServiceSpec {
        if !self.migrations.contains(&spec.name) {
            return spec;
        }
        if old.is_some_and(|old| !old.runs_once() && old.same_tasks(&spec)) {
            return spec;
        }
        spec.to_run_once()
    }

    /// Describes one object that the plan creates, such as `service "web"`, or returns `None` if it only updates
    /// existing objects.
    pub fn first_creation(&self) -> Option<String> {
        let network = self.networks.first();
        let file = self.files.iter().find(|step| !step.present);
        let service = self.services.iter().find(|step| step.present.is_none());
        let network = network.map(|network| format!("network \"{}\"", network.name));
        let file = file.map(|step| format!("{} \"{}\"", step.kind, step.wanted.name));
        let service = service.map(|step| format!("service \"{}\"", step.wanted.spec.name));
        service.or(network).or(file)
    }

    /// Returns whether there is nothing to create or change.
    pub fn is_empty(&self) -> bool {
        self.networks.is_empty()
            && self.files.iter().all(|step| step.same)
            && self
                .services
                .iter()
                .all(|step| step.same && step.effect.is_none())
    }
}

/// Appends `:latest` to a name with neither tag nor digest, as a manager does.
fn tagged(name: &str, pinned: bool) -> String {
    let last = name.rsplit('/').next().unwrap_or(name);
    if last.contains(':') || pinned {
        name.to_owned()
    } else {
        format!("{name}:latest")
    }
}

fn missing_network(network: &DesiredNetwork) -> ComposeError {
    let name = &network.spec.name;
    let text = format!(
        "network \"{name}\" is external and does not exist; create it with: skep network create {name}"
    );
    ComposeError::new(&network.at, text)
}

/// Checks that an existing network matches the files, since networks cannot be changed.
fn fits(wanted: &DesiredNetwork, there: &Network) -> Result<(), ComposeError> {
    let name = &wanted.spec.name;
    if there.spec.ingress {
        let text = format!("network \"{name}\" is the ingress network; use ports instead");
        return Err(ComposeError::new(&wanted.at, text));
    }
    if wanted.external {
        return Ok(());
    }
    let (new, old) = (&wanted.spec, &there.spec);
    let differs = if new.internal != old.internal {
        "internal"
    } else if new.attachable != old.attachable {
        "attachable"
    } else if new.subnet.is_some_and(|subnet| subnet != there.subnet) {
        "the subnet"
    } else if new.gateway.is_some_and(|gateway| gateway != there.gateway) {
        "the gateway"
    } else if new.ip_range.is_some() && old.ip_range.is_some() && new.ip_range != old.ip_range {
        "the IP range"
    } else if new.mtu != old.mtu {
        "the mtu"
    } else if new.encrypted != old.encrypted {
        "encryption"
    } else {
        return Ok(());
    };
    Err(ComposeError::new(
        &wanted.at,
        format!(
            "network \"{name}\" already exists and {differs} differs; a network cannot be changed: remove the \
             services that use it, then run: skep network rm {name}"
        ),
    ))
}

fn belongs(
    desired: &DesiredStack,
    service: &DesiredService,
    there: &ExistingService,
) -> Result<(), ComposeError> {
    let owner = there.spec.labels.get(NAMESPACE);
    if owner == Some(&desired.stack) {
        return Ok(());
    }
    let whose = match owner {
        Some(owner) => format!("belongs to stack \"{owner}\""),
        None => "belongs to no stack".to_owned(),
    };
    Err(ComposeError::new(
        &service.at,
        format!(
            "a service named \"{0}\" already exists and {whose}; remove it with: skep service rm {0}, or choose \
             another name for the stack",
            service.spec.name
        ),
    ))
}

//! Confines a stack token to its stacks.
//!
//! The handlers ask here, with the state that they act on, so the rules are the same for skep's clients and Docker's. An
//! object belongs to the stack in its label. Volumes and images have no such label, and belong to a stack by their name.

mod builds;
mod names;
mod planned;
mod reach;
mod spec;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;

use skep_proto::file::{File, FileKind};
use skep_proto::glob;
use skep_proto::image::{Digest, ImageRef};
use skep_proto::limits::REFERENCE;
use skep_proto::network::{Network, NetworkSpec};
use skep_proto::service::Service;
use skep_proto::spec::{STACK_LABEL, ServiceSpec};
use skep_proto::task::Task;
use skep_proto::token::TokenRole;
use tonic::Status;
use tonic::metadata::MetadataMap;

use crate::actor;
use crate::problems::kind::NO_QUORUM;
use crate::rpc::{limits, resolve};
use crate::state::stacks::{Grant, stack_of};
use crate::state::{Problem, State};
pub use builds::BuildAccess;
pub(crate) use planned::PlannedUses;
pub(crate) use reach::validate_grant;
use reach::{Kind, Reach};

type Labels = BTreeMap<String, String>;

/// The entries of `--allow` that a token would need.
#[derive(Default)]
#[must_use]
pub(crate) struct Lacking(BTreeSet<Reach>);

/// What the caller of a request may see and change. Only a stack token is limited here.
#[derive(Clone, Copy)]
pub(crate) struct Access<'a> {
    state: &'a State,
    token: &'a str,
    grant: Option<&'a Grant>,
}

impl<'a> Access<'a> {
    pub fn of(state: &'a State, actor: &str) -> Result<Self, Status> {
        let Some(name) = actor::token_name(actor) else {
            return Ok(Self {
                state,
                token: "",
                grant: None,
            });
        };
        let revoked = || Status::unauthenticated(format!("token \"{name}\" was revoked"));
        let token = &state.token_named(name).ok_or_else(revoked)?.token;
        Ok(Self {
            state,
            token: &token.spec.name,
            grant: state.grant(token.id).map(Arc::as_ref),
        })
    }

    /// For a handler that the leader runs, in the task of its call.
    pub fn current(state: &'a State) -> Result<Self, Status> {
        Self::of(state, &actor::current_actor())
    }

    /// For a handler that any manager may run.
    pub fn of_call(state: &'a State, metadata: &MetadataMap) -> Result<Self, Status> {
        let actor = metadata
            .get(actor::HEADER)
            .and_then(|value| value.to_str().ok());
        Self::of(state, actor.unwrap_or_default())
    }

    pub fn is_limited(&self) -> bool {
        self.grant.is_some()
    }

    /// Whether it is a deploy token, which `remote::scope` confines to some services.
    pub fn is_for_services(&self) -> bool {
        let stored = self.state.token_named(self.token);
        !self.is_limited()
            && stored.is_some_and(|stored| matches!(stored.token.spec.role, TokenRole::Deploy(_)))
    }

    pub fn covers(&self, stack: &str) -> bool {
        self.grant.is_none_or(|grant| {
            grant
                .stacks
                .iter()
                .any(|pattern| glob::matches(pattern, stack))
        })
    }

    /// Whether it may change the network, secret or config with these labels.
    pub fn owns(&self, labels: &Labels) -> bool {
        !self.is_limited()
            || labels
                .get(STACK_LABEL)
                .is_some_and(|stack| self.covers(stack))
    }

    pub fn sees(&self, service: &Service) -> bool {
        !self.is_limited() || stack_of(&service.spec).is_some_and(|stack| self.covers(stack))
    }

    /// Without a quorum no service can be changed, so that is each stack's problem too.
    pub fn sees_problem(&self, problem: &Problem) -> bool {
        let key = &problem.key;
        let service = || self.state.service(key.object_id.parse().ok()?);
        !self.is_limited()
            || key.name == NO_QUORUM.name
            || key.object_type == "service" && service().is_some_and(|service| self.sees(service))
    }

    pub fn sees_task(&self, task: &Task) -> bool {
        !self.is_limited()
            || self
                .state
                .service(task.service)
                .is_some_and(|service| self.sees(service))
    }

    /// It also sees the shared objects that it may use.
    pub fn sees_network(&self, network: &Network) -> bool {
        self.owns(&network.spec.labels)
            || self.allows(&Reach::new(Kind::Network, &network.spec.name))
            || self
                .state
                .services_on(network.id)
                .any(|service| self.sees(service))
    }

    pub fn sees_file(&self, file: &File) -> bool {
        let is_routed = |service: &Arc<Service>| {
            let routes = self.state.labelled_routes(&service.spec);
            routes
                .iter()
                .any(|route| route.secrets().any(|name| *name == file.spec.name))
        };
        self.owns_file(file)
            || self.allows(&Reach::new(file.id.kind().into(), &file.spec.name))
            || self
                .state
                .users_of_file(file.id)
                .any(|service| self.sees(service))
            || file.id.kind() == FileKind::Secret && self.own_services().any(is_routed)
    }

    pub fn service(&self, reference: &str) -> Result<Arc<Service>, Status> {
        let found = resolve::service(self.state, reference);
        self.visible("service", reference, found, |service| self.sees(service))
    }

    pub fn task(&self, reference: &str) -> Result<Arc<Task>, Status> {
        let found = resolve::task(self.state, reference);
        self.visible("task", reference, found, |task| self.sees_task(task))
    }

    pub fn network(&self, reference: &str) -> Result<Arc<Network>, Status> {
        let found = resolve::network(self.state, reference);
        self.visible("network", reference, found, |network| {
            self.sees_network(network)
        })
    }

    pub fn file(&self, kind: FileKind, reference: &str) -> Result<Arc<File>, Status> {
        let word = kind.to_string();
        let mut found = resolve::file(self.state, kind, reference);
        if self.is_limited() {
            // The usual error suggests the names of other stacks.
            found =
                found.map_err(|_| Status::not_found(format!("there is no {word} \"{reference}\"")));
        }
        self.visible(&word, reference, found, |file| self.sees_file(file))
    }

    /// Outside its stacks, the error does not reveal whether a name exists.
    fn visible<T>(
        &self,
        kind: &str,
        reference: &str,
        found: Result<Arc<T>, Status>,
        sees: impl Fn(&T) -> bool,
    ) -> Result<Arc<T>, Status> {
        if !self.is_limited() {
            return found;
        }
        limits::check(REFERENCE, "reference", reference.len())?;
        // A client that follows its own object by ID has to learn of the removal.
        let is_id = reference.parse::<skep_proto::ids::ServiceId>().is_ok();
        match found {
            Ok(object) if sees(&object) => Ok(object),
            Err(status) if is_id || self.owns_name(reference) => Err(status),
            _ => Err(self.outside(format_args!("{kind} \"{reference}\""))),
        }
    }

    pub fn check_stack(&self, stack: &str) -> Result<(), Status> {
        self.require(self.covers(stack), format_args!("stack \"{stack}\""))
    }

    pub fn check_service(&self, service: &Service) -> Result<(), Status> {
        self.require(self.sees(service), "that service")
    }

    /// Checks that it may list and remove the copies of a volume.
    pub fn check_volume(&self, name: &str) -> Result<(), Status> {
        self.require(self.owns_copies(name), format_args!("volume \"{name}\""))
    }

    /// Checks that it may change or remove a network, secret or config.
    pub fn check_owner(&self, name: &str, labels: &Labels) -> Result<(), Status> {
        self.require(self.owns(labels), format_args!("changes to \"{name}\""))
    }

    /// Checks the name and the labels of a new object.
    pub fn check_new(&self, name: &str, labels: &Labels) -> Result<(), Status> {
        if !self.is_limited() {
            return Ok(());
        }
        let Some(stack) = labels.get(STACK_LABEL) else {
            return Err(self.outside(format_args!(
                "\"{name}\", which lacks the label {STACK_LABEL}"
            )));
        };
        self.check_stack(stack)?;
        self.require(
            name.starts_with(&format!("{stack}_")) && self.owns_name(name),
            format_args!("the name \"{name}\"; use one that starts with {stack}_, and not with the name of another stack"),
        )
    }

    pub fn check_network(&self, spec: &NetworkSpec) -> Result<(), Status> {
        self.check_reach(self.network_reach(spec)?)
    }

    /// Fails if no entry of `--allow` could permit a new network.
    fn network_reach(&self, spec: &NetworkSpec) -> Result<Option<Reach>, Status> {
        // Without `..`, so that a new field needs a decision.
        let NetworkSpec {
            name,
            labels,
            ingress,
            subnet,
            gateway,
            ip_range,
            internal: _,
            attachable: _,
            mtu: _,
            encrypted: _,
        } = spec;
        self.check_new(name, labels)?;
        self.require(!(self.is_limited() && *ingress), "the ingress network")?;

        let has_addresses = subnet.is_some() || gateway.is_some() || ip_range.is_some();
        Ok(has_addresses.then(|| Reach::new(Kind::Setting, "subnet")))
    }

    /// Returns what it lacks for the new networks and the other uses of a deploy. [`Self::check_specs`] refuses that.
    pub fn lacking_beside_specs<'s>(
        &self,
        networks: impl IntoIterator<Item = &'s NetworkSpec>,
        uses: &PlannedUses,
    ) -> Result<Lacking, Status> {
        let mut wanted = BTreeSet::new();
        if self.is_limited() {
            for spec in networks {
                wanted.extend(self.network_reach(spec)?);
            }
            wanted.append(&mut uses.reach(self)?);
        }
        wanted.retain(|reach| !self.allows(reach));
        Ok(Lacking(wanted))
    }

    /// Checks a spec that is new or replaces that of `old`.
    pub fn check_spec(&self, spec: &ServiceSpec, old: Option<&Service>) -> Result<(), Status> {
        self.check_specs([(spec, old)], Lacking::default())
    }

    /// Checks the specs of a deploy, each with its old service. One refusal names all that the token lacks.
    pub fn check_specs<'s>(
        &self,
        specs: impl IntoIterator<Item = (&'s ServiceSpec, Option<&'s Service>)>,
        Lacking(mut lacking): Lacking,
    ) -> Result<(), Status> {
        for (spec, old) in specs.into_iter().take_while(|_| self.is_limited()) {
            lacking.append(&mut self.lacking_for(spec, old)?);
        }
        reach::refusal(self.token, &lacking)
    }

    /// What a service of its stack has already was put there by someone who had the right.
    fn lacking_for(
        &self,
        spec: &ServiceSpec,
        old: Option<&Service>,
    ) -> Result<BTreeSet<Reach>, Status> {
        let stack = stack_of(spec);
        match old {
            None => self.check_new(&spec.name, &spec.labels)?,
            Some(old) => {
                self.check_service(old)?;
                self.require(
                    stack == stack_of(&old.spec),
                    "moving a service to another stack",
                )?;
            }
        }

        let mut wanted = self.reach_of(spec);
        wanted.retain(|reach| !self.allows(reach));

        // A rollback returns to a promoted image that its source may no longer run.
        let image = &spec.task.container.image;
        let had_image = |old| names::images_of(old).any(|known| known == image);
        if image.digest.is_some()
            && old.is_some_and(had_image)
            && let Some(reach) = self.image_reach(image)
        {
            wanted.remove(&reach);
        }
        for service in self
            .own_services()
            .filter(|service| stack_of(&service.spec) == stack)
        {
            if !wanted.is_empty() {
                wanted = &wanted - &self.reach_of(&service.spec);
            }
        }
        Ok(wanted)
    }

    /// Checks that it may read the history of a stack, and run its images.
    pub fn check_releases(&self, stack: &str) -> Result<(), Status> {
        self.check_reach((!self.covers(stack)).then(|| Reach::new(Kind::Releases, stack)))
    }

    /// Checks that it may restore the backups with this service's name. Even those of its own service need an entry, because
    /// another stack or cluster may have had that name.
    pub fn check_backups(&self, service: &str) -> Result<(), Status> {
        self.check_reach(Some(Reach::new(Kind::Backups, service)))
    }

    /// Checks that it may run an image, or build on it.
    pub fn check_image(&self, image: &ImageRef) -> Result<(), Status> {
        if !self.is_limited() {
            return Ok(());
        }
        self.check_reach(self.new_image_reach(image))
    }

    /// An image that one of its services runs needs no entry.
    fn new_image_reach(&self, image: &ImageRef) -> Option<Reach> {
        let is_in_use = |reach: &Reach| {
            let mut images = self
                .own_services()
                .map(|service| &service.spec.task.container.image);
            images.any(|image| self.image_reach(image).as_ref() == Some(reach))
        };
        self.image_reach(image).filter(|reach| !is_in_use(reach))
    }

    /// Checks that an image has a name that it may build.
    pub fn check_digest(&self, digest: Digest) -> Result<(), Status> {
        let mut names = self.state.images().filter(|image| image.digest == digest);
        let is_own = !self.is_limited()
            || names.any(|image| self.check_reach(self.build_reach(&image.name)).is_ok());
        self.require(is_own, "that image")
    }

    /// Only for a stack token.
    fn own_services(&self) -> impl Iterator<Item = &'a Arc<Service>> {
        let state = self.state;
        let patterns = self.grant.into_iter().flat_map(|grant| &grant.stacks);
        patterns.flat_map(move |pattern| state.services_in_stacks(pattern))
    }

    fn other_services(&self) -> impl Iterator<Item = &'a Arc<Service>> {
        self.state.services().filter(|service| !self.sees(service))
    }

    fn allows(&self, reach: &Reach) -> bool {
        self.grant.is_none_or(|grant| reach.is_allowed_by(grant))
    }

    fn check_reach(&self, reach: Option<Reach>) -> Result<(), Status> {
        let lacking = reach.filter(|reach| !self.allows(reach));
        reach::refusal(self.token, &BTreeSet::from_iter(lacking))
    }

    fn require(&self, is_allowed: bool, what: impl Display) -> Result<(), Status> {
        if is_allowed {
            Ok(())
        } else {
            Err(self.outside(what))
        }
    }

    fn outside(&self, what: impl Display) -> Status {
        let stacks = self
            .grant
            .map(|grant| grant.stacks.join(", "))
            .unwrap_or_default();
        Status::permission_denied(format!(
            "token \"{}\" is for stack {stacks} and not for {what}",
            self.token
        ))
    }
}

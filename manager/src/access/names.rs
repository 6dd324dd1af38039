//! Decides by its name whether a volume, an image or a DNS name belongs to a token's stacks. Pure.

use std::sync::Arc;

use skep_proto::file::{File, FileKind};
use skep_proto::glob;
use skep_proto::ids::ServiceId;
use skep_proto::image::{BUILT_IN, Digest, ImageRef, familiar};
use skep_proto::network::Network;
use skep_proto::service::Service;
use skep_proto::spec::{MountSource, STACK_IMAGE_LABEL, STACK_LABEL, ServiceSpec, VolumeUse};

use super::reach::{Kind, Reach};
use super::{Access, stack_of};
use crate::state::VolumeUser;
use crate::state::volumes::Binding;

/// Returns a familiar image name without its tag.
pub(super) fn repository(name: &str) -> &str {
    name.rsplit_once(':')
        .map_or(name, |(repository, _)| repository)
}

/// Returns the names that a volume can have as a pattern, in which `*` stands for a slot. Other templates stay.
fn volume_pattern(spec: &ServiceSpec, name: &str) -> String {
    name.replace(' ', "")
        .replace("{{.Service.Name}}", &spec.name)
        .replace("{{.Task.Slot}}", "*")
}

pub(super) fn images_of(service: &Service) -> impl Iterator<Item = &ImageRef> {
    let specs = service
        .history
        .iter()
        .map(|revision| &revision.spec)
        .chain([&service.spec]);
    specs.map(|spec| &spec.task.container.image)
}

impl Access<'_> {
    /// Whether a name is `STACK_*`. `shop_eu_data` is not of `shop` if there is a stack `shop_eu`.
    pub(super) fn owns_name(&self, name: &str) -> bool {
        let mut prefixes = name
            .rmatch_indices('_')
            .filter_map(|(end, _)| name.get(..end));
        let longest = prefixes.find(|stack| self.covers(stack) || self.is_stack(stack));
        longest.is_some_and(|stack| self.covers(stack))
    }

    /// Whether it may use a secret or config. One that an administrator has created has no stack label, and belongs to
    /// the stack in its name, unless something outside that stack uses it.
    pub(super) fn owns_file(&self, file: &File) -> bool {
        let name = file.spec.name.as_str();
        if !self.is_limited() || file.spec.labels.contains_key(STACK_LABEL) {
            return self.owns(&file.spec.labels);
        }
        self.owns_name(name)
            && self
                .state
                .users_of_file(file.id)
                .all(|user| self.sees(user))
            && !(file.id.kind() == FileKind::Secret && self.is_in_other_settings(name))
    }

    /// Whether the settings of the cluster, or the routes of another stack, name a secret.
    fn is_in_other_settings(&self, name: &str) -> bool {
        let state = self.state;
        let backups = state.backup_settings().into_iter();
        let others = state.routed().filter(|(service, _)| !self.sees(service));
        let mut routes = others.flat_map(|(_, routes)| routes.iter());
        backups
            .flat_map(|settings| settings.secrets())
            .any(|secret| secret == name)
            || state
                .route_settings()
                .secrets()
                .any(|secret| secret == name)
            || routes.any(|route| route.secrets().any(|secret| secret == name))
    }

    fn is_stack(&self, name: &str) -> bool {
        let mut granted = self.state.grants().flat_map(|(_, grant)| &grant.stacks);
        !self.state.releases(name).is_empty()
            || granted.any(|stack| stack == name)
            || self.state.stack_services(name).next().is_some()
    }

    pub(super) fn owns_volume(&self, spec: &ServiceSpec, name: &str) -> bool {
        let pattern = volume_pattern(spec, name);
        let is_mounted_by = |other: &ServiceSpec| {
            other.task.container.mounts.iter().any(|mount| {
                let MountSource::Volume(volume) = &mount.source else {
                    return false;
                };
                let theirs = volume_pattern(other, volume.name.as_deref().unwrap_or_default());
                glob::matches(&pattern, &theirs) || glob::matches(&theirs, &pattern)
            })
        };
        !pattern.contains("{{")
            && self.owns_name(&pattern)
            && !self.was_left_by_others(&pattern)
            && !self
                .other_services()
                .any(|other| is_mounted_by(&other.spec))
    }

    /// Whether a volume that exists is its own, and no service outside its stacks has used or may use it.
    pub fn owns_copies(&self, name: &str) -> bool {
        if !self.is_limited() {
            return true;
        }
        let Some(volume) = self.state.volume(name) else {
            return false;
        };
        let mounts = volume
            .mounts
            .iter()
            .map(|((user, _), mount)| (user, &mount.binding));
        let mut users = volume.users.iter().chain(mounts).peekable();
        let is_own = |(user, binding): (&VolumeUser, &Binding)| {
            let left = volume.left_by.get(&*user.service);
            self.has_had(&user.service, binding.service)
                || self.state.service(binding.service).is_none()
                    && left.is_some_and(|stack| self.covers(stack))
        };
        if volume.anonymous.is_some() {
            return users.peek().is_some() && users.all(is_own);
        }

        let is_mounted_by = |other: &Arc<Service>| {
            let mut mounts = other.spec.task.container.mounts.iter();
            mounts.any(|mount| match &mount.source {
                MountSource::Volume(VolumeUse {
                    name: Some(theirs), ..
                }) => glob::matches(&volume_pattern(&other.spec, theirs), name),
                _ => false,
            })
        };
        self.owns_name(name) && users.all(is_own) && !self.other_services().any(is_mounted_by)
    }

    /// Whether a service is in one of its stacks, or was in a release of one under this ID.
    fn has_had(&self, service: &str, id: ServiceId) -> bool {
        if let Some(service) = self.state.service(id) {
            return self.sees(service);
        }
        let stacks = service
            .rmatch_indices('_')
            .filter_map(|(end, _)| service.get(..end));
        let mut releases = stacks
            .filter(|stack| self.covers(stack))
            .flat_map(|stack| self.state.releases(stack));
        releases.any(|release| {
            release
                .services
                .get(service)
                .is_some_and(|version| version.id == id)
        })
    }

    /// Whether only services of other stacks have used a volume that matches `pattern`. A stack that Docker's client has
    /// deployed and removed leaves no history, only the names of those services.
    fn was_left_by_others(&self, pattern: &str) -> bool {
        let stem = pattern.split('*').next().unwrap_or(pattern);
        self.state
            .volumes_starting_with(stem.to_owned())
            .any(|(name, volume)| {
                let mut users = volume.users.iter();
                glob::matches(pattern, name)
                    && !volume.users.is_empty()
                    && !users.any(|(user, binding)| {
                        self.owned_user(name, &user.service, binding.service)
                    })
            })
    }

    /// The service `shop_eu_db` with the volume `shop_eu_data` counts as `shop`'s only if `shop` has had it under this ID.
    fn owned_user(&self, volume: &str, service: &str, id: ServiceId) -> bool {
        let mut stacks = service
            .rmatch_indices('_')
            .filter_map(|(end, _)| service.get(..end));
        let longest_shared = stacks.find(|stack| volume.starts_with(&format!("{stack}_")));
        self.has_had(service, id)
            || self.state.service(id).is_none()
                && longest_shared.is_none_or(|stack| self.covers(stack))
    }

    /// Whether an image is `STACK_*`, `localhost/STACK_*`, `localhost/STACK` or `localhost/STACK/*`. Any other name could
    /// take the place of a registry's image for the whole cluster.
    fn owns_image(&self, name: &str) -> bool {
        let repository = repository(name);
        match repository
            .strip_prefix("localhost/")
            .and_then(|path| path.split('/').next())
        {
            Some(first) => self.owns_name(&format!("{first}_")),
            None => !repository.contains('/') && self.owns_name(repository),
        }
    }

    pub(super) fn build_reach(&self, tag: &str) -> Option<Reach> {
        let name = familiar(tag);
        // A service whose file has a digest keeps that image, whatever the name stands for later.
        let follows_it = |other: &Arc<Service>| {
            let written = other.spec.labels.get(STACK_IMAGE_LABEL);
            familiar(&other.spec.task.container.image.name) == name
                && written.is_none_or(|written| !written.contains('@'))
        };
        let is_shared = self.other_services().any(follows_it);
        (is_shared || !self.owns_image(&name)).then(|| Reach::new(Kind::Build, name))
    }

    /// An image of a registry is free to use, unless a node may have it only through another service's login.
    pub(super) fn image_reach(&self, image: &ImageRef) -> Option<Reach> {
        let name = familiar(&image.name);
        let written = image
            .name
            .split_once('@')
            .and_then(|(_, digest)| digest.parse().ok());
        if let Some(digest) = image
            .digest
            .or(written)
            .filter(|digest| self.is_disguised(&name, *digest))
        {
            return Some(Reach::new(Kind::Image, digest.to_string()));
        }
        if name == BUILT_IN || self.owns_image(&name) || self.may_promote(image) {
            return None;
        }

        let wanted = repository(&name);
        let is_id = wanted == "sha256" || wanted.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_local = self
            .state
            .images()
            .any(|known| repository(&known.name) == wanted);
        let is_private = self.other_services().any(|other| {
            other.logins.of(&name).is_some()
                && images_of(other).any(|used| repository(&used.name) == wanted)
        });
        (is_id || is_local || is_private).then(|| Reach::new(Kind::Image, name))
    }

    /// Whether a stack whose releases it may read runs exactly this image.
    fn may_promote(&self, image: &ImageRef) -> bool {
        let is_readable = |other: &&Arc<Service>| {
            stack_of(&other.spec)
                .is_some_and(|stack| self.allows(&Reach::new(Kind::Releases, stack)))
        };
        let mut users = (self.state.services())
            .filter(|other| images_of(other).any(|known| known == image))
            .filter(is_readable);
        image.digest.is_some()
            && users.any(|other| self.state.spec_in_force(other).task.container.image == *image)
    }

    /// Whether the cluster knows a digest only under other repositories. A node finds an image by its digest alone.
    fn is_disguised(&self, name: &str, digest: Digest) -> bool {
        let named = self
            .state
            .images()
            .filter(|image| image.digest == digest)
            .map(|image| &image.name);
        let used = self.state.services().flat_map(|service| images_of(service));
        let used = used
            .filter(|image| image.digest == Some(digest))
            .map(|image| &image.name);

        let mut known = named.chain(used).peekable();
        known.peek().is_some() && !known.any(|known| repository(known) == repository(name))
    }

    /// Whether a DNS name on a shared network could take traffic that is meant for something else. Many stacks have a `web`
    /// there, which is harmless while each finds its own on its own network.
    pub(super) fn takes_name(&self, network: &Network, name: &str) -> bool {
        let depends_on_it = |other: &Service| {
            let mut named = other.spec.task.networks.iter().filter(|used| {
                used.aliases
                    .iter()
                    .any(|alias| alias.eq_ignore_ascii_case(name))
            });
            let stack = other.spec.labels.get(STACK_LABEL);
            let is_provider = stack.is_none() || stack == network.spec.labels.get(STACK_LABEL);
            (is_provider || named.clone().count() == 1)
                && named.any(|used| used.network == network.id)
        };
        let mut others = self
            .state
            .services_on(network.id)
            .filter(|other| !self.sees(other));
        name.contains(['.', '{'])
            || others
                .any(|other| other.spec.name.eq_ignore_ascii_case(name) || depends_on_it(other))
    }
}

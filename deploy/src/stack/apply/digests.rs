//! Remembers the digests that the tags of one deploy resolved to. A registry is then asked once for each tag, and all services
//! with that tag get the same image, even if it is pushed during the deploy.

use std::collections::BTreeMap;

use skep_client::Client;
use skep_proto::image::{Digest, familiar};
use skep_proto::spec::{PLATFORM_LABEL, PullPolicy, ServiceSpec};

use super::cluster;

/// The digests of one deploy.
#[derive(Default)]
pub(super) struct Digests {
    by_name: BTreeMap<String, Digest>,
    /// Nothing is remembered, because the caller may have to name each image by its tag.
    is_off: bool,
}

/// Returns the name that a manager would resolve for a spec, if there is one.
pub(super) fn unresolved_name(spec: &ServiceSpec) -> Option<String> {
    let container = &spec.task.container;
    let is_pinned = container.image.digest.is_some() || container.image.name.contains('@');
    let is_resolved = !is_pinned && container.pull != PullPolicy::Never;
    is_resolved.then(|| familiar(&container.image.name))
}

impl Digests {
    /// A deploy token, which can list nothing, may be limited to certain tags and is then refused a digest.
    pub(super) async fn for_caller(client: &Client) -> Self {
        Self {
            by_name: BTreeMap::new(),
            is_off: cluster::networks(client).await.is_err(),
        }
    }

    /// Gives a spec the digest of its tag, if that is known.
    pub(super) fn pin(&self, spec: &mut ServiceSpec) {
        if let Some(digest) = unresolved_name(spec).and_then(|name| self.by_name.get(&name)) {
            spec.task.container.image.digest = Some(*digest);
        }
    }

    /// Remembers the digest that a manager has chosen for the spec `sent`, if a registry gave it.
    pub(super) fn record(&mut self, sent: &ServiceSpec, resolved: &ServiceSpec) {
        // Only a registry tells the platforms. A manager would refuse the digest of an image that only a worker has named.
        let is_from_registry =
            !resolved.task.platforms.is_empty() && !resolved.labels.contains_key(PLATFORM_LABEL);
        let image = &resolved.task.container.image;

        if is_from_registry
            && !self.is_off
            && let Some(name) = unresolved_name(sent).filter(|name| *name == image.name)
            && let Some(digest) = image.digest
        {
            self.by_name.entry(name).or_insert(digest);
        }
    }
}

#[cfg(test)]
mod tests {
    use skep_proto::spec::{ContainerSpec, Platform, TaskSpec};

    use super::*;

    fn spec(image: &str) -> ServiceSpec {
        ServiceSpec::new("web", TaskSpec::new(ContainerSpec::new(image)))
    }

    #[test]
    fn only_a_digest_from_a_registry_is_reused() {
        let (sent, digest) = (spec("reg.lan/app"), Some(Digest([1; 32])));
        let mut resolved = spec("reg.lan/app:latest");
        resolved.task.container.image.digest = digest;
        let pinned = |digests: &Digests, image: &str| {
            let mut spec = spec(image);
            digests.pin(&mut spec);
            spec.task.container.image.digest
        };

        let mut digests = Digests::default();
        digests.record(&sent, &resolved);
        assert_eq!(pinned(&digests, "reg.lan/app"), None);

        resolved.task.platforms.push(Platform {
            os: "linux".to_owned(),
            arch: "amd64".to_owned(),
        });
        // The manager has not resolved a spec that came with its digest.
        digests.record(&resolved, &resolved);
        assert_eq!(pinned(&digests, "reg.lan/app"), None);

        digests.record(&sent, &resolved);
        assert_eq!(pinned(&digests, "reg.lan/app:latest"), digest);
        assert_eq!(pinned(&digests, "reg.lan/app:2"), None);
    }
}

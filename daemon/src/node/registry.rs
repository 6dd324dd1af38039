//! Registry access from this node: name resolution, pulls, pushes and logins.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use skep_image::registry::{
    DEFAULT_REGISTRY, LoggedIn, Pushed, Reference, Registries, RegistryError, Uploads,
};
use skep_image::{ImagePlatform, Progress, Store, StoredImage};
use skep_manager::api::{ImageResolver, ResolvedImage, Unresolved};
use skep_proto::error::with_causes;
use skep_proto::image::{BUILT_IN, Digest, Image, RegistryAuth, familiar};
use skep_worker::Worker;
use skep_worker::cluster_images::ClusterImages;

use super::state::Node;

/// How long a digest that a tag resolved to counts as present in its registry: the length of a usual deploy.
const CONFIRMED_FOR: Duration = Duration::from_secs(60);

/// Lets a manager query registries through the worker's registry client.
struct Resolver {
    registries: Registries,
    /// A deploy resolves a tag for its first service, and names the digest for the others. A tag is never taken from here.
    confirmed: Mutex<Vec<Confirmed>>,
}

/// A recent response of a registry.
struct Confirmed {
    /// `NAME:TAG@DIGEST`.
    image: String,
    auth: Option<RegistryAuth>,
    found: ResolvedImage,
    at: Instant,
}

impl Resolver {
    fn confirmed(&self, image: &str, auth: Option<&RegistryAuth>) -> Option<ResolvedImage> {
        let mut all = self.confirmed.lock();
        all.retain(|entry| entry.at.elapsed() < CONFIRMED_FOR);
        let is_same = |entry: &&Confirmed| entry.image == image && entry.auth.as_ref() == auth;
        all.iter().find(is_same).map(|entry| entry.found.clone())
    }
}

impl ImageResolver for Resolver {
    fn resolve<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<ResolvedImage, Unresolved>> {
        async move {
            if let Some(found) = self.confirmed(image, auth) {
                return Ok(found);
            }

            let reference = Reference::parse(image);
            let reference = reference.map_err(|error| Unresolved::Withheld(error.to_string()))?;
            let found = self.registries.resolve(&reference, auth).await;
            let found = found.map_err(|error| match &error {
                RegistryError::Busy { status: 429, .. } => {
                    Unresolved::RateLimited(error.to_string())
                }
                RegistryError::Unreachable { .. } if is_unavailable(&reference, auth, &error) => {
                    Unresolved::Silent(error.to_string())
                }
                _ if is_unavailable(&reference, auth, &error) => {
                    Unresolved::Nowhere(error.to_string())
                }
                _ => Unresolved::Withheld(error.to_string()),
            })?;
            let found = ResolvedImage {
                digest: found.digest,
                platforms: found.platforms,
            };

            if reference.digest.is_none() {
                self.confirmed.lock().push(Confirmed {
                    image: format!("{image}@{}", found.digest),
                    auth: auth.cloned(),
                    found: found.clone(),
                    at: Instant::now(),
                });
            }
            Ok(found)
        }
        .boxed()
    }

    fn exposed_ports<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<Vec<String>, Unresolved>> {
        async move {
            let reference = Reference::parse(image);
            let reference = reference.map_err(|error| Unresolved::Withheld(error.to_string()))?;
            let config = self.registries.configuration(&reference, auth).await;
            let config = config.map_err(|error| Unresolved::Withheld(error.to_string()))?;
            Ok(config.exposed_ports.into_keys().collect())
        }
        .boxed()
    }

    fn clear_cache(&self) {
        self.confirmed.lock().clear();
    }
}

/// Returns whether an error means that no reachable registry has the image. Docker Hub also denies anonymous access to
/// images that do not exist, and nothing under `library/` is private.
fn is_unavailable(image: &Reference, auth: Option<&RegistryAuth>, error: &RegistryError) -> bool {
    let in_library = image.registry == DEFAULT_REGISTRY && image.repository.starts_with("library/");
    match error {
        RegistryError::Unreachable { .. } | RegistryError::Absent { .. } => true,
        RegistryError::Refused { .. } => auth.is_none() && in_library,
        _ => false,
    }
}

/// What to pull.
pub struct Pull<'a> {
    /// The name, with an optional tag or digest.
    pub name: &'a str,
    /// The platform that the image must be available for.
    pub platform: Option<ImagePlatform>,
    /// The login for its registry.
    pub auth: Option<RegistryAuth>,
    /// Whether a name that was loaded or built on a manager comes before the registry, as it does for a service.
    pub prefer_cluster: bool,
    /// Whether the caller may only need an image that the node lacks, as `docker run` and a build do. Such a pull must not
    /// change what services get.
    pub may_be_implicit: bool,
}

/// The result of a pull.
pub struct PullOutcome {
    /// The image, with the name it was requested by.
    pub image: Image,
    /// The image was already on this node.
    pub present: bool,
}

impl Node {
    /// Returns the image resolver for this node's manager.
    pub(super) fn resolver(&self) -> Arc<dyn ImageResolver> {
        Arc::new(Resolver {
            registries: self.registries.clone(),
            confirmed: Mutex::default(),
        })
    }

    /// Pulls an image and tags it on this node. It comes from other nodes if only they have it.
    ///
    /// # Errors
    /// Fails with the cause and the next step. Data already downloaded is reused by the next pull.
    pub async fn pull_image(
        &self,
        pull: Pull<'_>,
        progress: &Progress,
    ) -> anyhow::Result<PullOutcome> {
        let (reference, name) = (Reference::parse(pull.name)?, familiar(pull.name));
        let is_own = pull.platform.as_ref().is_none_or(ImagePlatform::is_own);
        let asks = is_own && reference.digest.is_none() && name != BUILT_IN;
        if asks
            && pull.prefer_cluster
            && let Some((cluster, image)) = self.in_cluster(&name).await
            && image.named_by.is_none()
        {
            return self.pull_from_nodes(&cluster, image, progress).await;
        }
        let auth = pull.auth;
        let resolved = match self.registries.resolve(&reference, auth.as_ref()).await {
            Ok(resolved) => resolved,
            Err(error) => {
                // As for a service, a worker's name counts only if no registry has it. It does not follow later builds
                // and pushes, so it never replaces an image that this node has under the name.
                let own = self.store.named(&name);
                if asks
                    && let Some((cluster, image)) = self.in_cluster(&name).await
                    && own != Some(image.digest)
                    && (image.named_by.is_none()
                        || (own.is_none() && is_unavailable(&reference, auth.as_ref(), &error)))
                {
                    return self.pull_from_nodes(&cluster, image, progress).await;
                }
                return Err(error.into());
            }
        };
        let selected = pull.platform.map(|it| it.select(&resolved)).transpose();
        let digest = selected.with_context(|| format!("cannot pull {}", pull.name))?;
        let digest = digest.unwrap_or(resolved.digest);
        let _leased = self.lease_image(digest).await?;
        let present = self.store.image(&digest).is_some();
        let source = self.registries.source(reference.at(digest), auth.clone());
        let held = self.store.fetch_telling(&source, digest, progress).await;
        let held = held.map_err(|error| anyhow!("{}", with_causes(&error)))?;
        let previous = self.store.named(&name);
        let (named, platform) = (name.clone(), held.platform.clone());
        self.on_store(move |store| {
            store.note_pull(&digest, &reference, auth.as_ref());
            store.await_use(&digest);
            // A pull by digest does not move a tag that already refers to an image.
            if reference.digest.is_some() && store.named_for(&named, &platform).is_some() {
                return Ok(());
            }
            store.set_name(&named, digest)
        })
        .await?;
        self.images_changed().await;
        if asks && !pull.prefer_cluster && (previous.is_some() || !pull.may_be_implicit) {
            // A pull has no place for the warning, which is in the log.
            self.hand_back(&name).await;
        }
        Ok(PullOutcome {
            image: Image {
                name,
                digest,
                size: held.size,
                named_by: None,
            },
            present,
        })
    }

    /// Returns this node's access to the images of its cluster, if it is in one.
    pub(super) async fn cluster_images(&self) -> Option<ClusterImages> {
        self.phase.lock().await.worker().map(Worker::cluster_images)
    }

    async fn in_cluster(&self, name: &str) -> Option<(ClusterImages, Image)> {
        let cluster = self.cluster_images().await?;
        let image = cluster.named(name).await?;
        Some((cluster, image))
    }

    async fn pull_from_nodes(
        &self,
        cluster: &ClusterImages,
        image: Image,
        progress: &Progress,
    ) -> anyhow::Result<PullOutcome> {
        let _leased = self.lease_image(image.digest).await?;
        let present = self.store.image(&image.digest).is_some();
        if let Err(error) = cluster.fetch(image.digest, progress).await {
            bail!(
                "cannot get the cluster's image {}: {}; to use a registry's instead, remove the name on a manager with skep image rm",
                image.name,
                with_causes(&error)
            );
        }
        let (name, digest) = (image.name.clone(), image.digest);
        self.on_store(move |store| store.set_name(&name, digest))
            .await?;
        Ok(PullOutcome { image, present })
    }

    /// Pushes an image of this node.
    ///
    /// # Errors
    /// Fails with the cause and the next step.
    pub async fn push_image(
        &self,
        held: Arc<StoredImage>,
        target: &Reference,
        auth: Option<&RegistryAuth>,
        progress: &Uploads,
    ) -> anyhow::Result<Pushed> {
        let to = target.clone();
        let image = self
            .on_store(move |store: &Store| store.outgoing(&held, &to))
            .await?;
        Ok(self.registries.push(&image, target, auth, progress).await?)
    }

    /// Makes a name that was pushed the registry's, on this node and in the cluster. Returns a warning if services may not
    /// get the pushed image.
    pub async fn note_push(&self, name: &str, digest: Digest) -> Option<String> {
        // It may be another platform's, or a build may have taken the name during the push.
        if self.store.named(name) != Some(digest) {
            return None;
        }

        // Otherwise `swarm init` would publish the name.
        let owned = name.to_owned();
        let marked = self.on_store(move |store| store.set_name(&owned, digest));
        if let Err(error) = marked.await {
            tracing::warn!(image = name, %error, "cannot record that an image name was pushed");
        }
        if let Some(warning) = self.hand_back(name).await {
            return Some(warning);
        }

        // A worker cannot hand a name back.
        let (_, image) = self.in_cluster(name).await?;
        (image.named_by.is_none() && name != BUILT_IN).then(|| {
            format!(
                "services keep getting the image that was named {name} on a manager; to give them the registry's, run on a \
                 manager: skep pull {name}"
            )
        })
    }

    /// Reports this node's current images to the managers.
    pub(super) async fn images_changed(&self) {
        if let Some(worker) = self.phase.lock().await.worker() {
            worker.images_changed();
        }
    }

    /// Checks credentials against a registry.
    ///
    /// # Errors
    /// Fails if the registry rejects them or does not respond.
    pub async fn log_in(&self, registry: &str, auth: &RegistryAuth) -> anyhow::Result<LoggedIn> {
        Ok(self.registries.login(registry, auth).await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_request_does_not_mean_the_image_is_missing() {
        let refused = RegistryError::Refused {
            registry: "it".to_owned(),
            what: "an image".to_owned(),
            said: String::new(),
            way_out: String::new(),
        };
        let absent = RegistryError::Absent {
            registry: "it".to_owned(),
            what: "an image".to_owned(),
            there_is: String::new(),
        };
        let login = RegistryAuth::default();
        for (name, auth, error, expected) in [
            ("reg.lan/app:1", Some(&login), &absent, true),
            ("app:1", None, &refused, true),
            ("app:1", Some(&login), &refused, false),
            ("me/app:1", None, &refused, false),
            ("reg.lan/app:1", None, &refused, false),
        ] {
            let image = Reference::parse(name).unwrap();
            assert_eq!(is_unavailable(&image, auth, error), expected, "{name}");
        }
    }
}

//! Registry access from this node: name resolution, pulls, pushes and logins.

use std::sync::Arc;

use futures_util::future::{BoxFuture, FutureExt};
use skep_image::registry::{
    DEFAULT_REGISTRY, LoggedIn, Pushed, Reference, Registries, RegistryError, Uploads,
};
use skep_image::{Progress, Store};
use skep_manager::control::{ImageResolver, ResolvedImage, Unresolved};
use skep_proto::image::{Image, RegistryAuth, familiar};
use skep_proto::spec::Platform;

use super::state::Node;

/// Lets a manager query registries through the worker's registry client.
struct Resolver(Registries);

impl ImageResolver for Resolver {
    fn resolve<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<ResolvedImage, Unresolved>> {
        async move {
            let reference = Reference::parse(image);
            let reference = reference.map_err(|error| Unresolved::Withheld(error.to_string()))?;
            let found = self.0.resolve(&reference, auth).await;
            let found = found.map_err(|error| match &error {
                RegistryError::Busy { status: 429, .. } => {
                    Unresolved::RateLimited(error.to_string())
                }
                _ if is_unavailable(&reference, auth, &error) => {
                    Unresolved::Nowhere(error.to_string())
                }
                _ => Unresolved::Withheld(error.to_string()),
            })?;
            Ok(ResolvedImage {
                digest: found.digest,
                platforms: found.platforms,
            })
        }
        .boxed()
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
        Arc::new(Resolver(self.registries.clone()))
    }

    /// Pulls an image from its registry and tags it on this node.
    ///
    /// # Errors
    /// Fails with the cause and the next step. Data already downloaded is reused by the next pull.
    pub async fn pull_image(
        &self,
        name: &str,
        platform: Option<&str>,
        auth: Option<RegistryAuth>,
        progress: &Progress,
    ) -> anyhow::Result<PullOutcome> {
        let reference = Reference::parse(name)?;
        let check = |offered: &[Platform]| {
            let checked = platform.map_or(Ok(()), |it| skep_image::check_platform(it, offered));
            checked.map_err(|reason| anyhow::anyhow!("cannot pull {name}: {reason}"))
        };
        check(&[])?;
        let resolved = self.registries.resolve(&reference, auth.as_ref()).await?;
        check(&resolved.platforms)?;
        let present = self.store.image(&resolved.digest).is_some();
        let source = self
            .registries
            .source(reference.at(resolved.digest), auth.clone());
        let held = self
            .store
            .fetch_telling(&source, resolved.digest, progress)
            .await
            .map_err(|error| anyhow::anyhow!("{}", skep_proto::error::with_causes(&error)))?;
        let name = familiar(name);
        let named = name.clone();
        let (digest, by_digest) = (held.digest, reference.digest.is_some());
        self.on_store(move |store| {
            store.note_pull(&digest, &reference, auth.as_ref());
            store.await_use(&digest);
            // A pull by digest does not move a tag that already refers to an image.
            if by_digest && store.named(&named).is_some() {
                return Ok(());
            }
            store.set_name(&named, digest)
        })
        .await?;
        self.images_changed().await;
        Ok(PullOutcome {
            image: Image {
                name,
                digest: held.digest,
                size: held.size,
                named_by: None,
            },
            present,
        })
    }

    /// Pushes the image that has the name `name`, which is `target`, on this node.
    ///
    /// # Errors
    /// Fails with the cause and the next step.
    pub async fn push_image(
        &self,
        name: &str,
        target: &Reference,
        auth: Option<&RegistryAuth>,
        progress: &Uploads,
    ) -> anyhow::Result<Pushed> {
        let held = self.store.named(name).and_then(|it| self.store.image(&it));
        let held =
            held.ok_or_else(|| anyhow::anyhow!("image {name} was removed from this node"))?;
        let to = target.clone();
        let image = self
            .on_store(move |store: &Store| store.outgoing(&held, &to))
            .await?;
        Ok(self.registries.push(&image, target, auth, progress).await?)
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

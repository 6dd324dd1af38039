//! Resolves an image name to a digest once, when a service is created or updated, so that all its tasks run the same
//! image.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt, join_all};
use parking_lot::Mutex;
use skep_proto::ids::{RequestId, ServiceId};
use skep_proto::image::{
    BUILT_IN, Digest, Image, ImageRef, RegistryAuth, familiar, split_registry,
};
use skep_proto::spec::{PLATFORM_LABEL, Platform, PullPolicy, ServiceSpec};
use skep_proto::wire;
use tokio::sync::OnceCell;
use tonic::Status;

use super::Control;
use crate::rpc::limits;
use crate::state::{Answer, Change, State};

/// Timeout for a registry to resolve a name.
pub(super) const RESOLVE_TIMEOUT: Duration = Duration::from_secs(40);
/// Shorter timeout for a name that a worker has reported: in a cluster without egress, every service would wait out the
/// full timeout.
const SHORT_RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of resolving a name at a registry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResolvedImage {
    /// The digest of the index, or of the manifest if there is no index.
    pub digest: Digest,
    /// The platforms that the image supports; empty if unspecified.
    pub platforms: Vec<Platform>,
}

/// Why a name could not be resolved: a message for the user with the cause and the next step.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Unresolved {
    /// The image is not in its registry. A worker may know the image.
    #[error("{0}")]
    Nowhere(String),
    /// The registry does not respond.
    #[error("{0}")]
    Silent(String),
    /// The image may exist, but the registry requires other credentials or is busy.
    #[error("{0}")]
    Withheld(String),
    /// The registry still limits the request rate after retries. Nodes have their own limits, or may have the image.
    #[error("{0}")]
    RateLimited(String),
}

/// How an image was resolved.
pub(super) enum Resolution {
    /// Without a registry.
    Local,
    /// By a query, which can be slow.
    Registry,
    /// By a worker's report, after a query has failed. With the warning for the user.
    Reported(String),
    /// Not at all, for this reason: the spec leaves it to each node.
    RateLimited(String),
}

impl Resolution {
    /// Says so if tasks may not get the image that the registry has under the name.
    pub(super) fn warning(&self) -> Option<String> {
        match self {
            Self::Local | Self::Registry => None,
            Self::Reported(warning) => Some(warning.clone()),
            Self::RateLimited(reason) => Some(format!(
                "{reason}; each node resolves the name itself, so nodes may run different versions"
            )),
        }
    }

    /// Returns whether a registry was queried. Fails if the image is unresolved: an update could not tell whether it
    /// changes anything, and a node might run an old image of the same name.
    pub(super) fn required(self) -> Result<bool, Status> {
        match self {
            Self::Local => Ok(false),
            Self::Registry | Self::Reported(_) => Ok(true),
            Self::RateLimited(reason) => Err(Status::failed_precondition(format!(
                "{reason}; try again later, or let each node resolve the name with: --no-resolve-image"
            ))),
        }
    }
}

/// Queries registries. The manager has no registry client of its own: its caller supplies one.
pub trait ImageResolver: Send + Sync + 'static {
    /// Resolves a familiar name with its tag, or `NAME@DIGEST`.
    fn resolve<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<ResolvedImage, Unresolved>>;

    /// Returns the ports that `NAME@DIGEST` exposes, such as `80/tcp`.
    fn exposed_ports<'a>(
        &'a self,
        _image: &'a str,
        _auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<Vec<String>, Unresolved>> {
        let nobody = "this manager does not query registries".to_owned();
        async { Err(Unresolved::Nowhere(nobody)) }.boxed()
    }

    /// Forgets the responses that it has cached, so that the next queries reach the registries.
    fn clear_cache(&self) {}
}

/// A resolver that queries no registry: only images loaded into the cluster are known.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoRegistry;

impl ImageResolver for NoRegistry {
    fn resolve<'a>(
        &'a self,
        _: &'a str,
        _: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<ResolvedImage, Unresolved>> {
        let nobody = "this manager does not query registries".to_owned();
        async { Err(Unresolved::Nowhere(nobody)) }.boxed()
    }
}

/// A resolver for one request with many services. It queries a registry once for each image and login.
struct OncePerImage {
    resolver: SharedResolver,
    queries: Mutex<Vec<Arc<Query>>>,
}

struct Query {
    image: String,
    auth: Option<RegistryAuth>,
    result: OnceCell<Result<ResolvedImage, Unresolved>>,
}

impl OncePerImage {
    fn query(&self, image: &str, auth: Option<&RegistryAuth>) -> Arc<Query> {
        let mut queries = self.queries.lock();
        let is_same = |query: &&Arc<Query>| query.image == image && query.auth.as_ref() == auth;
        if let Some(query) = queries.iter().find(is_same) {
            return Arc::clone(query);
        }

        let query = Arc::new(Query {
            image: image.to_owned(),
            auth: auth.cloned(),
            result: OnceCell::new(),
        });
        queries.push(Arc::clone(&query));
        query
    }
}

impl ImageResolver for OncePerImage {
    fn resolve<'a>(
        &'a self,
        image: &'a str,
        auth: Option<&'a RegistryAuth>,
    ) -> BoxFuture<'a, Result<ResolvedImage, Unresolved>> {
        let query = self.query(image, auth);
        async move {
            let resolve = || self.resolver.resolve(image, auth);
            query.result.get_or_init(resolve).await.clone()
        }
        .boxed()
    }
}

/// The user's options for resolving the image of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ImageOptions {
    /// Credentials sent to the registry and stored with the service.
    pub auth: Option<RegistryAuth>,
    /// Which stored credentials to use if none are given.
    pub kept: StoredLogin,
    /// Where the tag is resolved.
    pub by: ResolvedBy,
    /// The platforms of the spec stay, whatever the image supports.
    pub keep_platforms: bool,
    /// A service runs the tag already, and only its registry can tell whether that has moved.
    pub follows_tag: bool,
}

/// Selects among the registry credentials that a service already has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StoredLogin {
    /// The current credentials; the default.
    #[default]
    Now,
    /// The previous credentials.
    Before,
}

/// Where an image tag is resolved to a digest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ResolvedBy {
    /// On a manager, once for all tasks; the default.
    #[default]
    Manager,
    /// On each node separately.
    Nodes,
}

/// Returns the options for resolving a service's image.
pub(super) fn image_options(
    auth: Option<wire::RegistryAuth>,
    from: wire::RegistryAuthFrom,
    no_resolve: bool,
) -> Result<ImageOptions, Status> {
    let auth = auth.map(RegistryAuth::from);
    limits::login(auth.as_ref())?;
    Ok(ImageOptions {
        auth,
        kept: match from {
            wire::RegistryAuthFrom::PreviousSpec => StoredLogin::Before,
            wire::RegistryAuthFrom::Spec | wire::RegistryAuthFrom::Unspecified => StoredLogin::Now,
        },
        by: match no_resolve {
            true => ResolvedBy::Nodes,
            false => ResolvedBy::Manager,
        },
        keep_platforms: false,
        follows_tag: false,
    })
}

impl Control {
    /// Returns the service for one request, in which no image is resolved twice.
    pub(super) fn resolving_once(&self) -> Self {
        let resolver = Arc::new(OncePerImage {
            resolver: Arc::clone(&self.resolver),
            queries: Mutex::default(),
        });
        Self {
            resolver,
            ..self.clone()
        }
    }

    /// Resolves the image of a spec to a digest. An image loaded on a manager takes precedence over the registry, which
    /// is the point of loading it. A name reported by a worker comes last: otherwise a compromised worker could define
    /// `postgres:17` for the whole cluster.
    pub(super) async fn resolve_image(
        &self,
        state: &State,
        spec: &mut ServiceSpec,
        options: &ImageOptions,
    ) -> Result<Resolution, Status> {
        // The platforms of the previous image do not apply to this one.
        let chosen = options.keep_platforms || spec.labels.contains_key(PLATFORM_LABEL);
        if !chosen {
            spec.task.platforms.clear();
        }
        let container = &mut spec.task.container;
        let requested = &container.image;
        let (name, named) = split(requested)?;
        let brought = |image: &&Arc<Image>| image.named_by.is_none();
        let known = state.image(&name).filter(brought);
        let mut all = state.images().filter(brought);
        if let Some(digest) = named.or(known.map(|image| image.digest))
            && all.any(|image| image.digest == digest)
        {
            container.image = ImageRef {
                name,
                digest: Some(digest),
            };
            return Ok(Resolution::Local);
        }
        if options.by == ResolvedBy::Nodes || container.pull == PullPolicy::Never {
            // A node may have the image under a local name.
            container.image = ImageRef {
                name,
                digest: named,
            };
            return Ok(Resolution::Local);
        }
        // An explicit digest is resolved by the registry only.
        let tagged = state.image(&name).filter(|_| named.is_none());
        let text = named.map_or_else(|| name.clone(), |digest| format!("{name}@{digest}"));
        let fallback = tagged.filter(|image| !is_superseded(state, image));
        let found = self.ask(&text, options, fallback.is_some()).await;
        let (digest, resolution) = match (found, fallback) {
            (Ok(found), _) => {
                if !chosen {
                    spec.task.platforms = found.platforms;
                }
                (Some(found.digest), Resolution::Registry)
            }
            (Err(Unresolved::Silent(reason)), Some(_))
                if options.follows_tag && has_remote_registry(&name) =>
            {
                return Err(Status::failed_precondition(format!(
                    "cannot resolve image \"{text}\": {reason}"
                )));
            }
            (Err(Unresolved::Nowhere(reason) | Unresolved::Silent(reason)), Some(reported)) => {
                let warning = fallback_warning(state, reported, &reason);
                tracing::warn!("{warning}");
                (Some(reported.digest), Resolution::Reported(warning))
            }
            (Err(Unresolved::RateLimited(reason)), _) => {
                let reason = format!("cannot resolve image \"{text}\": {reason}");
                (named, Resolution::RateLimited(reason))
            }
            (Err(reason), None) if tagged.is_some() => {
                return Err(Status::failed_precondition(format!(
                    "cannot resolve image \"{text}\": {reason}; the cluster's image of that name is not the one that \
                     services run and may be older, so try again later, or load the right one on a manager"
                )));
            }
            (Err(reason), _) => return Err(unknown(&text, tagged.is_some(), &reason)),
        };
        container.image = ImageRef { name, digest };
        Ok(resolution)
    }

    /// Fails if a name that was loaded on a manager hides another image in its registry. Nothing tells the cluster of a
    /// push from another machine, so it cannot know which of the two a deploy means.
    pub(super) async fn check_not_hidden(
        &self,
        state: &State,
        spec: &ServiceSpec,
        options: &ImageOptions,
    ) -> Result<(), Status> {
        let container = &spec.task.container;
        let ImageRef { name, digest } = &container.image;
        let is_loaded = state
            .image(name)
            .is_some_and(|image| image.named_by.is_none());
        let may_ask = options.by == ResolvedBy::Manager && container.pull != PullPolicy::Never;
        if !(is_loaded && may_ask && has_remote_registry(name)) {
            return Ok(());
        }
        match self.ask(name, options, true).await {
            Ok(found) if Some(found.digest) != *digest => {
                Err(Status::failed_precondition(format!(
                    "the service runs the image \"{name}\" that was built or loaded on a manager, and its registry has another \
                 one. To deploy the registry's, run on a manager: skep pull {name}. To keep this one, push it, or pass \
                 --resolve-image changed"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns the services whose failover relies on a registry that does not give them their image now, with its error.
    pub(super) async fn unavailable_at_registry(
        &self,
        state: &State,
    ) -> Vec<(ServiceId, Unresolved)> {
        self.resolver.clear_cache();
        let control = &self.resolving_once();
        let mut checks = Vec::new();
        for service in state.services().filter(|service| service.removed.is_none()) {
            let container = &service.spec.task.container;
            let ImageRef { name, digest } = &container.image;
            let pulls = container.pull == PullPolicy::Always
                || !service.spec.options().has_spare_image
                    && state
                        .image(name)
                        .is_none_or(|image| image.named_by.is_some());
            if !pulls || name == BUILT_IN || service.spec.mode.replicas() <= Some(0) {
                continue;
            }
            let image = digest.map_or_else(|| name.clone(), |digest| format!("{name}@{digest}"));
            let options = ImageOptions {
                auth: service.logins.of(name).map(|auth| auth.as_ref().clone()),
                ..ImageOptions::default()
            };
            checks.push(async move {
                Some((service.id, control.ask(&image, &options, true).await.err()?))
            });
        }
        join_all(checks).await.into_iter().flatten().collect()
    }

    /// Resolves an image at its registry.
    async fn ask(
        &self,
        image: &str,
        options: &ImageOptions,
        has_fallback: bool,
    ) -> Result<ResolvedImage, Unresolved> {
        let timeout = if has_fallback {
            SHORT_RESOLVE_TIMEOUT
        } else {
            RESOLVE_TIMEOUT
        };
        let resolving = self.resolver.resolve(image, options.auth.as_ref());
        let found = tokio::time::timeout(timeout, resolving).await;
        found.unwrap_or_else(|_| Err(Unresolved::Silent(format!("no answer within {timeout:?}"))))
    }

    /// Removes an image name from the cluster. Returns whether it was known.
    pub(super) async fn untag_image(&self, request: RequestId, name: &str) -> Result<bool, Status> {
        let state = self.read().await?;
        let name = familiar(name);
        let Some(image) = state.image(&name) else {
            return Ok(state.answered(request).is_some());
        };
        if name == skep_proto::image::BUILT_IN {
            return Err(Status::failed_precondition(format!(
                "{name} is built into every node and cannot be removed"
            )));
        }
        let response = Answer::Image(image.digest);
        self.commit(request, response, vec![Change::DeleteImage { name }])
            .await?;
        Ok(true)
    }
}

/// An image that a worker has built often has a name without a registry, or with `localhost` for none.
fn has_remote_registry(name: &str) -> bool {
    let (registry, _) = split_registry(name);
    name.starts_with(&format!("{registry}/")) && registry != "localhost"
}

/// Whether a service runs another image under the name that a worker has reported, or that a push has handed back. Such a
/// name does not follow its registry, so falling back to it would replace a later release with the first one.
fn is_superseded(state: &State, reported: &Image) -> bool {
    state.services().any(|service| {
        let used = &service.spec.task.container.image;
        used.name == reported.name && used.digest.is_some_and(|digest| digest != reported.digest)
    })
}

/// Nothing tells the cluster of a push from another machine, so a worker's name can be stale without any sign of it.
fn fallback_warning(state: &State, reported: &Image, reason: &str) -> String {
    let node = reported.named_by.and_then(|id| state.node(id));
    format!(
        "cannot resolve image \"{}\" at its registry, so the image that was given that name on {} is used, which may be \
         older than the last build or push: {reason}",
        reported.name,
        node.map_or("a removed node", |node| &node.description.hostname)
    )
}

fn unknown(image: &str, tagged: bool, reason: &Unresolved) -> Status {
    let known = match tagged {
        true => "is known from a worker alone",
        false => "is not known in the cluster (see skep image ls)",
    };
    Status::failed_precondition(format!(
        "image \"{image}\" {known}, and {reason}; load an archive of it on a manager with: skep image \
         load, or let each node resolve the name with: --no-resolve-image"
    ))
}

/// Splits a reference into the familiar name with its tag, and the digest if one was given.
fn split(image: &ImageRef) -> Result<(String, Option<Digest>), Status> {
    let written = match image.name.split_once('@') {
        None => None,
        Some((_, digest)) => Some(digest.parse::<Digest>().map_err(|error| {
            Status::invalid_argument(format!("image \"{}\": {error}", image.name))
        })?),
    };
    Ok((familiar(&image.name), image.digest.or(written)))
}

/// A shared handle to the image resolver.
pub type SharedResolver = Arc<dyn ImageResolver>;

#[cfg(test)]
mod tests {
    use skep_proto::ids::{NodeId, ServiceId};
    use skep_proto::spec::{ContainerSpec, TaskSpec};

    use super::*;
    use crate::builders;
    use crate::state::Entry;

    #[test]
    fn a_reported_name_is_superseded_by_what_a_service_runs() {
        let (first, second) = (Digest([1; 32]), Digest([2; 32]));
        let reported = Image {
            name: "r.io/web:latest".to_owned(),
            digest: first,
            size: 1,
            named_by: Some(NodeId::new(1)),
        };

        for (name, digest, expected) in [
            ("r.io/web:latest", Some(second), true),
            ("r.io/web:latest", Some(first), false),
            ("r.io/web:latest", None, false),
            ("r.io/web:2", Some(second), false),
        ] {
            let mut container = ContainerSpec::new(name);
            container.image.digest = digest;
            let spec = ServiceSpec::new("web", TaskSpec::new(container));
            let service = builders::service(ServiceId::new(1), spec);
            let entry = Entry {
                changes: vec![Change::PutService(Arc::new(service))],
                ..Entry::default()
            };
            let mut state = State::default();
            state.apply(1, &entry);

            assert_eq!(
                is_superseded(&state, &reported),
                expected,
                "{name} {digest:?}"
            );
        }
    }
}

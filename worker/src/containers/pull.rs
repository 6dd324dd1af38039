//! Pulls a container's image: from the local store, then other nodes, then its registry.
//!
//! Other nodes come first: they are close, need no login and have no pull rate limit, and their data is verified like
//! any other. The registry is used if no node has the image or a transfer breaks.

use std::collections::VecDeque;
use std::io;

use futures_util::future::{BoxFuture, FutureExt};
use parking_lot::Mutex;
use skep_proto::image::{BUILT_IN, Digest, RegistryAuth, familiar};
use skep_proto::spec::PullPolicy;
use skep_runtime::blocking;
use tokio::sync::oneshot;

use super::{ContainerRequest, ExecError};
use skep_image::registry::{Reference, Registries, RegistryError};
use skep_image::retry;
use skep_image::retry::RetryHint;
use skep_image::{BlobStream, ContentRef, ImageError, Source, Store};

/// How often to refetch an image that is removed concurrently.
const MAX_REFETCHES: usize = 3;
/// Maximum number of peer transfers remembered: more than a few images have in flight at once.
const MAX_PEER_TRANSFERS: usize = 256;

/// The sources of container images.
pub(super) struct ImagePuller<S> {
    store: Store,
    nodes: S,
    registries: Registries,
    transfers: PeerTransfers,
    pub(super) built_in: Digest,
}

/// Parts of incomplete images that a peer has started to send, as (image, part). A second request for such a part means
/// that the transfer was truncated or corrupt.
#[derive(Default)]
struct PeerTransfers(Mutex<VecDeque<(Digest, Digest)>>);

impl PeerTransfers {
    fn change<T>(&self, change: impl FnOnce(&mut VecDeque<(Digest, Digest)>) -> T) -> T {
        change(&mut self.0.lock())
    }

    fn has(&self, image: Digest, part: Digest) -> bool {
        self.change(|begun| begun.contains(&(image, part)))
    }

    fn add(&self, image: Digest, part: Digest) {
        self.change(|begun| {
            begun.retain(|one| *one != (image, part));
            begun.push_back((image, part));
            if begun.len() > MAX_PEER_TRANSFERS {
                begun.pop_front();
            }
        });
    }

    /// Forgets an image's entries once it is complete.
    fn forget(&self, image: Digest) {
        self.change(|begun| begun.retain(|(of, _)| *of != image));
    }
}

/// A source that tries other nodes first, then the registry.
struct FallbackSource<'a> {
    nodes: &'a dyn Source,
    registry: &'a dyn Source,
    transfers: &'a PeerTransfers,
}

impl Source for FallbackSource<'_> {
    fn blob(
        &self,
        image: Digest,
        content: ContentRef,
        offset: u64,
    ) -> BoxFuture<'_, io::Result<BlobStream>> {
        async move {
            let mut refused = None;
            if self.transfers.has(image, content.digest()) {
                match self.registry.blob(image, content, offset).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => refused = Some(error),
                }
            }
            let nodes = match self.nodes.blob(image, content, offset).await {
                Ok(stream) => {
                    self.transfers.add(image, content.digest());
                    return Ok(stream);
                }
                Err(error) => error,
            };
            let registry = match refused {
                Some(error) => error,
                None => match self.registry.blob(image, content, offset).await {
                    Ok(stream) => return Ok(stream),
                    Err(error) => error,
                },
            };
            let words = format!("{nodes}; {registry}");
            Err(match (nodes.kind(), retry::again(&registry)) {
                // If no node has the image, only the registry's error is useful.
                (io::ErrorKind::NotFound, _) => registry,
                (kind, RetryHint::Never) => io::Error::new(kind, words),
                (_, again) => retry::failed(registry.kind(), words, again),
            })
        }
        .boxed()
    }
}

impl<S: Source> ImagePuller<S> {
    pub(super) fn new(store: Store, nodes: S, registries: Registries, built_in: Digest) -> Self {
        Self {
            store,
            nodes,
            registries,
            transfers: PeerTransfers::default(),
            built_in,
        }
    }

    /// Pulls a container's image and keeps it until the container is removed.
    pub(super) async fn obtain(&self, request: &ContainerRequest) -> Result<(), ExecError> {
        for _ in 0..MAX_REFETCHES {
            let digest = self.bring(request).await?;
            // If the image was removed between the two calls, fetch it again.
            if self.claim(request, digest).await {
                return Ok(());
            }
        }
        Err(ExecError::passing(format!(
            "image {} was repeatedly removed while being pulled",
            request.spec.image
        )))
    }

    /// Returns the container's image, pulling it if necessary.
    pub(super) async fn obtained(&self, request: &ContainerRequest) -> Result<Digest, ExecError> {
        if self.used_by(request).await.is_none() {
            self.obtain(request).await?;
        }
        let gone = || ExecError::new(format!("image {} no longer exists", request.spec.image));
        self.used_by(request).await.ok_or_else(gone)
    }

    /// Registers a container's use of an image. Returns false if the image was removed in the meantime. The store may block
    /// on I/O.
    async fn claim(&self, request: &ContainerRequest, image: Digest) -> bool {
        let (store, user) = (self.store.clone(), request.id.to_string());
        let (sender, receiver) = oneshot::channel();
        let claim = blocking::run(move || {
            let claimed = store.claim(&user, &image).is_ok();
            // The caller was cancelled and may already have released the image.
            if sender.send(claimed).is_err() {
                store.forget_use(&user);
            }
        });
        claim.await.is_ok() && receiver.await.unwrap_or(false)
    }

    async fn used_by(&self, request: &ContainerRequest) -> Option<Digest> {
        let (store, user) = (self.store.clone(), request.id.to_string());
        let used = blocking::run(move || store.used_by(&user)).await;
        used.ok().flatten()
    }

    pub(super) async fn bring(&self, request: &ContainerRequest) -> Result<Digest, ExecError> {
        let container = &request.spec;
        let (image, auth) = (&container.image, request.auth.as_deref());
        let is_built_in = image.name == BUILT_IN;
        let digest = match image.digest {
            // The built-in image differs by release and architecture, so the first manager's digest may no longer exist
            // anywhere.
            Some(digest) if !is_built_in || self.store.image(&digest).is_some() => digest,
            _ if is_built_in => self.built_in,
            _ => self.mean(&image.name, container.pull, auth).await?,
        };
        let asked = container.pull == PullPolicy::Always && !is_built_in;
        if !asked && self.store.image(&digest).is_some() {
            return Ok(digest);
        }
        let failed = |error: &ImageError| failed(&image.name, error);
        if container.pull == PullPolicy::Never {
            let fetched = self.store.fetch(&self.nodes, digest).await;
            return fetched.map(|_| digest).map_err(|error| failed(&error));
        }
        let reference = reference(&image.name)?.at(digest);
        if asked {
            let checked = self.registries.check(&reference, auth).await;
            checked.map_err(|error| refused(&image.name, &error))?;
        }
        let registry = self.registries.source(reference.clone(), auth.cloned());
        let both = FallbackSource {
            nodes: &self.nodes,
            registry: &registry,
            transfers: &self.transfers,
        };
        let fetched = self.store.fetch(&both, digest).await;
        fetched.map_err(|error| failed(&error))?;
        self.transfers.forget(digest);
        let (store, auth) = (self.store.clone(), auth.cloned());
        // It fails only while the daemon shuts down.
        let _ = blocking::spawn(move || store.note_pull(&digest, &reference, auth.as_ref())).await;
        self.name(&image.name, digest).await;
        Ok(digest)
    }

    /// Resolves a name that no manager has resolved.
    async fn mean(
        &self,
        name: &str,
        pull: PullPolicy,
        auth: Option<&RegistryAuth>,
    ) -> Result<Digest, ExecError> {
        let here = self.store.named(&familiar(name));
        match (pull, here) {
            (PullPolicy::Missing | PullPolicy::Never, Some(digest)) => Ok(digest),
            (PullPolicy::Never, None) => {
                // An image of another platform may run under emulation.
                let other = self.store.all_named(&familiar(name)).pop();
                let absent = format!("image {name} is not on this node, and is never to be pulled");
                other
                    .map(|it| it.digest)
                    .ok_or_else(|| ExecError::new(absent))
            }
            _ => {
                let resolved = self.registries.resolve(&reference(name)?, auth).await;
                Ok(resolved.map_err(|error| refused(name, &error))?.digest)
            }
        }
    }

    /// Tags the fetched image, unless the name already refers to another image on this node.
    async fn name(&self, name: &str, digest: Digest) {
        let (store, name) = (self.store.clone(), familiar(name));
        if store.named(&name).is_some() {
            return;
        }
        let named = blocking::spawn(move || store.set_name(&name, digest)).await;
        if let Ok(Err(error)) = named {
            tracing::debug!(%error, "cannot tag an image");
        }
    }
}

fn reference(name: &str) -> Result<Reference, ExecError> {
    Reference::parse(name).map_err(|error| ExecError::new(error.to_string()))
}

fn refused(name: &str, error: &RegistryError) -> ExecError {
    let words = format!("cannot get image {name}: {error}");
    match error.passes() {
        true => ExecError::passing(words),
        false if error.wants_login() => ExecError::refused(words),
        false => ExecError::new(words),
    }
}

fn failed(name: &str, error: &ImageError) -> ExecError {
    match error {
        ImageError::Fetch { source, .. } if error.passes() => {
            ExecError::passing(format!("cannot get image {name}: {source}"))
        }
        ImageError::Fetch { source, .. } if error.wants_login() => {
            ExecError::refused(format!("cannot get image {name}: {source}"))
        }
        ImageError::Fetch { source, .. } => {
            ExecError::new(format!("cannot get image {name}: {source}"))
        }
        _ => ExecError::new(format!(
            "cannot get image {name}: {}",
            skep_proto::error::with_causes(error)
        )),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::stream::{self, StreamExt};

    use super::*;

    const IMAGE: Digest = Digest([9; 32]);

    /// Gives these bytes of everything, or has nothing.
    struct FakeSource(Option<&'static str>);

    impl Source for FakeSource {
        fn blob(&self, _: Digest, _: ContentRef, _: u64) -> BoxFuture<'_, io::Result<BlobStream>> {
            let given: io::Result<BlobStream> = match self.0 {
                Some(text) => {
                    let chunk: io::Result<Bytes> = Ok(Bytes::from_static(text.as_bytes()));
                    Ok(stream::iter([chunk]).boxed())
                }
                None => Err(io::ErrorKind::NotFound.into()),
            };
            std::future::ready(given).boxed()
        }
    }

    async fn given(both: &FallbackSource<'_>, part: u8) -> Bytes {
        let wanted = ContentRef::Blob(Digest([part; 32]));
        let mut stream = both.blob(IMAGE, wanted, 0).await.unwrap();
        stream.next().await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn bad_content_from_a_peer_is_fetched_from_the_registry() {
        let transfers = PeerTransfers::default();
        let both = FallbackSource {
            nodes: &FakeSource(Some("node")),
            registry: &FakeSource(Some("registry")),
            transfers: &transfers,
        };
        assert_eq!(given(&both, 1).await, "node");
        assert_eq!(given(&both, 1).await, "registry");
        assert_eq!(given(&both, 1).await, "registry");
        assert_eq!(given(&both, 2).await, "node");
        transfers.forget(IMAGE);
        assert_eq!(given(&both, 1).await, "node");
        let alone = FallbackSource {
            registry: &FakeSource(None),
            ..both
        };
        assert_eq!(given(&alone, 1).await, "node", "no registry has it");
    }

    #[test]
    fn tracked_transfers_are_bounded() {
        let transfers = PeerTransfers::default();
        for part in 0..=u8::MAX {
            transfers.add(IMAGE, Digest([part; 32]));
        }
        transfers.add(Digest([1; 32]), IMAGE);
        assert!(!transfers.has(IMAGE, Digest([0; 32])) && transfers.has(IMAGE, Digest([1; 32])));
        assert_eq!(transfers.change(|all| all.len()), MAX_PEER_TRANSFERS);
    }
}

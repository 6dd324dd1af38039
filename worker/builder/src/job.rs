//! What the steps of one build share: its inputs, the cache, progress and cancellation.
//!
//! A build runs on blocking threads, one for each stage. A cancelled step therefore removes its container and files
//! before the build ends.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use skep_image::{CachedLayer, Layer, Store};
use skep_proto::image::Digest;
use skep_runtime::runtime::{Runtime, RuntimePaths};
use tokio::sync::mpsc;

use crate::cache_from::ImportedCache;
use crate::cache_mounts::CacheMounts;
use crate::key::Hasher;
use crate::options::{BaseImages, Endpoint, Event, Options};
use crate::plan::Permissions;
pub use crate::waiter::Waiter;

/// What all builds of a node share.
#[derive(Debug)]
pub struct Shared {
    pub store: Store,
    /// For contexts and writable layers.
    pub scratch: PathBuf,
    /// For secrets; in memory.
    pub volatile: PathBuf,
    pub cache_mounts: CacheMounts,
    pub runtime_paths: RuntimePaths,
    /// Opened by the first step that needs it.
    pub runtime: Mutex<Option<Runtime>>,
}

impl Shared {
    pub fn runtime(&self) -> io::Result<Runtime> {
        let mut runtime = self.runtime.lock();
        if let Some(open) = &*runtime {
            return Ok(open.clone());
        }
        let open = Runtime::open(self.runtime_paths.clone()).map_err(|it| with_causes(&it))?;
        Ok(runtime.insert(open).clone())
    }
}

/// Converts an error whose text leaves out its causes.
pub fn with_causes(error: &(dyn std::error::Error + 'static)) -> io::Error {
    io::Error::other(skep_proto::error::with_causes(error))
}

/// The limits of a build whose user is no administrator of the node.
#[derive(Clone, Debug)]
pub struct Confinement {
    /// Builds share cached steps and cache mounts only under the same name. A key does not cover all that a step reads.
    pub cache: String,
    /// Why the node's network may not be used.
    pub host_refusal: Option<String>,
}

/// One build.
pub struct Job<'a> {
    pub shared: &'a Shared,
    /// Creates the image, under the caller's lease.
    pub output: Store,
    pub options: &'a Options,
    pub confinement: Option<&'a Confinement>,
    pub images: &'a dyn BaseImages,
    pub events: &'a mpsc::Sender<Event>,
    /// The unpacked context.
    pub context: &'a Path,
    pub waiter: Waiter,
    pub imported: ImportedCache,
    /// Network namespaces that no step uses now. Steps reuse them, because creating one takes longer than a short step.
    pub endpoints: Mutex<Vec<Endpoint>>,
}

/// The result of a step.
#[derive(Default)]
pub struct Outcome {
    /// `None` if it had nothing to do with files.
    pub result: Option<CachedLayer>,
    pub cached: bool,
    /// The cache key of `result`.
    pub key: Option<Digest>,
}

impl Job<'_> {
    pub fn store(&self) -> &Store {
        &self.shared.store
    }

    pub fn scratch(&self) -> PathBuf {
        self.shared.scratch.clone()
    }

    /// Fails if the build may not use the node's network, from which `ADD` downloads too.
    pub fn check_host_network(&self) -> io::Result<()> {
        let refusal = self
            .confinement
            .and_then(|limits| limits.host_refusal.clone());
        refusal.map_or(Ok(()), |reason| Err(io::Error::other(reason)))
    }

    /// Returns the directory of a cache mount.
    pub fn cache_mount(&self, id: &str, permissions: Permissions) -> PathBuf {
        let own = self
            .confinement
            .map(|limits| format!("{}\0{id}", limits.cache));
        self.shared
            .cache_mounts
            .path(own.as_deref().unwrap_or(id), permissions)
    }

    /// Returns the key under which this node stores a step.
    fn stored_key(&self, key: Digest) -> Digest {
        let Some(limits) = self.confinement else {
            return key;
        };
        let mut hasher = Hasher::key("confined");
        hasher.field(limits.cache.as_bytes()).field(&key.0);
        hasher.finish()
    }

    /// Reports progress. It waits for a slow client, and a client that is gone is no error.
    pub fn tell(&self, event: Event) {
        drop(self.waiter.wait(self.events.send(event)));
    }

    /// Returns the cached result for `key`, or else caches what `execute` returns.
    pub fn cached(
        &self,
        key: Digest,
        execute: &mut dyn FnMut() -> io::Result<Option<Layer>>,
    ) -> io::Result<Outcome> {
        let uses_own = !self.options.no_cache && !self.options.cache_from_only;
        let own = || {
            uses_own
                .then(|| self.store().cached_layer(&self.stored_key(key)))
                .flatten()
        };
        let mut result = self.imported.results.get(&key).cloned().or_else(own);
        let cached = result.is_some();
        if !cached {
            let new = result.insert(CachedLayer {
                layer: execute()?,
                created: jiff::Timestamp::now().as_second(),
            });
            self.store()
                .cache_layer(self.stored_key(key), new)
                .map_err(io::Error::other)?;
        }
        Ok(Outcome {
            result,
            cached,
            key: Some(key),
        })
    }
}

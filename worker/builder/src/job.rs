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
use crate::options::{BaseImages, Endpoint, Event, Options};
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

/// One build.
pub struct Job<'a> {
    pub shared: &'a Shared,
    /// Creates the image, under the caller's lease.
    pub output: Store,
    pub options: &'a Options,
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
        let own = || uses_own.then(|| self.store().cached_layer(&key)).flatten();
        let mut result = self.imported.results.get(&key).cloned().or_else(own);
        let cached = result.is_some();
        if !cached {
            let new = result.insert(CachedLayer {
                layer: execute()?,
                created: jiff::Timestamp::now().as_second(),
            });
            self.store()
                .cache_layer(key, new)
                .map_err(io::Error::other)?;
        }
        Ok(Outcome {
            result,
            cached,
            key: Some(key),
        })
    }
}

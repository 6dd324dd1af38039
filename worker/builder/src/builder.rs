//! The builder of one node: starts builds, prunes their cache, and removes what a killed daemon left.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skep_image::{Store, StoredImage, familiar};
use skep_proto::limits::BUILD_SECRETS;
use skep_runtime::runtime::RuntimePaths;
use tokio::runtime::Handle;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::cache_from::ImportedCache;
use crate::cache_mounts::{CacheMount, CacheMounts};
use crate::error::BuildError;
use crate::graph::Graph;
use crate::job::{Confinement, Job, Shared, Waiter, with_causes};
use crate::options::{BaseImages, Context, Event, Options};
use crate::scratch::{Scratch, cannot};
use crate::{receive, stage};

/// On a disk above the image store's threshold, a build first removes the cache that was not used for this long.
const KEPT_UNDER_PRESSURE: Duration = Duration::from_secs(3600);
/// How long a stopping daemon waits for builds to remove their containers.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The directories of a builder, which nothing else may use.
#[derive(Clone, Debug)]
pub struct BuilderPaths {
    /// For contexts, writable layers and cache mounts, such as `/var/lib/skep/build`.
    pub data: PathBuf,
    /// For secrets and the state of containers, which has their environment. It should be in memory, such as
    /// `/run/skep/build`.
    pub volatile: PathBuf,
    /// The parent cgroup of build containers.
    pub cgroup_parent: PathBuf,
}

impl BuilderPaths {
    /// Returns the directories of `RUN --mount=type=cache`. Blocks.
    pub fn cache_mounts(&self) -> Vec<CacheMount> {
        let all = entries(&self.data.join("mounts"));
        all.iter().map(|path| CacheMount::at(path)).collect()
    }
}

/// Builds images into a store. Clones share it.
#[derive(Clone, Debug)]
pub struct Builder {
    shared: Arc<Shared>,
    /// The handle of the store through which built images are created.
    output: Store,
    confinement: Option<Confinement>,
    builds: TaskTracker,
    stop: CancellationToken,
}

impl Builder {
    /// Opens the builder, and removes the containers and files of interrupted builds. What cannot be removed is logged.
    pub fn open(store: Store, paths: BuilderPaths) -> BoxFuture<'static, Self> {
        let shared = Arc::new(Shared {
            store,
            scratch: paths.data.join("tmp"),
            volatile: paths.volatile.join("tmp"),
            cache_mounts: CacheMounts::new(paths.data.join("mounts")),
            runtime_paths: RuntimePaths::below(&paths.volatile, &paths.cgroup_parent),
            runtime: Mutex::default(),
        });
        Box::pin(async move {
            if let Err(error) = remove_containers(&shared).await {
                tracing::warn!(%error, "cannot remove the containers of interrupted builds");
            }
            let leftovers = [entries(&shared.scratch), entries(&shared.volatile)].concat();
            skep_fs::cleanup::start(leftovers, skep_fs::tree::remove);
            Self {
                output: shared.store.clone(),
                confinement: None,
                shared,
                builds: TaskTracker::new(),
                stop: CancellationToken::new(),
            }
        })
    }

    /// Returns a builder whose images are not pruned while it or a clone exists, so that the caller can name them.
    #[must_use]
    pub fn with_lease(&self) -> Self {
        Self {
            output: self.output.with_lease(),
            ..self.clone()
        }
    }

    /// Returns a builder with the separate cache `cache`. With `host_refusal`, a step that needs the node's network fails with
    /// that text.
    #[must_use]
    pub fn confined(self, cache: &str, host_refusal: Option<String>) -> Self {
        let cache = cache.to_owned();
        Self {
            confinement: Some(Confinement {
                cache,
                host_refusal,
            }),
            ..self
        }
    }

    /// Builds an image and stores it without a name. Dropping the future cancels the build.
    ///
    /// # Errors
    /// Names the line of the Dockerfile that failed. Finished steps stay cached.
    pub fn build(
        &self,
        options: Options,
        context: Context,
        images: Arc<dyn BaseImages>,
        events: mpsc::Sender<Event>,
    ) -> BoxFuture<'static, Result<Arc<StoredImage>, BuildError>> {
        let (this, cancel) = (self.clone(), self.stop.child_token());
        Box::pin(async move {
            let _cancels = cancel.clone().drop_guard();
            let (handle, shared, output) = (Handle::current(), this.shared, this.output);
            let (sender, result) = oneshot::channel();
            this.builds.spawn_blocking(move || {
                let directory = match prepare(&shared) {
                    Ok(directory) => directory,
                    Err(error) => {
                        return drop(sender.send(Err(BuildError::Failed(error.to_string()))));
                    }
                };
                let mut job = Job {
                    shared: &shared,
                    output,
                    options: &options,
                    confinement: this.confinement.as_ref(),
                    images: &*images,
                    events: &events,
                    context: directory.path(),
                    waiter: Waiter { handle, cancel },
                    imported: ImportedCache::default(),
                    endpoints: Mutex::default(),
                };
                let built = build(&mut job, context);
                drop(job);
                // Removing the context takes about as long as a cached build, so only a failure waits for it.
                let _context = built.is_ok().then_some(directory);
                drop(events);
                drop(sender.send(built));
            });
            let panicked = |_| {
                Err(BuildError::Failed(
                    "the build failed unexpectedly; see the daemon's log".to_owned(),
                ))
            };
            result.await.unwrap_or_else(panicked)
        })
    }

    /// Waits until no build runs or cleans up.
    #[cfg(test)]
    pub(crate) async fn until_idle(&self) {
        self.builds.close();
        self.builds.wait().await;
    }

    /// Removes the cache that was last used before `before` and that no running build needs, and returns the bytes
    /// freed. Without `all`, steps whose layers belong to an image stay cached. Blocks.
    ///
    /// # Errors
    /// Fails if a file cannot be removed.
    pub fn prune(&self, all: bool, before: SystemTime) -> io::Result<u64> {
        prune(&self.shared, all, before)
    }

    /// Cancels all builds, and waits until they have removed their containers.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.builds.close();
        let ended = tokio::time::timeout(STOP_TIMEOUT, self.builds.wait()).await;
        if ended.is_err() {
            tracing::warn!("a build has not stopped; its files are removed at the next start");
        }
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

async fn remove_containers(shared: &Shared) -> io::Result<()> {
    if entries(&shared.runtime_paths.state_root).is_empty() {
        return Ok(());
    }
    let found = shared.runtime()?.recover().await;
    for container in found.map_err(|it| with_causes(&it))? {
        container.delete().await.map_err(|it| with_causes(&it))?;
    }
    Ok(())
}

/// Creates the builder's directories, and returns one for a context.
fn prepare(shared: &Shared) -> io::Result<Scratch> {
    if shared.store.is_above_threshold() {
        prune(shared, false, SystemTime::now() - KEPT_UNDER_PRESSURE)?;
    }
    for path in [&shared.scratch, &shared.volatile] {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
        created.map_err(cannot("create", path))?;
    }
    Scratch::new(&shared.scratch)
}

fn prune(shared: &Shared, all: bool, before: SystemTime) -> io::Result<u64> {
    let layers = shared.store.prune_cached_layers(all, before);
    let layers = layers.map_err(io::Error::other)?.bytes;
    Ok(layers + shared.cache_mounts.prune(before, &shared.scratch)?)
}

fn build(job: &mut Job<'_>, context: Context) -> Result<Arc<StoredImage>, BuildError> {
    let options = job.options;
    if options.secrets.values().map(Vec::len).sum::<usize>() > BUILD_SECRETS.max {
        return Err(BuildError::Invalid(BUILD_SECRETS.exceeded()));
    }
    let limited = options.limits.bundle(Default::default());
    limited.map_err(BuildError::Invalid)?;
    receive::receive(context, job.context, &job.waiter)?;
    let is_context = |name: &str| job.images.is_context(name);
    let graph = match &options.dockerfile_text {
        Some(text) => Graph::new(text, options, &is_context)?,
        None => Graph::new(
            &receive::take_dockerfile(job.context, &options.dockerfile)?,
            options,
            &is_context,
        )?,
    };
    let unused = graph.unused(&options.args).join(", ");
    if !unused.is_empty() {
        let text = format!("the Dockerfile has no ARG for these build arguments: {unused}");
        job.tell(Event::Warning(text));
    }
    job.imported = imported_cache(job);
    let built = stage::build(job, &graph);
    // The cache no longer refers to the layers that this build has replaced.
    if options.no_cache
        && let Err(error) = job.store().collect()
    {
        tracing::warn!(%error, "cannot remove replaced build cache");
    }
    built
}

/// Reads the images that a build names. One that is unavailable only gives a warning, as in the first build of all.
fn imported_cache(job: &Job<'_>) -> ImportedCache {
    let (mut cache, options) = (ImportedCache::default(), job.options);
    for name in options.cache_from.iter().filter(|_| !options.no_cache) {
        let found = match options.cache_from_only {
            true => {
                let local = job.store().named_for(&familiar(name), &options.platform);
                let local = local.map(|it| it.digest).or_else(|| name.parse().ok());
                local.ok_or_else(|| "it is not on this node".to_owned())
            }
            false => {
                let found = job.waiter.wait(job.images.find(name, &options.platform));
                found.map_err(|error| error.to_string()).flatten()
            }
        };
        match found.and_then(|it| job.store().open_image(&it).map_err(|it| it.to_string())) {
            Ok((document, layers)) => cache.add(document.get("history"), layers),
            Err(error) => job.tell(Event::Warning(format!(
                "cannot use {name} as a cache: {error}"
            ))),
        }
    }
    cache
}

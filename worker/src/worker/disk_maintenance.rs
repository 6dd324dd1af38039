//! Periodic work on the node's disk: notices volumes that were copied in, removes images when space runs short, and
//! checks that writes finish.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skep_fs::disk_space::HumanBytes;
use skep_image::registry::Registries;
use skep_image::{PulledImage, Store};
use skep_proto::image::Digest;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::{Config, disk_probe};
use crate::cluster::images::ClusterImages;
use crate::cluster::report::Outbox;
use crate::volumes::Volumes;

/// Interval between checks for new volumes and for the free space; each costs one system call.
const INTERVAL: Duration = Duration::from_secs(2);
/// Delay after a collection that did not free enough.
const SHORT_DELAY: Duration = Duration::from_secs(10);
/// How long an image that its registry did not confirm is kept without asking again, unless there are new credentials.
const RECHECK_AFTER: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);
/// Images that one collection considers.
const MAX_CANDIDATES: usize = 2000;

/// Returns the work, which never ends.
pub(super) fn run(
    config: &Config,
    store: &Store,
    outbox: &Arc<Outbox>,
    leader: &watch::Receiver<Option<SocketAddr>>,
    exec: &super::Containers,
) -> BoxFuture<'static, ()> {
    let adopting = report_adopted(
        config.volumes.clone(),
        config.labels.clone(),
        Arc::clone(outbox),
    );
    let collector = Collector {
        store: store.clone(),
        registries: config.registries.clone(),
        cluster: ClusterImages {
            store: store.clone(),
            outbox: Arc::clone(outbox),
            dial: Arc::clone(&config.dial),
            leader: leader.clone(),
        },
        unconfirmed: BTreeMap::new(),
    };
    let probing = disk_probe::run(config.data_root.clone(), Arc::clone(outbox));
    let trimming = super::log_retention::run(
        exec.table().clone(),
        store.clone(),
        config.data_root.clone(),
    );
    Box::pin(async move {
        tokio::join!(adopting, collector.run(), probing, trimming);
    })
}

/// Returns an outbox that names the volume plugins already, so that the first session does not withdraw them.
pub(super) async fn outbox(config: &Config) -> Arc<Outbox> {
    let outbox = Arc::default();
    report_plugins(&config.volumes, &config.labels, &outbox).await;
    outbox
}

/// Tells managers which volume plugins respond, and which shares are mounted. `labels` are the configured engine labels.
async fn report_plugins(volumes: &Volumes, labels: &BTreeMap<String, String>, outbox: &Outbox) {
    let (volumes, labels) = (volumes.clone(), labels.clone());
    let complete = move || {
        let mut labels = volumes.with_plugin_labels(&labels);
        labels.extend(volumes.share_labels());
        labels
    };
    if let Ok(labels) = spawn_blocking(complete).await {
        outbox.set_labels(labels);
    }
}

/// Tells managers of volume plugins, and of volumes that those list or that are copied in or removed by hand.
async fn report_adopted(volumes: Volumes, labels: BTreeMap<String, String>, outbox: Arc<Outbox>) {
    let mut seen = None;
    loop {
        skep_proto::tick::wait(INTERVAL).await;
        report_plugins(&volumes, &labels, &outbox).await;
        let (volumes, before) = (volumes.clone(), seen.clone());
        let changed = spawn_blocking(move || {
            let modified = (volumes.modified()?, volumes.plugin_volumes());
            (Some(&modified) != before.as_ref()).then_some(())?;
            Some((modified, volumes.names().ok()?))
        });
        if let Ok(Some((modified, names))) = changed.await {
            seen = Some(modified);
            outbox.volumes(names);
        }
    }
}

/// Removes an image only if the leader says that nothing needs it and either a newer build has replaced it, or its
/// registry confirms that it still has it.
struct Collector {
    store: Store,
    registries: Registries,
    cluster: ClusterImages,
    /// Images that their registry did not confirm: when, and with which credentials.
    unconfirmed: BTreeMap<Digest, (Instant, Option<skep_proto::image::RegistryAuth>)>,
}

impl Collector {
    async fn run(mut self) {
        let mut warned = false;
        loop {
            skep_proto::tick::wait(INTERVAL).await;
            if self.on_store(Store::needs_collection).await != Some(true) {
                warned = false;
                continue;
            }
            self.collect_builds().await;
            match self.collect().await {
                Some(true) => continue,
                Some(false) if !std::mem::replace(&mut warned, true) => tracing::warn!(
                    "the disk is above image-gc-threshold, and the remaining images are needed or cannot be pulled again"
                ),
                _ => {}
            }
            // Builds may follow each other faster than that.
            let end = Instant::now() + SHORT_DELAY;
            while Instant::now() < end {
                skep_proto::tick::wait(INTERVAL).await;
                self.collect_builds().await;
            }
        }
    }

    async fn on_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> T + Send + 'static,
    ) -> Option<T> {
        let store = self.store.clone();
        spawn_blocking(move || work(&store)).await.ok()
    }

    /// Removes replaced builds until enough is free. Returns `None` if the leader does not respond.
    async fn collect_builds(&self) -> Option<()> {
        let mut builds = self.on_store(Store::replaced_builds).await?;
        let needed = self.cluster.needed(&builds).await?;
        builds.retain(|digest| needed.iter().all(|image| image.digest != *digest));

        for digest in builds {
            if self.on_store(Store::is_well_below_threshold).await? {
                break;
            }
            match self
                .on_store(move |store| store.prune_build(&digest))
                .await?
            {
                Ok(false) => {}
                Ok(true) => {
                    tracing::info!(image.digest = %digest, "removed a replaced build to free disk space")
                }
                Err(error) => {
                    tracing::warn!(image.digest = %digest, %error, "cannot remove a replaced build")
                }
            }
            self.cluster.report();
        }
        Some(())
    }

    /// Returns whether the disk is below the threshold afterwards, or `None` if the leader does not respond.
    async fn collect(&mut self) -> Option<bool> {
        self.unconfirmed
            .retain(|_, (at, _)| at.elapsed() < RECHECK_AFTER);
        let mut candidates = self.on_store(Store::unused_pulls).await?;
        candidates.retain(|it| {
            self.unconfirmed
                .get(&it.digest)
                .is_none_or(|(_, auth)| *auth != it.auth)
        });
        candidates.truncate(MAX_CANDIDATES);
        for image in self.unneeded(candidates).await? {
            let digest = image.digest;
            let check = self.registries.check(&image.reference, image.auth.as_ref());
            if !matches!(timeout(QUERY_TIMEOUT, check).await, Ok(Ok(()))) {
                tracing::debug!(image.digest = %digest, "keeping an image that its registry does not confirm");
                self.unconfirmed
                    .insert(digest, (Instant::now(), image.auth));
                continue;
            }
            // Asking the registries may have taken long.
            if self.unneeded(vec![image]).await?.is_empty() {
                continue;
            }
            let prune = move |store: &Store| store.prune_image(&digest, true);
            match self.on_store(prune).await? {
                Ok(None) => {}
                Ok(Some((_, freed))) => {
                    tracing::info!(image.digest = %digest, size = %HumanBytes(freed.bytes), "removed an unused image to free disk space")
                }
                Err(error) => {
                    tracing::warn!(image.digest = %digest, %error, "cannot remove an unused image")
                }
            }
            self.cluster.report();
            if self.on_store(Store::is_well_below_threshold).await? {
                break;
            }
        }
        self.on_store(|store| !store.is_above_threshold()).await
    }

    async fn unneeded(&self, mut images: Vec<PulledImage>) -> Option<Vec<PulledImage>> {
        let digests = Vec::from_iter(images.iter().map(|it| it.digest));
        let needed = self.cluster.needed(&digests).await?;
        images.retain(|image| !needed.iter().any(|it| it.digest == image.digest));
        Some(images)
    }
}
